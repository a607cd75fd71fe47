// Tells the failures that pass from those that the same code would get again.

import { LeatError } from "../errors.js";
import { isTemporary } from "../http/connection.js";

const CAUSES_MAX = 10;
/** The passing errors of the client that are no answers of Leat. */
const PASSING_CODES = ["no_answer", "timed_out", "unknown_version"];

/** The verdicts of the drivers. Their errors stay as they are, because programs read their codes. */
const verdicts = new WeakMap<object, "passing" | "lasting">();

/** A transaction was rolled back, and the same work can succeed at once, if need be in smaller batches. */
export class Repeatable extends Error {}

/** Notes the kind of an error, and returns that error. */
export function judged<Failure>(error: Failure, verdict: "passing" | "lasting"): Failure {
  verdicts.set(Object(error), verdict);
  return error;
}

/** Whether the same code may succeed later. Such an error never stops a view, and never drops its tables. */
export function isPassing(error: unknown): boolean {
  for (const each of withCauses(error)) {
    const verdict = verdicts.get(each);
    if (verdict) return verdict === "passing";
    if (each instanceof LeatError) {
      return PASSING_CODES.includes(each.code) || (each.status !== undefined && isTemporary(each));
    }
    if (each.name === "UnavailableError" || "syscall" in each) return true;
  }
  return false;
}

/** Query builders wrap errors. A bundle can have its own copy of a class, so callers compare names. */
export function withCauses(error: unknown): Error[] {
  const errors: Error[] = [];
  const pending = [error];
  // The list grows during the loop.
  for (const each of pending) {
    if (Object(each) !== each || errors.length === CAUSES_MAX) continue;
    const { name, cause, errors: members } = each as AggregateError;
    errors.push(each as Error);
    pending.push(cause, ...(name === "AggregateError" && Array.isArray(members) ? members : []));
  }
  return errors;
}

/** Fails with `timed_out` unless the work ends in time. `subject` says who was too slow. */
export function within<Result>(work: PromiseLike<Result>, limitMs: number, subject: string): Promise<Result> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => {
      const fact = `${subject} has taken more than ${limitMs} ms.`;
      reject(new LeatError("timed_out", `${fact} If that is normal, raise timeoutMs of the view.`));
    }, limitMs);
    Promise.resolve(work)
      .then(resolve, reject)
      .then(() => clearTimeout(timer));
  });
}
