// Views, folds and reads fetch ranges ahead, while pages end early, overtake each other or get lost, events are erased,
// and the stream is replaced.
//
// LEAT_TEST_SEEDS=100-200 runs other seeds.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as tick } from "node:timers/promises";
import { EventStream } from "leat-events";
import type { Model } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { view } from "leat-events/sqlite";
import { withShortPages } from "../pages.js";
import { Random } from "../simulation.js";
import { range } from "../support.js";

const EVENTS = 200;
const ADDRESS = { url: "http://memory.invalid", basin: "unit-tests", stream: "events" };
const query = [{ types: ["kept" as const] }];

/** The data is a number that no other event has, in any history. */
type Numbered = { type: "kept" | "other"; data: number };

const list: Model<number[], Numbered> = { name: "list", query, initial: [], apply: (all, { data }) => [...all, data] };
const rows = view<Numbered>({
  name: "numbers",
  version: 1,
  query,
  schema: "CREATE TABLE numbers (position INTEGER, number INTEGER)",
  apply: (db, { position, data }) => db.prepare("INSERT INTO numbers VALUES (?, ?)").run(position, data),
  erase: (db, { position }) => db.prepare("DELETE FROM numbers WHERE position = ?").run(position),
});

class World {
  readonly #random: Random;
  #store = new MemoryStore();
  #firstNumber = -EVENTS;
  /** The numbers that the query has matched at each moment. */
  readonly moments: number[][] = [];
  readonly client = new EventStream<Numbered>({
    ...ADDRESS,
    erased: "skip",
    fetch: (url, init) => this.#send(url, init),
  });
  /** The moment of each mark that the client has sent. */
  readonly checkpoints: number[] = [];
  readonly #momentsOfMarks = new Map<string, number>();
  erasuresLeft = 0;
  replacementsLeft = 0;
  rangeRequests = 0;

  constructor(seed: number) {
    this.#random = new Random(seed);
  }

  /** Begins another history. */
  async replace(): Promise<void> {
    this.#firstNumber += EVENTS;
    const events = range(EVENTS).map((position) => {
      const data = this.#firstNumber + position;
      return { type: this.#random.chance(position % 100 < 70 ? 0.9 : 0.1) ? "kept" : "other", tags: [`${data}`], data };
    });
    const store = new MemoryStore();
    await store.open().append(events);
    this.#store = store;
    this.moments.push(events.filter(({ type }) => type === "kept").map(({ data }) => data));
  }

  async #send(url: string, { method, body }: RequestInit): Promise<Response> {
    const random = this.#random;
    const parameters = new URL(url).searchParams;
    const since = parameters.get("since");
    if (since) this.checkpoints.push(this.#momentsOfMarks.get(since)!);
    await this.#delay();
    if (parameters.has("before")) {
      this.rangeRequests++;
      if (random.chance(0.01)) throw new TypeError("the request is lost");
      if (random.chance(0.1) && this.replacementsLeft-- > 0) await this.replace();
      if (random.chance(0.2) && this.erasuresLeft-- > 0) await this.#eraseAround(Number(parameters.get("before")));
    }
    const moment = this.moments.length;
    const response = await this.#store.fetch(...withShortPages(url, { method, body }, 3 + random.below(6)));
    const { mark } = method === "GET" ? await response.clone().json() : { mark: "" };
    if (!this.#momentsOfMarks.has(mark)) this.#momentsOfMarks.set(mark, moment);
    await this.#delay();
    return response;
  }

  async #delay(): Promise<void> {
    for (let ticks = this.#random.below(this.#random.chance(0.3) ? 40 : 4); ticks > 0; ticks--) await tick();
  }

  /** The pages around a position can be applied, waiting or under way. */
  async #eraseAround(position: number): Promise<void> {
    const victims = range(8).map(() => this.#firstNumber + position - 10 + this.#random.below(30));
    this.moments.push(this.moments.at(-1)!.filter((number) => !victims.includes(number)));
    await this.#store.open().erase(victims.map((number) => ({ tags: [`${number}`] })));
  }
}

const CHECKS: Record<string, (world: World) => Promise<void>> = {
  async "a view ends with exactly the events that are not erased"(world) {
    const sql = "SELECT number FROM numbers ORDER BY rowid";
    const select = () =>
      world.client.select(rows, (db) =>
        db
          .prepare(sql)
          .all()
          .map(({ number }) => number),
      );
    world.erasuresLeft = 8;
    await select();
    world.erasuresLeft = 0;
    world.replacementsLeft = 0;
    assert.deepEqual(await select(), world.moments.at(-1));
    const ascending = world.checkpoints.toSorted((one, other) => one - other);
    assert.deepEqual(world.checkpoints, ascending, "a page from before a reported erasure was applied");
  },
  async "a fold gives a state that has existed"(world) {
    world.erasuresLeft = 3;
    const state = String(await world.client.state(list));
    assert.ok(world.moments.map(String).includes(state), state);
  },
  async "a read gives all events of one history"(world) {
    await world.client.read(query).then(
      ({ events }) =>
        assert.deepEqual(
          events.map(({ data }) => data),
          world.moments[0],
        ),
      ({ code }) => assert.deepEqual([code, world.moments.length], ["other_history", 2]),
    );
  },
};

const [firstSeed = 1, lastSeed = firstSeed] = (process.env.LEAT_TEST_SEEDS ?? "1-8").split("-").map(Number);
for (let seed = firstSeed; seed <= lastSeed; seed++) {
  for (const [name, check] of Object.entries(CHECKS)) {
    test(`${name}, with the seed ${seed}`, async (context) => {
      const world = new World(seed);
      context.after(() => world.client.close());
      await world.replace();
      world.replacementsLeft = seed % 3 === 0 ? 1 : 0;
      await check(world);
      assert.ok(world.rangeRequests > 0, "no range was requested");
    });
  }
}
