// The errors of the client.

import type { Appended } from "./types.js";

type Details = { status?: number; position?: number; oldest?: number; cause?: unknown };

/** A request has failed, or a read is incomplete. If an append throws this, it has stored nothing. */
export class LeatError extends Error {
  override readonly name = "LeatError";
  /** A code of Leat such as `condition_failed`, or `event_erased`, `event_lost`, `no_answer` or `gateway`. */
  readonly code: string;
  /** The HTTP status, if the error is an answer. */
  readonly status: number | undefined;
  /** The event that has caused the error, if there is one. */
  readonly position: number | undefined;
  /** The first position that the stream still has, if a read has failed with `events_gone`. */
  readonly oldest: number | undefined;

  constructor(code: string, message: string, { status, position, oldest, ...options }: Details = {}) {
    super(message, options);
    this.code = code;
    this.status = status;
    this.position = position;
    this.oldest = oldest;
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

  /** Sends the same append again. Its events are stored at most once. The signal of the first call does not apply. */
  repeat(): Promise<Appended> {
    return this.#repeat();
  }
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof LeatError && error.code === code;
}

/**
 * Whether Leat has refused a request because it does not know this field or parameter, as its releases up to 0.1.3 do.
 */
export function isUnknownField(error: unknown, name: string): boolean {
  return error instanceof LeatError && error.status === 400 && error.message.includes(`\`${name}\``);
}

export function checkArray(value: unknown, what: string): void {
  if (!Array.isArray(value)) throw new TypeError(`${what} must be an array.`);
}

export function checkWholeNumber(name: string, value: number | undefined, lowest: number): void {
  if (value === undefined || (Number.isSafeInteger(value) && value >= lowest)) return;
  throw new TypeError(`${name} must be a whole number of at least ${lowest}, but is ${value}.`);
}

/** Refuses an option that the method does not have, because ignoring it would change what the call does. */
export function checkOptions(method: string, options: object, known: readonly string[]): void {
  if (typeof options !== "object" || options === null) throw new TypeError(`${method} needs its options in an object.`);
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw new TypeError(`${method} has no option ${JSON.stringify(unknown)}, only ${known.join(", ")}.`);
  }
}

/** Replaces the error of a release that does not know a field. */
export function explainOldRelease(error: unknown, field: string, feature: string, release = "0.1.4"): unknown {
  if (!(error instanceof LeatError && error.status === 400 && error.message.includes(`unknown field \`${field}\``))) {
    return error;
  }
  const message = `This release of Leat cannot ${feature}. Upgrade it to ${release} or later.`;
  return new LeatError("not_supported", message, { status: 400, cause: error });
}
