// Checks the time of a timer, converts between `dueAt` and the stored field `due_at`, and compares those of a retry.

import type { NewEvent } from "../common/types.js";

/** A smaller number lies before March 1973, so it is probably in seconds, or a duration. Leat allows 0. */
const DUE_MS_MIN = 100_000_000_000;
const DUE_MS_MAX = Date.UTC(2200, 0);
/** Allows for the clock of the caller, and for the time that its first request took. */
const RETRY_SLACK_MS = 60_000;
/** For a retry whose timer has another time, as with random jitter. A new id would set a second timer. */
export const ADVICE_FOR_RETRY =
  "For a retry, keep the id, and compute the time of a timer from the event or request that causes it, without " +
  "random values";
const TIME_WITH_ZONE = /^(\d{4}-\d\d-\d\d)T\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)$/i;

/** The field in the stored form of a timer. */
export type StoredDueTime = { due_at?: number };

/** An event that may be a timer. */
type StoredTimer = StoredDueTime & { timestamp: number };

type OtherDueTime = { kind: "moved" | "fired"; text: string };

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

/**
 * Compares the due times of a request with those of the stored events that have its ids, as Leat does.
 *
 * Returns nothing for a retry. A timer that waits cannot be `moved`. Once it has `fired`, a late retry that computes
 * its time again looks exactly like the next timer of a series, so that only causes a warning.
 */
export function otherDueTime(
  sent: readonly StoredDueTime[],
  stored: readonly StoredTimer[],
  nowMs: number,
): OtherDueTime | undefined {
  const differences = stored.flatMap(
    (event, index) => differenceOf(sent[index]?.due_at, event, roundedUp(nowMs)) ?? [],
  );
  return differences.find(({ kind }) => kind === "moved") ?? differences[0];
}

function differenceOf(newMs: number | undefined, stored: StoredTimer, nowMs: number): OtherDueTime | undefined {
  const storedMs = stored.due_at;
  if (newMs === storedMs) return undefined;
  const fact = `the stored due time is ${describeDueTime(storedMs)}, and the new one is ${describeDueTime(newMs)}`;
  if (storedMs !== undefined && storedMs <= nowMs) {
    return { kind: "fired", text: `${fact}. The stored timer has fired, and another one needs an id of its own` };
  }
  // A retry that computes `now + 1 h` again is later by at most the age of the stored event.
  const ageMs = Math.max(0, roundedUp(nowMs - stored.timestamp));
  const shiftMs = newMs === undefined || storedMs === undefined ? Infinity : newMs - storedMs;
  if (-RETRY_SLACK_MS <= shiftMs && shiftMs <= ageMs + RETRY_SLACK_MS) return undefined;
  return { kind: "moved", text: `${fact}. ${ADVICE_FOR_RETRY}. To move a timer, use a new id` };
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
