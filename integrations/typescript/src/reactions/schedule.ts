// Decides which events of a batch may begin, and which are done. It has no clock and no I/O.
//
// Reactions may run in parallel, but events that share a *key* must keep their order. A key is a tag with the prefix
// `groupByTag`, or without that option the event's stream. The order must also hold after a failure, when Leat
// redelivers everything from the first unfinished event on.
//
// So an event waits not only for its *predecessor*, the last earlier event with one of its keys, but for all events up
// to that one. Take the batch A1, B1, B2. If B2 began as soon as B1 had ended, a failure of A1 would run B1 again,
// after B2. After a failure, no event begins. See "Order" in docs/design/handlers.md.

import type { Sent } from "./receiver.js";
import type { HandlerOptions } from "./types.js";

/** `isLate` says that the call had ended, which may be the cause of the error. */
export type Failure = { error: unknown; isLate: boolean };

/**
 * The progress of one batch, whose events are identified by their index. They begin in that order, so a call that stops
 * without a failure leaves no finished event behind an unfinished one.
 */
export class Schedule {
  readonly #concurrency: number;
  readonly #predecessors: number[];
  readonly #succeeded = new Set<number>();
  readonly #failures = new Map<number, Failure>();
  #begun = 0;
  #done = 0;

  constructor(events: readonly Sent[], { concurrency = 1, groupByTag }: HandlerOptions) {
    this.#concurrency = concurrency;
    this.#predecessors = predecessorsOf(events, groupByTag);
  }

  get begun(): number {
    return this.#begun;
  }

  /** The number of events before the first unfinished one. */
  get done(): number {
    return this.#done;
  }

  /** The failure of the first unfinished event, if it has failed. Later failures must not be blamed on it. */
  get failure(): Failure | undefined {
    return this.#failures.get(this.#done);
  }

  hasFailureBefore(index: number): boolean {
    return [...this.#failures.keys()].some((failed) => failed < index);
  }

  /** Returns the next event if it may begin now, and counts it as running. */
  take(): number | undefined {
    // Concurrency grows with each success. Otherwise later events could use up a rate limit in each call, and the first
    // event would never pass.
    const runningMax = Math.min(this.#concurrency, this.#succeeded.size + 1);
    const running = this.#begun - this.#succeeded.size;
    if (this.#failures.size > 0 || running >= runningMax) return undefined;
    const predecessor = this.#predecessors[this.#begun];
    // All events up to the predecessor must be done, or a failure would redeliver it after this event.
    if (predecessor === undefined || predecessor >= this.#done) return undefined;
    return this.#begun++;
  }

  succeed(index: number): void {
    this.#succeeded.add(index);
    while (this.#succeeded.has(this.#done)) this.#done++;
  }

  fail(index: number, failure: Failure): void {
    this.#failures.set(index, failure);
  }
}

/** For each event, the last earlier one that shares a key with it, or -1. An event with unknown keys runs alone. */
function predecessorsOf(events: readonly Sent[], prefix: string | undefined): number[] {
  const lastOfKey = new Map<string | undefined, number>();
  let lastGap = -1;
  return events.map((event, index) => {
    if (mayHaveAnyKey(event)) {
      lastGap = index;
      return index - 1;
    }
    const ownKeys = prefix === undefined ? [event.stream] : keysOf(event, prefix);
    // The events without a key share one.
    const keys = ownKeys.length > 0 ? ownKeys : [undefined];
    const predecessor = Math.max(lastGap, ...keys.map((key) => lastOfKey.get(key) ?? -1));
    for (const key of keys) lastOfKey.set(key, index);
    return predecessor;
  });
}

/** The different tags of an event that begin with the prefix. */
export function keysOf({ tags }: Sent, prefix: string): string[] {
  return [...new Set(tags.filter((tag) => tag.startsWith(prefix)))];
}

/**
 * Whether the tags of an event are unknown. That holds for expired and lost events, and for a reference whose tags did
 * not fit into the request.
 */
function mayHaveAnyKey({ expired, lost, reference, tags }: Sent): boolean {
  return Boolean(expired !== undefined || lost || (reference && tags.length === 0));
}
