// Intervals, outages and the expiry of links, in simulated time.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { EventStream } from "leat-events";
import type { Model, Options, WatchOptions } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { Simulation } from "./simulation.js";
import { added, lose, MINE, refuse } from "./support.js";
import type { Added, Fault } from "./support.js";

const MINUTE_MS = 60_000;
const BUILD = { codeVersion: "1" };
const sum: Model<number, Added> = {
  name: "sum",
  query: MINE,
  initial: 0,
  erased: "skip",
  apply: (total, { data }) => total + data,
};
const hang: Fault = (_, signal) =>
  new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
const OUTAGES: Record<string, Fault> = {
  "without a network": lose,
  "of half-open connections": hang,
  "of throttling": async () => Response.json({ Message: "Rate Exceeded." }, { status: 429 }),
  "of a failing store": refuse(503, "unavailable"),
  "behind a captive portal": async () => new Response("<html>"),
};

/** A backend, and a page whose network can fail. */
class World extends Simulation {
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

  /** Notes the states, and the error that ends them. */
  async watch(page: EventStream<Added>, options: WatchOptions): Promise<void> {
    try {
      for await (const state of page.watch(sum, { ...options, signal: this.stop.signal })) this.seen.push(state);
    } catch (error) {
      this.seen.push(error);
    }
  }
}

function simulated(name: string, story: (world: World) => Promise<void>): void {
  test(name, async (context) => {
    const world = new World(context);
    await world.backend.append(added(1));
    const outcome = story(world).finally(() => world.stop.abort());
    await Promise.allSettled([outcome, world.run()]);
    await outcome;
  });
}

for (const [name, fault] of Object.entries(OUTAGES)) {
  for (const intervalMs of [undefined, 5_000]) {
    simulated(`a watch with the interval ${intervalMs} reports and outlasts 30 minutes ${name}`, async (world) => {
      const { seen } = world;
      const listeners = { onOffline: () => seen.push("offline"), onOnline: () => seen.push("online") };
      void world.watch(await world.page(), { intervalMs, ...listeners });
      await world.sleep(100);
      world.fault = fault;
      await world.sleep(fault === hang ? 56_000 : 21_000);
      assert.deepEqual(seen, [1, "offline"]);
      await world.backend.append(added(2));
      await world.sleep(30 * MINUTE_MS);
      assert.ok(world.requests.length < 200, String(world.requests.length));
      world.fault = undefined;
      await world.sleep(30_000);
      assert.deepEqual([seen, world.warnings], [[1, "offline", "online", 3], []]);
    });
  }
}

simulated("a watch that begins offline warns once, and an abort ends its pause", async (world) => {
  world.fault = lose;
  const watching = world.watch(await world.page(), {});
  await world.sleep(5 * MINUTE_MS);
  world.stop.abort();
  await watching;
  assert.deepEqual([world.nowMs, world.seen, world.warnings.length], [5 * MINUTE_MS, [], 1]);
  assert.match(world.warnings[0]!, /"sum" is offline, and keeps trying.*memory.invalid/);
});

simulated("an erasure and an abort each end the wait of a watch at once", async (world) => {
  const watching = world.watch(await world.page(), {});
  await world.sleep(100);
  await world.backend.erase(MINE);
  await world.sleep(100);
  world.stop.abort();
  await watching;
  assert.deepEqual([world.nowMs, world.seen], [200, [1, 0]]);
});

simulated("a watch and a follower each send one request in an interval, which does not wait", async (world) => {
  const page = await world.page();
  void world.watch(page, { intervalMs: 5_000 });
  const batches = page.follow(MINE, { intervalMs: 5_000, signal: world.stop.signal });
  await batches.next();
  world.after(58_000, () => void world.backend.append(added(2)));
  assert.equal((await batches.next()).value?.events[0]?.data, 2);
  const last = batches.next();
  await world.sleep(100);
  world.stop.abort();
  assert.ok((await last).done);
  assert.deepEqual([world.nowMs, world.seen, world.requests.length], [60_100, [1, 3], 2 * 13]);
  assert.ok(world.requests.every((parameters) => !parameters.has("wait")));
});

simulated("a link that has expired offline is renewed, also if that fails at first", async (world) => {
  const failures = [lose, () => new Promise<never>(() => {})];
  const renewLink = () => failures.shift()?.() ?? world.backend.link(sum);
  void world.watch(await world.page({ renewLink }), { intervalMs: 5_000 });
  await world.sleep(100);
  world.fault = lose;
  world.store.advance(120 * MINUTE_MS);
  await world.backend.append(added(2));
  await world.sleep(MINUTE_MS);
  world.fault = undefined;
  await world.sleep(MINUTE_MS);
  assert.deepEqual(world.seen, [1, 3]);
});

