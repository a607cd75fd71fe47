// Tells how old the tables of a view are.

/** The monotonic clock can stand still while a function is frozen, and the wall clock can be set back. */
export type Moment = { monotonicMs: number; wallMs: number };

export function thisMoment(): Moment {
  return { monotonicMs: performance.now(), wallMs: Date.now() };
}

/** Whether a moment is after a call, or less than `ageMs` before it. */
export function isRecent(moment: Moment, call: Moment, ageMs: number): boolean {
  return call.monotonicMs - moment.monotonicMs < ageMs && call.wallMs - moment.wallMs <= ageMs;
}
