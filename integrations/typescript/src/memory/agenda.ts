// The events that a subscription in memory has not passed yet, in the order of their times.

import type { Log } from "./log.js";

/** `timeMs` is the arrival of an event, or its due time if that counts and is later. A delay comes on top. */
export type Item = { timeMs: number; position: number };

export type When = "arrival" | "due";

/** It also has the events that do not match, because the query can change before their time. */
export class Agenda {
  readonly #log: Log;
  readonly #when: When;
  readonly #createdMs: number;
  #items: Item[] = [];
  /** The first position that it has not looked at. */
  #end = 0;

  /** A timer before `start` counts if it is not yet due. */
  constructor(log: Log, when: When, start: number, createdMs: number) {
    this.#log = log;
    this.#when = when;
    this.#createdMs = createdMs;
    this.#items = this.items.filter(({ position, timeMs }) => position >= start || timeMs > createdMs);
  }

  get items(): readonly Item[] {
    if (this.#end === this.#log.tail) return this.#items;
    for (const { event, arrivalMs } of this.#log.matching([], this.#end)) {
      const timeMs = this.#when === "due" ? Math.max(arrivalMs, event.due_at ?? 0, this.#createdMs) : arrivalMs;
      this.#items.push({ timeMs, position: event.position });
    }
    this.#end = this.#log.tail;
    // The sort is stable, so equal times stay in the order of their positions.
    return this.#items.sort((one, other) => one.timeMs - other.timeMs);
  }

  /** The position that Leat shows. It passes the timers that wait. */
  get position(): number {
    const first = this.#when === "arrival" ? this.items[0] : undefined;
    return first?.position ?? this.#log.tail;
  }

  pass(positions: readonly number[]): void {
    const passed = new Set(positions);
    this.#items = this.#items.filter(({ position }) => !passed.has(position));
  }
}
