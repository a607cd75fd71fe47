// Checks the options of a client and of its calls.

import type { AppendOptions, Condition, Options, RangeOptions } from "../common/types.js";
import type { Warnings } from "../common/warnings.js";
import { checkArray, checkOptions, checkWholeNumber, isOptions } from "../errors.js";
import { withoutCopiedTag } from "./command-tag.js";

const PAST = ["after", "before", "fromTime", "until", "asOf"];
/** A link can be passed as the options of a client, and has these further fields. The last two come from Python. */
const LINK_FIELDS = ["expiresAt", "expires_at", "events_url"];
const CLIENT_OPTIONS = [
  ...["url", "basin", "stream", "accessToken", "link", "start", "renewLink", "events", "metadata"],
  ...["timeoutMs", "codeVersion", "extraReads", "erased", "lost", "undeclared", "fetch", "whileHidden"],
];
const INTERVAL_MS_MAX = 86_400_000;

const CALL_OPTIONS = {
  read: [...PAST, "limit", "backwards", "signal"],
  readBackwards: [...PAST, "limit", "signal"],
  last: [...PAST, "signal"],
  catchUp: [...PAST, "signal"],
  follow: ["after", "intervalMs", "signal"],
  state: ["asOf", "signal"],
  dropStates: ["signal"],
  append: ["failIfEventsMatch", "after", "signal"],
  decide: ["commandId", "commandName", "input", "inputKey", "signal"],
  unsubscribe: ["signal"],
} satisfies Record<string, string[]>;

export function checkCallOptions(
  client: { warnings: Warnings },
  method: keyof typeof CALL_OPTIONS,
  options: object,
): void {
  const known: string[] = CALL_OPTIONS[method];
  checkNotBare(method, options, known);
  checkOptions(method, options, known);
  if (known.includes("asOf")) warnAboutUnits(client.warnings, options);
}

/** Notices the value of an option in the place of all options, as in `state(model, date)`. */
function checkNotBare(method: string, options: object, known: readonly string[]): void {
  const isCursor = isOptions(options) && Object.keys(options).sort().join() === "history,position";
  if (isOptions(options) && !isCursor) return;
  const likely = isCursor ? ["after", "asOf"] : ["asOf"];
  const example = likely.find((name) => known.includes(name)) ?? known[0];
  throw new TypeError(`${method} needs its options in an object, such as { ${example}: … }.`);
}

/** It only warns, because a writer can give its events any timestamp, and a stream can be that long. */
function warnAboutUnits(warnings: Warnings, { asOf, fromTime, until, before = 0 }: RangeOptions): void {
  for (const [name, time] of Object.entries({ asOf, fromTime, until })) {
    const timeMs = (time as Date | undefined)?.getTime?.() ?? 0;
    if (!isNearNow(timeMs * 1_000) && !isNearNow(timeMs / 1_000)) continue;
    const fact = `${name} is a date in the year ${new Date(timeMs).getUTCFullYear()}.`;
    warnings.once(`unit of ${name}`, `${fact} new Date takes milliseconds, and not seconds or microseconds.`);
  }
  if (typeof before === "number" && (isNearNow(before) || isNearNow(before * 1_000))) {
    const fact = `before is the position ${before}, which looks like a time.`;
    warnings.once("unit of before", `${fact} For a time, pass a Date as asOf.`);
  }
}

function isNearNow(timeMs: number): boolean {
  return Date.UTC(2002) <= timeMs && timeMs < Date.UTC(2100);
}

/** `Connection` and `Declarations` check the others. */
export function checkClientOptions(options: Options<"deliver">): void {
  const { basin, stream, erased = "error", lost = "error", codeVersion = "", metadata = {} } = options;
  for (const [name, value] of Object.entries({ basin, stream })) {
    // A URL cannot have dots as a part of its path.
    if (typeof value !== "string" || /^\.{0,2}$/.test(value)) {
      throw new TypeError(`${JSON.stringify(value)} cannot be the name of a ${name}.`);
    }
  }
  if (!["error", "deliver", "skip"].includes(erased)) {
    throw new TypeError(`erased must be "error", "deliver" or "skip", but is ${JSON.stringify(erased)}.`);
  }
  if (!["error", "skip"].includes(lost)) {
    throw new TypeError(`lost must be "error" or "skip", but is ${JSON.stringify(lost)}.`);
  }
  if ("inputKey" in options) {
    throw new TypeError("inputKey is no option of a client. Pass it to decide, with the input.");
  }
  const fields = Object.entries(options).filter(([name]) => !LINK_FIELDS.includes(name));
  checkOptions("EventStream", Object.fromEntries(fields), CLIENT_OPTIONS);
  if (typeof codeVersion !== "string") {
    throw new TypeError(`codeVersion must be a string, but is ${JSON.stringify(codeVersion)}.`);
  }
  if (typeof metadata !== "function") checkMetadata(metadata);
}

/** A timer that is far too long would fire at once. */
export function checkInterval(intervalMs: number | undefined): void {
  checkWholeNumber("intervalMs", intervalMs, 1);
  if ((intervalMs ?? 0) > INTERVAL_MS_MAX) {
    throw new TypeError(`intervalMs must be at most ${INTERVAL_MS_MAX}, which is a day, but is ${intervalMs}.`);
  }
}

/** Returns the fields that have a value. */
export function checkMetadata(metadata: unknown): [string, string][] {
  const rule = "The option metadata must be an object of strings, or a function that returns one at once";
  if (Object.prototype.toString.call(metadata) !== "[object Object]") throw new TypeError(`${rule}.`);
  const entries = Object.entries(metadata as object).filter(([, value]) => value !== undefined);
  const wrong = entries.find(([, value]) => typeof value !== "string");
  if (wrong) throw new TypeError(`${rule}, but its field ${JSON.stringify(wrong[0])} is no string.`);
  return entries;
}

/**
 * The condition among the options of an append. Only a signal may stand alone, so that a misspelt condition is noticed.
 */
export function conditionOf(options: AppendOptions | undefined): Condition | undefined {
  if (options === undefined || Object.keys(options).join() === "signal") return undefined;
  checkArray(options.failIfEventsMatch, "failIfEventsMatch");
  const condition = options as Condition;
  return { after: condition.after, failIfEventsMatch: condition.failIfEventsMatch.map(withoutCopiedTag) };
}