simulated("a watch fails if its expired link cannot be renewed", async (world) => {
  const old = await world.backend.link(sum);
  const cases: [Options["renewLink"], RegExp][] = [
    [undefined, /has expired$/],
    [async () => old, /renewLink has just returned this link/],
    [async () => null, /has expired$/],
  ];
  world.store.advance(120 * MINUTE_MS);
  for (const [renewLink, message] of cases) {
    const page = await world.page({ ...old, renewLink });
    await assert.rejects(page.watch(sum).next(), { code: "authn", message });
  }
});

const BACKENDS = {
  "is down": lose,
  hangs: () => new Promise<never>(() => {}),
  "is throttled": async () => JSON.parse('{"Message":"Rate Exceeded."}'),
};
for (const [name, failing] of Object.entries(BACKENDS)) {
  simulated(`an erasure reaches a page whose backend ${name}`, async (world) => {
    void world.watch(await world.page({ renewLink: failing }), {});
    await world.sleep(100);
    await world.backend.erase(MINE);
    await world.sleep(6_600);
    assert.deepEqual(world.seen, [1, 0]);
    assert.match(world.warnings.join(), /reads all its events. renewLink has failed/);
  });

  simulated(`a page with an expired link is offline while its backend ${name}`, async (world) => {
    const page = await world.page({
      renewLink: () => (world.nowMs < 5 * MINUTE_MS ? failing() : world.backend.link(sum)),
    });
    world.store.advance(120 * MINUTE_MS);
    void world.watch(page, {});
    await world.sleep(16_000);
    assert.match(world.warnings.join(), /is offline.*renewLink has failed/);
    await world.sleep(6 * MINUTE_MS);
    assert.deepEqual(world.seen, [1]);
  });
}

simulated("an open page takes no state from the code of a later deployment", async (world) => {
  const capped: typeof sum = { ...sum, apply: (total, { data }) => total + Math.min(data, 100) };
  await world.backend.append(added(...Array(59).fill(1), 500));
  // That deployment has forgotten to change the version.
  void world.watch(await world.page({ renewLink: () => world.backend.link(capped) }), {});
  await world.sleep(100);
  await world.backend.dropStates();
  await world.sleep(100);
  assert.deepEqual(world.seen, [560]);
  assert.match(world.warnings.join(), /backend has other code/);
});

simulated("a cached page without a version takes no state, also from code with the same text", async (world) => {
  const capped = (cap: number): typeof sum => ({ ...sum, apply: (total, { data }) => total + Math.min(data, cap) });
  await world.backend.append(added(...Array(59).fill(1), 500));
  const link = await world.store.open<Added>().link(capped(100));
  const page = await world.page({ ...link, codeVersion: undefined });
  assert.equal(await page.state(capped(1_000)), 560);
  assert.match(world.warnings.join(), /Give both clients the same codeVersion/);
});

simulated("a brief failure does not take a whole interval", async (world) => {
  world.fault = lose;
  void world.watch(await world.page(), { intervalMs: MINUTE_MS, onOffline: () => (world.fault = undefined) });
  await world.sleep(1_000);
  assert.deepEqual(world.seen, [1]);
});

simulated("a page begins with the state from a backend in Python", async (world) => {
  const vector = JSON.parse(readFileSync("../scenarios/vectors/start-of-link.json", "utf8"));
  const link = await world.backend.link({ ...sum, query: vector.query });
  const { cursor, edition } = JSON.parse(link.start!).folded;
  const start = JSON.stringify({ ...vector, folded: { ...vector.folded, cursor, edition } });
  const fields = { link: link.link, start, expires_at: "", events_url: "" };
  const page = await world.page(fields);
  assert.deepEqual([await page.state({ ...sum, query: vector.query }), world.warnings], [42, []]);
});

simulated("calls that repeat their requests warn early, and once in each outage", async (world) => {
  const client = await world.page({ link: undefined });
  for (const outage of [1, 2]) {
    world.fault = lose;
    const calls = Promise.all([client.setUp(), client.read()]);
    await world.sleep(1_500);
    assert.equal(world.warnings.length, outage - 1);
    await world.sleep(2_000);
    assert.match(
      world.warnings[outage - 1]!,
      /repeated for up to 30 s. Leat at http:..memory.invalid has not answered/,
    );
    await world.sleep(10_000);
    world.fault = undefined;
    await calls;
    assert.equal(world.warnings.length, outage);
  }
});
