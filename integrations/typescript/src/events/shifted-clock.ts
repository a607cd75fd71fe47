// Shifts the clocks of `Date`, `Temporal` and `Intl` for one call, to reveal code that depends on them.
//
// Waiting would not reveal a default such as "today".

type Instant = { add(duration: { milliseconds: number }): Instant; toZonedDateTimeISO(zone: unknown): Zoned };
type Zoned = Record<"toPlainDateTime" | "toPlainDate" | "toPlainTime", () => unknown>;
/** What is needed from `Temporal.Now`, which Node 24 and some browsers lack. */
type Now = { instant(): Instant; timeZoneId(): string };

/** An object, and the members that replace its own. */
type Replacement = [target: object, members: object];

/** `run` is synchronous, so no other code sees the shifted clocks. */
export function withShiftedClock<Result>(shiftMs: number, run: () => Result): Result {
  const now: Now | undefined = Reflect.get(globalThis, "Temporal")?.Now;
  const replacements = [shiftedDate(shiftMs), shiftedFormats(), ...(now ? [shiftedNow(now, shiftMs)] : [])];
  const restorers = replacements.flatMap(replace);
  try {
    return run();
  } finally {
    for (const restore of restorers) restore();
  }
}

/** Returns the functions that put the former members back. A frozen object stays as it is. */
function replace([target, members]: Replacement): (() => void)[] {
  return Object.entries(Object.getOwnPropertyDescriptors(members)).flatMap(([name, member]) => {
    const former = Object.getOwnPropertyDescriptor(target, name);
    return former && Reflect.defineProperty(target, name, member)
      ? () => Object.defineProperty(target, name, former)
      : [];
  });
}

function shiftedDate(shiftMs: number): Replacement {
  const real = Date;
  const now = () => real.now() + shiftMs;
  const shifted = new Proxy(real, {
    apply: () => new real(now()).toString(),
    construct: (_target, given, kind) => Reflect.construct(real, given.length > 0 ? given : [now()], kind),
    get: (_target, name) => (name === "now" ? now : Reflect.get(real, name)),
  });
  return [globalThis, { Date: shifted }];
}

/** A format that gets no date reads the clock itself, so it is given the time of the shifted `Date`. */
function shiftedFormats(): Replacement {
  const { prototype } = Intl.DateTimeFormat;
  const { formatToParts } = prototype;
  const formatOf = Object.getOwnPropertyDescriptor(prototype, "format")?.get;
  const members = {
    get format() {
      const format = formatOf?.call(this);
      return (date = Date.now()) => format(date);
    },
    formatToParts(date = Date.now()) {
      return formatToParts.call(this, date);
    },
  };
  return [prototype, formatOf ? members : {}];
}

function shiftedNow(now: Now, shiftMs: number): Replacement {
  const readClock = now.instant.bind(now);
  const instant = () => readClock().add({ milliseconds: shiftMs });
  const zoned = (zone: unknown = now.timeZoneId()) => instant().toZonedDateTimeISO(zone);
  const members = {
    instant,
    zonedDateTimeISO: zoned,
    plainDateTimeISO: (zone: unknown) => zoned(zone).toPlainDateTime(),
    plainDateISO: (zone: unknown) => zoned(zone).toPlainDate(),
    plainTimeISO: (zone: unknown) => zoned(zone).toPlainTime(),
  };
  return [now, members];
}
