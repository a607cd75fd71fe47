// Lets the consumer of an iterator end it at any time.
//
// An async generator queues `return()` behind a pending `next()`. On a quiet stream that never settles, so the
// generator would send requests for ever. Each public iterator of the client therefore comes from `abortable`.

import { untilAborted } from "./signals.js";

type Generate<Item> = (signal: AbortSignal) => AsyncGenerator<Item, void>;

/**
 * Returns a generator whose `return()` and `throw()` abort the signal that `generate` gets, and end a pending `next()`
 * with `done`. The signal of the user aborts that signal, too.
 */
export function abortable<Item>(given: AbortSignal | undefined, generate: Generate<Item>): AsyncGenerator<Item, void> {
  const ending = new AbortController();
  const generator = itemsUntil(ending.signal, given, generate);
  const returnInTurn = generator.return.bind(generator);
  generator.return = (value) => {
    ending.abort();
    return returnInTurn(value);
  };
  generator.throw = async (error: unknown) => {
    await generator.return();
    throw error;
  };
  return generator;
}

async function* itemsUntil<Item>(
  ended: AbortSignal,
  given: AbortSignal | undefined,
  generate: Generate<Item>,
): AsyncGenerator<Item, void> {
  const work = new AbortController();
  const abort = () => work.abort(given?.reason);
  const items = generate(work.signal);
  ended.addEventListener("abort", abort);
  given?.addEventListener("abort", abort);
  if (given?.aborted) abort();
  try {
    for (;;) {
      // A listener or the `fetch` of a user may ignore the signal.
      const step = await untilAborted(items.next(), ended);
      if (step.done) return;
      yield step.value;
    }
  } catch (error) {
    if (!ended.aborted) throw error;
  } finally {
    given?.removeEventListener("abort", abort);
    items.return().catch(() => undefined);
  }
}
