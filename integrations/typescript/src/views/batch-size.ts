// Limits the batches of `applyBatch` after one was too large or too slow.

import type { Warnings } from "../common/warnings.js";
import { messageOf } from "../errors.js";
import { titleOf } from "./definition.js";

/** The limit outlives a failed catch-up, or each read would fail at the same batch. */
export class BatchSize {
  eventsMax: number;
  #cause: unknown;

  constructor(eventsMax = Infinity) {
    this.eventsMax = eventsMax;
  }

  /** Follows the failure of a batch with this many events. */
  halve(events: number, cause: unknown): void {
    this.eventsMax = Math.ceil(events / 2);
    this.#cause ??= cause;
  }

  /** Follows a catch-up that has succeeded. It returns the error that has led to smaller batches, if there was one. */
  reset(): unknown {
    const cause = this.#cause;
    this.eventsMax = Infinity;
    this.#cause = undefined;
    return cause;
  }
}

/** The tables are right, but the view does much of its work in vain. */
export function warnOfSplit(warnings: Warnings, view: { name: string }, cause: unknown): void {
  const fact = `${titleOf(view)} is slow, because applyBatch has failed for a batch whose parts have all succeeded`;
  warnings.once(`batches of ${view.name}`, `${fact}: ${messageOf(cause)}`);
}
