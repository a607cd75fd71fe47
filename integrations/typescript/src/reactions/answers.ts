// The errors of reactions, and the answers that they cause.

import { isBuiltIn } from "../common/built-ins.js";
import { shareClass } from "../common/shared.js";
import { hasCode, LeatError, UnknownOutcomeError } from "../errors.js";
import { isTemporary } from "../http/connection.js";
import type { Failure } from "./schedule.js";

/** The statuses for requests that are not from an own subscription. */
const REFUSALS: Record<string, number> = {
  bad_delivery: 400,
  bad_signature: 401,
  other_subscription: 403,
  too_large: 413,
};
const OUTAGES = ["no_answer", "other_edition", "redirect", "timed_out"];
const TEXT = { "content-type": "text/plain; charset=utf-8", "x-content-type-options": "nosniff" };

/** A reaction throws this if its event will never work. Leat parks the event, and goes on with the next. */
export class BadEventError extends Error {
  override readonly name = "BadEventError";
}

/** A reaction throws this if no event can work for now. Leat repeats it later, and parks nothing. */
export class UnavailableError extends Error {
  override readonly name = "UnavailableError";
  /** The pause before the next call of a webhook. By default, it doubles from a second to a minute. */
  readonly retryAfterMs: number | undefined;

  constructor(message?: string, { retryAfterMs, ...options }: { retryAfterMs?: number; cause?: unknown } = {}) {
    super(message, options);
    // A wrong pause must not turn the outage into a failure of the event.
    const pauseMs = typeof retryAfterMs === "string" ? Number(retryAfterMs) : retryAfterMs;
    const isPause = Number.isFinite(pauseMs) && Number(pauseMs) > 0;
    this.retryAfterMs = isPause ? pauseMs : undefined;
  }
}

shareClass("BadEventError", BadEventError);
shareClass("UnavailableError", UnavailableError);

export type Answer = { status: number; headers: Record<string, string>; text: string };

/** The first unfinished event of a call, whether any came before it, and whether Leat will count those as done. */
export type Stop = { position: number; hasProgress: boolean; keepsProgress: boolean };

export function answer(status: number, text: string, headers: Record<string, string> = {}): Answer {
  return { status, headers: { ...TEXT, ...headers }, text };
}

export function answerToUnchecked(error: unknown): Answer {
  const status = error instanceof LeatError && error.status === undefined ? REFUSALS[error.code] : undefined;
  // Leat has signed this call, so no stranger can fill the log with it.
  if (hasCode(error, "other_subscription")) console.warn(messageOf(error));
  if (status) return answer(status, messageOf(error));
  console.error("The request of a webhook could not be checked:", error);
  // The caller can be anybody, so it does not get the cause.
  return answer(503, "The request could not be checked. The log of the receiver has the cause.");
}

/** This is no failure. But a 2xx would stand for the whole batch if a proxy dropped the header. */
export function answerToProgress({ position }: Stop): Answer {
  const text = `The events before the one at position ${position} are done. The others need another call.`;
  return answer(413, text, { "leat-next": String(position) });
}

export function answerToFailure({ error, isLate }: Failure, { position, hasProgress, keepsProgress }: Stop): Answer {
  const text = messageOf(error);
  const next = { "leat-next": String(position) };
  if (!isOutage(error)) {
    if (isLate) return answer(504, text, next);
    if (error instanceof BadEventError) return answer(422, text, { ...next, "leat-refused": String(position) });
    return answer(500, text, next);
  }
  // A 504 brings a smaller batch. That helps an event that had too little time, and a batch that is retried whole.
  if (hasProgress && (isLate || !keepsProgress)) return answer(504, text, next);
  // After a 503, Leat neither halves the batch nor parks an event.
  if (error instanceof UnavailableError && error.retryAfterMs !== undefined) {
    return answer(503, text, { ...next, "retry-after": String(Math.ceil(error.retryAfterMs / 1_000)) });
  }
  return answer(503, text, next);
}

function messageOf(error: unknown): string {
  try {
    return String(isBuiltIn(error, "Error") ? error.message : error);
  } catch {
    return "The reaction has thrown an object that has no text.";
  }
}

export function isOutage(error: unknown): boolean {
  return isUnavailable(error) || isOutageOfLeat(error);
}

/** An event of an unknown version is not at fault, because another release of the receiver can read it. */
export function isUnavailable(error: unknown): boolean {
  return error instanceof UnavailableError || hasCode(error, "unknown_version");
}

/** Whether the client could not use Leat, so that the event is not at fault. */
export function isOutageOfLeat(error: unknown): boolean {
  const failure = error instanceof UnknownOutcomeError ? error.cause : error;
  if (!(failure instanceof LeatError)) return false;
  if (OUTAGES.includes(failure.code)) return true;
  return failure.status !== undefined && (failure.status === 401 || isTemporary(failure));
}
