// Finishes the work that a function of the user has returned instead of doing it.
//
// A query builder such as Drizzle returns a thenable that runs its statement at each call of `then`. So it must be
// awaited exactly once, also inside an array.

import { isBuiltIn } from "./built-ins.js";

const LAZY_ITERATOR = /(Generator|Iterator Helper)]$/;

/** The class of the error for a generator. */
type Refusal = new (message: string) => Error;

/** Waits for all thenables in a result, and returns that result. `what` names the function in an error. */
export async function complete(returned: unknown, what: string, refusal: Refusal = TypeError): Promise<unknown> {
  const result = await returned;
  const thenables = new Set(thenablesIn(result, what, refusal));
  // A promise is running already, and can fail before its turn.
  for (const each of thenables) if (isBuiltIn(each, "Promise")) each.then(undefined, () => undefined);
  const failures: unknown[] = [];
  // After a failure, none of the others may outlast the call.
  for (const each of thenables) await complete(each, what, refusal).catch((error: unknown) => failures.push(error));
  if (failures.length > 0) throw failures[0];
  return result;
}

/** The value itself, or the thenables in its arrays. It refuses a generator. */
export function thenablesIn(value: unknown, what: string, refusal: Refusal): PromiseLike<unknown>[] {
  if (Object(value) !== value) return [];
  if (isThenable(value)) return [value];
  if (Array.isArray(value)) return value.flatMap((item) => thenablesIn(item, what, refusal));
  if (!LAZY_ITERATOR.test(Object.prototype.toString.call(value))) return [];
  throw new refusal(`${what} has returned a generator, whose code has not run. Use a function without yield.`);
}

export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return typeof (value as PromiseLike<unknown> | undefined)?.then === "function";
}
