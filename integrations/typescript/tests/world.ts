// A backend and its live page, in simulated time.

import { test } from "node:test";
import type { TestContext } from "node:test";
import { EventStream } from "leat-events";
import type { FollowOptions, Model, Options, WatchOptions } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { Simulation } from "./simulation.js";
import { added, MINE, refuse } from "./support.js";
import type { Added, Fault } from "./support.js";

export const MINUTE_MS = 60_000;
const BUILD = { codeVersion: "1" };
export const sum: Model<number, Added> = {
  name: "sum",
  query: MINE,
  initial: 0,
  erased: "skip",
  apply: (total, { data }) => total + data,
};

/** A backend, and a page whose network can fail. */
export class World extends Simulation {
  readonly store = new MemoryStore();
  readonly backend = this.store.open<Added>(BUILD);
  readonly stop = new AbortController();
  readonly seen: unknown[] = [];
  readonly warnings: string[] = [];
  readonly requests: URLSearchParams[] = [];
  fault: Fault | undefined;

  constructor(context: TestContext) {
    super(context, 1);
    context.mock.method(console, "warn", (message: string) => this.warnings.push(message));
  }

  async page(options: Partial<Options> = {}): Promise<EventStream<Added>> {
    const fetch = (url: string, init: RequestInit) => {
      this.requests.push(new URL(url).searchParams);
      const forward = () => this.store.fetch(url, init);
      return this.fault?.(forward, init.signal!) ?? forward();
    };
    return new EventStream<Added>({ ...(await this.backend.link(sum)), fetch, ...BUILD, ...options });
  }

  /** Lets a gateway end each request that takes this long. Returns a list that gets the times at which it does. */
  limitRequests(limitMs: number, failure: () => Promise<Response>): number[] {
    const cuts: number[] = [];
    this.fault = (forward) =>
      new Promise((resolve, reject) => {
        const timer = setTimeout(() => {
          cuts.push(this.nowMs);
          resolve(failure());
        }, limitMs);
        void forward()
          .then(resolve, reject)
          .finally(() => clearTimeout(timer));
      });
    return cuts;
  }

  /** Notes the sum of the events after each batch, and the error that ends them. */
  async follow(page: EventStream<Added>, options: FollowOptions = {}): Promise<void> {
    let total = 0;
    try {
      for await (const { events } of page.follow(MINE, { ...options, signal: this.stop.signal })) {
        for (const { data } of events) total += data;
        this.seen.push(total);
      }
    } catch (error) {
      this.seen.push(error);
    }
  }

  /** Notes the states, and the error that ends them. */
  async watch(page: EventStream<Added>, options: WatchOptions = {}): Promise<void> {
    try {
      for await (const state of page.watch(sum, { ...options, signal: this.stop.signal })) this.seen.push(state);
    } catch (error) {
      this.seen.push(error);
    }
  }
}

export function simulated(name: string, story: (world: World) => Promise<void>): void {
  test(name, async (context) => {
    const world = new World(context);
    await world.backend.append(added(1));
    const outcome = story(world).finally(() => {
      world.stop.abort();
      // An iterator that ignores the signal would keep the simulation running.
      world.fault = refuse(403, "permission_denied");
    });
    await Promise.allSettled([outcome, world.run()]);
    await outcome;
  });
}
