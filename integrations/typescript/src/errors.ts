// The errors of the client.

import { isBuiltIn } from "./common/built-ins.js";
import { shareClass } from "./common/shared.js";
import type { Appended } from "./common/types.js";

/** The codes that a program may want to handle. Leat has further ones, so any string is allowed. */
export type ErrorCode =
  | "bad_delivery"
  | "bad_event"
  | "bad_json"
  | "bad_query"
  | "bad_signature"
  | "basin_not_found"
  | "beyond_end"
  | "condition_failed"
  | "erase_needed"
  | "erasure_incomplete"
  | "event_erased"
  | "event_lost"
  | "events_gone"
  | "gateway"
  | "id_in_use"
  | "invalid"
  | "no_answer"
  | "no_index"
  | "not_supported"
  | "other_edition"
  | "other_history"
  | "other_subscription"
  | "permission_denied"
  | "publish_refused"
  | "redirect"
  | "resource_already_exists"
  | "storage"
  | "stream_not_found"
  | "timed_out"
  | "too_large"
  | "unavailable"
  | "unknown_version"
  | "view_differs"
  | "view_stopped"
  | (string & {});

type Details = {
  status?: number;
  position?: number;
  index?: number;
  oldest?: number;
  namespace?: string;
  reason?: string;
  cause?: unknown;
};

/** A request has failed, or a read is incomplete. If an append throws this, it has stored nothing. */
export class LeatError extends Error {
  override readonly name = "LeatError";
  /** A code of Leat such as `condition_failed`, or `event_erased`, `event_lost`, `no_answer` or `gateway`. */
  readonly code: ErrorCode;
  /** The HTTP status, if the error is an answer. */
  readonly status: number | undefined;
  /** The event that has caused the error, if there is one. */
  readonly position: number | undefined;
  /** The index of the new event whose id is in use, if `appendSkippingStored` has failed with `id_in_use`. */
  readonly index: number | undefined;
  /** The first position that the stream still has, if a read has failed with `events_gone`. */
  readonly oldest: number | undefined;
  /** Stands for the prefix that the token puts before the names of streams, if the error is an answer. */
  readonly namespace: string | undefined;
  /** Tells apart some errors of Leat that have the same code, such as `erased` for `id_in_use`. */
  readonly reason: string | undefined;

  constructor(code: ErrorCode, message: string, details: Details = {}) {
    const { status, position, index, oldest, namespace, reason, ...options } = details;
    super(message, options);
    this.code = code;
    this.status = status;
    this.position = position;
    this.index = index;
    this.oldest = oldest;
    this.namespace = namespace;
    this.reason = reason;
  }
}

/** The events of an append may or may not be stored, and may still be stored later. */
export class UnknownOutcomeError extends Error {
  override readonly name = "UnknownOutcomeError";
  readonly #repeat: () => Promise<Appended>;

  constructor(cause: unknown, repeat: () => Promise<Appended>) {
    super(`The events may or may not be stored. ${messageOf(cause)}`, { cause });
    this.#repeat = repeat;
  }

  /**
   * Sends the same append again. Its events are stored at most once. The signal of the first call does not apply.
   *
   * @throws {UnknownOutcomeError} if the outcome is still unknown. No retry settles it if its `cause` is `id_in_use`.
   * @throws {LeatError} `condition_failed` or `id_in_use` if the events were not stored.
   */
  repeat(): Promise<Appended> {
    return this.#repeat();
  }
}

shareClass("LeatError", LeatError);
shareClass("UnknownOutcomeError", UnknownOutcomeError);

/** The same error with a further sentence. */
export function withAdvice(error: LeatError, advice: string): LeatError {
  const { code, message, status, position, index, oldest, namespace, reason } = error;
  const details = { status, position, index, oldest, namespace, reason };
  return new LeatError(code, `${message.replace(/\.$/, "")}. ${advice}`, details);
}

export function messageOf(error: unknown): string {
  return isBuiltIn(error, "Error") ? error.message : String(error);
}

export function hasCode(error: unknown, code: ErrorCode): boolean {
  return error instanceof LeatError && error.code === code;
}

/** Whether an append equals a stored one, apart from data that was erased and so cannot be compared. */
export function isIdOfErased(error: unknown): boolean {
  return hasCode(error, "id_in_use") && (error as LeatError).reason === "erased";
}

export function checkArray(value: unknown, what: string): void {
  if (!Array.isArray(value)) throw new TypeError(`${what} must be an array.`);
}

export function checkWholeNumber(name: string, value: number | undefined, lowest: number): void {
  if (value === undefined || (Number.isSafeInteger(value) && value >= lowest)) return;
  throw new TypeError(`${name} must be a whole number of at least ${lowest}, but is ${value}.`);
}

/** A date of any library has no unknown fields, and would pass for empty options. */
export function isOptions(value: unknown): boolean {
  return typeof value === "object" && value !== null && !Array.isArray(value) && !("toJSON" in value);
}

/** Refuses an option that the method does not have, because ignoring it would change what the call does. */
export function checkOptions(method: string, options: object, known: readonly string[]): void {
  if (!isOptions(options)) throw new TypeError(`${method} needs its options in an object.`);
  if (options instanceof AbortSignal) throw new TypeError(`${method} needs its signal in an object: { signal }.`);
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown === undefined) return;
  const allowed = known.length > 0 ? `only ${known.join(", ")}` : "and takes none";
  throw new TypeError(`${method} has no option ${JSON.stringify(unknown)}, ${allowed}.`);
}
