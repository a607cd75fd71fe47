// Simulated time and seeded random numbers, so that a seed repeats a run exactly.

import type { TestContext } from "node:test";
import { setImmediate as settle } from "node:timers/promises";

export class Random {
  #state: number;

  constructor(seed: number) {
    this.#state = seed;
  }

  /** A number from 0 up to 1, which is excluded. */
  random(): number {
    this.#state = (Math.imul(this.#state, 1_664_525) + 1_013_904_223) >>> 0;
    return (Math.imul(this.#state ^ (this.#state >>> 16), 0x45d9f3b) >>> 0) / 2 ** 32;
  }

  below(bound: number): number {
    return Math.floor(this.random() * bound);
  }

  chance(probability: number): boolean {
    return this.random() < probability;
  }
}

export class Simulation extends Random {
  nowMs = 0;
  #timerCount = 0;
  readonly #timers = new Map<number, { dueMs: number; action: () => void }>();

  /** Replaces the timers, the monotonic clock and the random numbers of the process for one test. */
  constructor(context: TestContext, seed: number) {
    super(seed);
    const replace = (holder: object, name: string, replacement: unknown) => {
      const original = Reflect.get(holder, name);
      Reflect.set(holder, name, replacement);
      context.after(() => Reflect.set(holder, name, original));
    };
    replace(globalThis, "setTimeout", (action: () => void, delayMs: number) => this.after(delayMs, action));
    replace(globalThis, "clearTimeout", (timer: number) => this.#timers.delete(timer));
    replace(performance, "now", () => this.nowMs);
    replace(Math, "random", () => this.random());
  }

  after(delayMs: number, action: () => void): number {
    this.#timers.set(++this.#timerCount, { dueMs: this.nowMs + Math.max(delayMs, 1), action });
    return this.#timerCount;
  }

  sleep(durationMs: number): Promise<void> {
    return new Promise((resolve) => this.after(durationMs, resolve));
  }

  /** Fires the timers in their order, until there is none. */
  async run(): Promise<void> {
    for (await settle(); this.#timers.size > 0; await settle()) {
      const [timer, next] = [...this.#timers].reduce((one, other) => (other[1].dueMs < one[1].dueMs ? other : one));
      this.#timers.delete(timer);
      this.nowMs = next.dueMs;
      next.action();
    }
  }
}
