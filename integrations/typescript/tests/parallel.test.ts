// Reactions of random batches end in a random order, with random outcomes. Each start and each answer is checked.
//
// LEAT_TEST_SEEDS=100-200 runs other seeds.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";
import { BadEventError, UnavailableError } from "leat-events";
import type { ReactionContext } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { Simulation } from "./simulation.js";
import { added, gate, range, setUp, testOfLeat } from "./support.js";

const EVENTS = 60;
/** Half of the default limit, less the reserve for the network. */
const HALF_MS = 14_500;
const ERRORS = new Map([
  [422, BadEventError],
  [500, Error],
  [503, UnavailableError],
] as [number, new () => Error][]);

class World {
  readonly #simulation: Simulation;
  readonly #concurrency: number;
  readonly #failuresInHundred: number;
  /** The keys of each event. A key can occur twice in one event. */
  readonly #keys: string[][];
  readonly #newestOfKey = new Map<string, number>();
  readonly #violations: string[] = [];
  readonly #running = new Map<number, (status: number) => void>();
  /** The statuses of the reactions that have ended in this call. */
  readonly #ended = new Map<number, number>();
  /** The first position that no answer has acknowledged, and its attempt. */
  #next = { position: 0, attempt: 1 };
  #reactions = 0;

  constructor(simulation: Simulation, seed: number) {
    this.#simulation = simulation;
    this.#concurrency = [1, 2, 5, 16][seed % 4]!;
    this.#failuresInHundred = [0, 5, 20][seed % 3]!;
    const keys = 2 + this.#simulation.below(30);
    this.#keys = range(EVENTS).map(() => {
      const count = [0, 1, 1, 1, 2, 2, 3][this.#simulation.below(7)]!;
      return range(count).map(() => `key:${this.#simulation.below(keys)}`);
    });
  }

  async run(): Promise<void> {
    const store = new MemoryStore();
    const stream = store.open({ erased: "deliver" });
    await stream.subscribe("jobs", { url: "https://receiver.example/" });
    await stream.append(this.#keys.map((keys) => ({ type: "job", tags: ["all", ...keys] })));
    // An erased event keeps its keys.
    await stream.erase([{ tags: ["key:0"] }]);
    const handler = stream.fetchHandler(
      { jobs: ({ position }, context) => this.#react(position, context) },
      { concurrency: this.#concurrency, groupByTag: "key:" },
    );
    for (let round = 0; round < 10 * EVENTS && this.#next.position < EVENTS; round++) {
      await store
        .deliver((request) => this.#drive(() => handler(request)))
        .catch((error: Error) => {
          if (!error.message.includes("has answered")) throw error;
        });
    }
    assert.equal(this.#next.position, EVENTS);
    if (this.#failuresInHundred === 0) assert.equal(this.#reactions, EVENTS, "a healthy backlog has no repeats");
  }

  #react(position: number, { attempt }: ReactionContext): Promise<void> {
    const obstacle = this.#obstacleOf(position);
    if (obstacle) this.#violations.push(`${position} has begun ${obstacle}`);
    for (const key of this.#keysOf(position)) {
      if (position < (this.#newestOfKey.get(key) ?? 0)) this.#violations.push(`${position} follows its successor`);
      this.#newestOfKey.set(key, position);
    }
    const expected = position === this.#next.position ? this.#next.attempt : 1;
    if (attempt !== expected) this.#violations.push(`${position} has the attempt ${attempt}`);
    this.#reactions++;
    return new Promise((resolve, reject) => {
      this.#running.set(position, (status) => (status === 200 ? resolve() : reject(new (ERRORS.get(status)!)())));
    });
  }

  /** The events without a key share one. */
  #keysOf(position: number): string[] {
    const keys = this.#keys[position]!;
    return keys.length > 0 ? keys : ["none"];
  }

  #obstacleOf(position: number): string | undefined {
    const unfinished = range(position).slice(this.#firstUnfinished());
    const busyKeys = unfinished.flatMap((earlier) => this.#keysOf(earlier));
    const mustWait = this.#keysOf(position).some((key) => busyKeys.includes(key));
    if (mustWait) return "before all up to its predecessor were done";
    if ([...this.#ended.values()].some((status) => status !== 200)) return "after a failure";
    if (this.#running.size >= Math.min(this.#concurrency, this.#ended.size + 1)) return "beside too many";
    if (this.#simulation.nowMs >= HALF_MS) return "after half of the time";
    return undefined;
  }

  /** Ends one reaction after the other, until the handler answers. */
  async #drive(call: () => Promise<Response>): Promise<Response> {
    this.#simulation.nowMs = 0;
    this.#ended.clear();
    let hasAnswered = false;
    const answering = call().finally(() => (hasAnswered = true));
    while (!hasAnswered) {
      if (this.#running.size > 0) this.#endOne();
      await settle();
    }
    const response = await answering;
    assert.deepEqual([this.#violations, this.#running.size], [[], 0]);
    this.#checkAnswer(response);
    return response;
  }

  #endOne(): void {
    const waiting = this.#next.position + this.#ended.size + this.#running.size;
    if (waiting < EVENTS && !this.#obstacleOf(waiting)) this.#violations.push(`${waiting} waits without a reason`);
    const [position, end] = [...this.#running][this.#simulation.below(this.#running.size)]!;
    const status =
      this.#simulation.below(100) < this.#failuresInHundred ? [...ERRORS.keys()][this.#simulation.below(3)]! : 200;
    this.#simulation.nowMs += this.#simulation.below(800);
    this.#running.delete(position);
    this.#ended.set(position, status);
    end(status);
  }

  #checkAnswer({ status, headers }: Response): void {
    const position = this.#firstUnfinished();
    const expected = position === EVENTS ? [200, null] : [this.#ended.get(position) ?? 413, String(position)];
    assert.deepEqual([status, headers.get("leat-next")], expected);
    const attempt = position === this.#next.position ? this.#next.attempt : 1;
    this.#next = { position: status === 422 ? position + 1 : position, attempt: status >= 500 ? attempt + 1 : 1 };
  }

  #firstUnfinished(): number {
    let { position } = this.#next;
    while (this.#ended.get(position) === 200) position++;
    return position;
  }
}

const [firstSeed = 1, lastSeed = firstSeed] = (process.env.LEAT_TEST_SEEDS ?? "1-24").split("-").map(Number);
for (let seed = firstSeed; seed <= lastSeed; seed++) {
  test(`parallel reactions keep the order of each key, and lose no event, with the seed ${seed}`, async (context) => {
    context.mock.method(console, "error", () => {});
    await new World(new Simulation(context, seed), seed).run();
  });
}

test("expired events, which may have had any key, are reported while no reaction runs", async (context) => {
  // The store in memory lets nothing expire, so the test changes the body of its call.
  context.mock.method(crypto.subtle, "verify", async () => true);
  const store = new MemoryStore();
  const stream = store.open();
  await stream.subscribe("jobs", { url: "https://receiver.example/" });
  await stream.append(range(6).map((key) => ({ type: "job", tags: [`key:${key}`] })));
  const steps: number[] = [];
  const jobs = async ({ position }: { position: number }) => {
    steps.push(position);
    await settle();
    steps.push(position);
  };
  const handler = stream.fetchHandler({ jobs }, { concurrency: 9, groupByTag: "key:", onExpired: jobs });
  await store.deliver(async (request) => {
    const envelope = await request.json();
    envelope.events[3] = { position: 3, type: null, tags: [], expired: 1 };
    return handler(new Request(request, { body: JSON.stringify(envelope) }));
  });
  assert.deepEqual(steps, [0, 0, 1, 2, 1, 2, 3, 3, 4, 5, 4, 5]);
});

test("an outage that fails several reactions is logged once", async (context) => {
  const { mock } = context.mock.method(console, "error", () => {});
  const store = new MemoryStore();
  const stream = store.open();
  await stream.subscribe("jobs", { url: "https://receiver.example/" });
  await stream.append(range(9).map((key) => ({ type: "job", tags: [`key:${key}`] })));
  const jobs = async ({ position }: { position: number }) => {
    await settle();
    if (position > 3) throw new UnavailableError("429");
  };
  await assert.rejects(store.deliver(stream.fetchHandler({ jobs }, { concurrency: 9, groupByTag: "key:" })), /429/);
  assert.equal(mock.callCount(), 1);
});

test("a misspelt tag causes one warning", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const store = new MemoryStore();
  const stream = store.open();
  await stream.subscribe("jobs", { url: "https://receiver.example/", batchEvents: 10 });
  await stream.append(added(...range(20)));
  await store.deliver(stream.fetchHandler({ jobs() {} }, { concurrency: 2, groupByTag: "keys:" }));
  assert.equal(mock.callCount(), 1);
  assert.match(String(mock.calls[0]!.arguments[0]), /Check groupByTag/);
});

test("a handler for SQS warns once if an event has more keys than its one message group", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const store = new MemoryStore();
  const stream = store.open();
  await stream.subscribe("jobs", { queue: "jobs.fifo", groupByTag: "key:" });
  async function deliver(...tags: string[]): Promise<void> {
    await stream.append([{ type: "job", tags }]);
    await store.deliverSqs(stream.sqsHandler({ jobs() {} }));
  }
  await deliver("all", "key:a", "key:a");
  assert.equal(mock.callCount(), 0);
  await deliver("key:a", "key:b");
  await deliver("key:b", "key:c");
  assert.equal(mock.callCount(), 1);
  assert.match(String(mock.calls[0]!.arguments[0]), /position 1 .*"key:".*only for the first/);
});

testOfLeat("Leat continues with the event that has met a rate limit, and names its attempt", async (context) => {
  context.mock.method(console, "error", () => {});
  const { stream } = await setUp();
  const seen: string[] = [];
  const end = gate();
  const handler = stream.nodeHandler({
    jobs({ position }, { attempt }) {
      if (seen.push(`${position} in ${attempt}`) === 4) end.open();
      if (seen.length === 2) throw new UnavailableError("429");
    },
  });
  const server = createServer(handler).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  await stream.append(added(0, 1, 2));
  await stream.subscribe("jobs", { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}/`, from: "start" });
  await end.opened;
  await stream.unsubscribe("jobs");
  assert.deepEqual(seen, ["0 in 1", "1 in 1", "1 in 2", "2 in 1"]);
});
