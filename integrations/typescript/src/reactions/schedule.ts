// Decides which events of a batch may begin, and which are done.

import type { Sent } from "./receiver.js";
import type { HandlerOptions } from "./types.js";

/** `isLate` says that the call had ended, which may be the cause of the error. */
export type Failure = { error: unknown; isLate: boolean };

/**
 * It knows events by their index in the batch. They begin in that order, so a call that stops without a failure leaves
 * no finished event behind an unfinished one.
 */
export class Schedule {
  readonly #concurrency: number;
  readonly #predecessors: number[];
  readonly #succeeded = new Set<number>();
  readonly #failures = new Map<number, Failure>();
  #begun = 0;
  #done = 0;

  constructor(events: readonly Sent[], { concurrency = 1, groupByTag = "" }: HandlerOptions) {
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

  /** The failure of the first unfinished event. Those of later events say nothing about it. */
  get failure(): Failure | undefined {
    return this.#failures.get(this.#done);
  }

  hasFailureBefore(index: number): boolean {
    return [...this.#failures.keys()].some((failed) => failed < index);
  }

  /** Returns the next event if it may begin now, and counts it as running. */
  take(): number | undefined {
    // If all began at once, a rate limit could refuse the first event in each call.
    const runningMax = Math.min(this.#concurrency, this.#succeeded.size + 1);
    const running = this.#begun - this.#succeeded.size;
    if (this.#failures.size > 0 || running >= runningMax) return undefined;
    const predecessor = this.#predecessors[this.#begun];
    // Its success is not enough: the failure of an earlier event would repeat the predecessor after this event.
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
function predecessorsOf(events: readonly Sent[], prefix: string): number[] {
  const lastOfKey = new Map<string | undefined, number>();
  let lastGap = -1;
  return events.map((event, index) => {
    if (mayHaveAnyKey(event)) {
      lastGap = index;
      return index - 1;
    }
    const ownKeys = keysOf(event, prefix);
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

/** A reference loses its tags if they do not fit into the call. */
function mayHaveAnyKey({ expired, lost, reference, tags }: Sent): boolean {
  return Boolean(expired !== undefined || lost || (reference && tags.length === 0));
}
