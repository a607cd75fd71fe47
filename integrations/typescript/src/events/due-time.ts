// Checks the time of a timer, converts between `dueAt` and the stored field `due_at`, and compares those of a retry.

import type { NewEvent } from "../common/types.js";

/** A smaller number lies before March 1973, so it is probably in seconds, or a duration. Leat allows 0. */
const DUE_MS_MIN = 100_000_000_000;
const DUE_MS_MAX = Date.UTC(2200, 0);
/** Allows for the clock of the caller, and for the time that its first request took. */
const RETRY_SLACK_MS = 60_000;
const TIME_WITH_ZONE = /^(\d{4}-\d\d-\d\d)T\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)$/i;

/** The field in the stored form of a timer. */
export type StoredDueTime = { due_at?: number };

/** An event that may be a timer. */
type StoredTimer = StoredDueTime & { timestamp: number };

/** A `conflict` fails with `id_in_use`. With a `warning`, the request is a duplicate that keeps the stored time. */
export type DueTimeDifference = { kind: "conflict" | "warning"; message: string };

/** `derive` gives the time of an event that has none of its own. */
export function withStoredDueTime(event: NewEvent, derive?: () => unknown): NewEvent & StoredDueTime {
  if (!derive && event.dueAt === undefined) return event;
  const { dueAt, ...others } = event;
  const time = dueAt ?? derive?.();
  if (time == null) return others;
  const fault = faultOfDueTime(time);
  if (fault) {
    throw new TypeError(`The dueAt of the new event ${JSON.stringify(event.type)} ${fault}, so nothing was stored.`);
  }
  return { ...others, due_at: roundedUp(millisecondsOf(time)) };
}

export function withDueAt<Event extends object>(stored: Event & StoredDueTime): Event {
  if (stored.due_at === undefined) return stored;
  const { due_at: dueAt, ...others } = stored;
  return { ...others, dueAt } as Event;
}

/** Says why Leat would refuse this time. */
export function faultOfDueTime(time: unknown): string | undefined {
  const timeMs = millisecondsOf(time);
  if (Number.isNaN(timeMs)) {
    return typeof time === "string"
      ? `is ${JSON.stringify(time)}, and not a time with its zone, such as "2030-01-31T12:00:00Z"`
      : "is neither a valid Date nor milliseconds since 1970";
  }
  const fact = `is ${timeMs} milliseconds since 1970`;
  if (timeMs !== 0 && timeMs < DUE_MS_MIN) return `${fact}, which looks like seconds or a duration`;
  return timeMs > DUE_MS_MAX ? `${fact}, which is after the start of the year 2200` : undefined;
}

/** Leat keeps whole seconds, and no timer may be early. */
export function roundedUp(timeMs: number): number {
  return Math.ceil(timeMs / 1_000) * 1_000;
}

export function hasOtherDueTime(sent: readonly StoredDueTime[], stored: readonly StoredDueTime[]): boolean {
  return sent.some(({ due_at }, index) => due_at !== stored[index]?.due_at);
}

/** Compares the due times of a request with those of the stored events that it otherwise repeats, as Leat does. */
export function compareDueTimes(
  sent: readonly StoredDueTime[],
  stored: readonly StoredTimer[],
  nowMs: number,
): DueTimeDifference | undefined {
  const differences = stored.flatMap(
    (event, index) => compareDueTime(sent[index]?.due_at, event, roundedUp(nowMs)) ?? [],
  );
  return differences.find(({ kind }) => kind === "conflict") ?? differences[0];
}

function compareDueTime(newMs: number | undefined, stored: StoredTimer, nowMs: number): DueTimeDifference | undefined {
  const storedMs = stored.due_at;
  if (newMs === storedMs) return undefined;
  const fact = `the stored due time is ${describeDueTime(storedMs)}, and the new one is ${describeDueTime(newMs)}`;
  if (newMs === undefined || storedMs === undefined) return { kind: "conflict", message: fact };
  const hasFired = storedMs <= nowMs;
  if (hasFired && nowMs < newMs) {
    const remedy = "The next timer of a series needs an id of its own, and a retry should send the same time";
    return {
      kind: "conflict",
      message: `${fact}. The stored time has passed, and the new timer would never fire. ${remedy}`,
    };
  }
  // A retry that computes `now + 1 h` again is later by at most the age of the stored event.
  const ageMs = Math.max(0, roundedUp(nowMs - stored.timestamp));
  const shiftMs = newMs - storedMs;
  if (!hasFired && -RETRY_SLACK_MS <= shiftMs && shiftMs <= ageMs + RETRY_SLACK_MS) return undefined;
  return { kind: "warning", message: `${fact}. The stored time stays` };
}

export function describeDueTime(timeMs: number | undefined): string {
  return timeMs === undefined ? "missing" : new Date(timeMs).toISOString().replace(".000", "");
}

function millisecondsOf(time: unknown): number {
  if (typeof time === "number" || Object.prototype.toString.call(time) === "[object Date]") return Number(time);
  if (typeof time !== "string") return NaN;
  const day = TIME_WITH_ZONE.exec(time)?.[1];
  // JavaScript would take the 30th of February for a day in March.
  return day && new Date(day).toJSON()?.startsWith(day) ? Date.parse(time) : NaN;
}
