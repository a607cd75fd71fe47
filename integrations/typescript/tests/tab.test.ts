// Many followers on one page, and hidden tabs, in simulated time. tests/conformance/examples/lists.mjs uses Chromium.

import assert from "node:assert/strict";
import { getEventListeners, setMaxListeners } from "node:events";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { EventStream } from "leat-events";
import type { Model, Options, WatchOptions } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { Simulation } from "./simulation.js";
import { lose, range } from "./support.js";

const MINUTE_MS = 60_000;
const ROUND_TRIP_MS = 50;
const ITEMS = range(20);

const countOf = (item: number): Model<number> => ({
  name: "count",
  query: [{ tags: [`item:${item}`] }],
  initial: 0,
  erased: "skip",
  apply: (count) => count + 1,
});

/** Stands for the browser's reports of finished requests. The client creates only one observer. */
let reportProtocol: (name: string, nextHopProtocol: string) => void;
class Observer {
  constructor(listener: (list: object) => void) {
    reportProtocol = (name, nextHopProtocol) => listener({ getEntries: () => [{ name, nextHopProtocol }] });
  }
  observe() {}
}

function replace(context: TestContext, holder: object, name: string, value: unknown): void {
  const original = Object.getOwnPropertyDescriptor(holder, name);
  Object.defineProperty(holder, name, { value, configurable: true });
  context.after(() =>
    original ? Object.defineProperty(holder, name, original) : Reflect.deleteProperty(holder, name),
  );
}

/** A page with one client and link for each item. The items are in three streams, and every fourth uses `follow`. */
class Page extends Simulation {
  readonly #store = new MemoryStore();
  readonly #stop = new AbortController();
  readonly #document = Object.assign(new EventTarget(), { visibilityState: "visible" });
  readonly #followers: Promise<void>[] = [];
  readonly #queued: (() => void)[] = [];
  readonly clients: EventStream[] = [];
  readonly counts: number[] = [];
  connections = 6;
  requests = 0;
  open = 0;
  outages = 0;
  isOffline = false;

  constructor(context: TestContext, runtime: "browser" | "node" = "browser") {
    super(context, 1);
    setMaxListeners(2 * ITEMS.length, this.#document, this.#stop.signal);
    replace(context, globalThis, "document", this.#document);
    replace(context, globalThis, "navigator", {});
    replace(context, globalThis, "PerformanceObserver", Observer);
    replace(context, process, "release", { name: runtime });
  }

  backend(item: number): EventStream {
    return this.#store.open({ stream: `stream-${item % 3}` });
  }

  async client(item: number, options: Partial<Options> = {}): Promise<EventStream> {
    await this.backend(item).append([{ type: "other" }]);
    return new EventStream({ ...(await this.backend(item).link(countOf(item).query)), fetch: this.#fetch, ...options });
  }

  async start(items: number[], pace: WatchOptions = {}, options: Partial<Options> = {}): Promise<void> {
    for (const item of items) this.#followers.push(this.#follow(await this.client(item, options), item, pace));
    await this.sleep(3_000);
  }

  async add(items: number[]): Promise<void> {
    for (const item of items) await this.backend(item).append([{ type: "counted", tags: [`item:${item}`] }]);
  }

  become(visibilityState: "visible" | "hidden"): void {
    this.#document.visibilityState = visibilityState;
    this.#document.dispatchEvent(new Event("visibilitychange"));
  }

  async requestsIn(durationMs: number): Promise<number> {
    const before = this.requests;
    await this.sleep(durationMs);
    return this.requests - before;
  }

  /** Runs a test, and checks that its followers end and leave nothing behind. */
  async play(story: () => Promise<void>): Promise<void> {
    const played = this.sleep(1).then(story);
    await Promise.allSettled([played.finally(() => this.#stop.abort()), this.run()]);
    await Promise.all([played, ...this.#followers]);
    assert.deepEqual([this.open, getEventListeners(this.#document, "visibilitychange")], [0, []]);
  }

  async #follow(client: EventStream, item: number, pace: WatchOptions): Promise<void> {
    const options = { signal: this.#stop.signal, ...pace };
    this.clients.push(client);
    if (item % 4 === 3) {
      for await (const { events } of client.follow(countOf(item).query, options)) {
        this.counts[item] = (this.counts[item] ?? 0) + events.length;
      }
    } else {
      const onOffline = () => this.outages++;
      for await (const count of client.watch(countOf(item), { ...options, onOffline })) this.counts[item] = count;
    }
  }

  readonly #fetch = async (url: string, init: RequestInit) => {
    this.requests++;
    if (++this.open > this.connections) await new Promise<void>((resolve) => this.#queued.push(resolve));
    try {
      await this.sleep(ROUND_TRIP_MS);
      return await (this.isOffline ? lose() : this.#store.fetch(url, init));
    } finally {
      this.open--;
      this.#queued.shift()?.();
    }
  };
}

test("twenty followers on six connections see each change within two seconds, and leave room for a read", (context) => {
  const page = new Page(context);
  return page.play(async () => {
    await page.start(ITEMS);
    for (const item of [...ITEMS].reverse()) {
      await page.add([item]);
      await page.sleep(2_000);
      assert.equal(page.counts[item], 1);
      const startMs = page.nowMs;
      await (await page.client(item)).read();
      assert.ok(page.nowMs - startMs <= 4 * ROUND_TRIP_MS);
    }
    const requests = await page.requestsIn(MINUTE_MS);
    context.diagnostic(`${requests} requests a minute`);
    assert.ok(requests <= 3 * 3 + 17 * 60);
    assert.equal(page.outages, 0);
  });
});

test("followers that poll take the slots of those that have ended", (context) => {
  const page = new Page(context);
  return page.play(async () => {
    const first = new AbortController();
    await page.start([0, 1, 2], { signal: first.signal });
    await page.start([3, 4, 5]);
    first.abort();
    await page.sleep(3_000);
    assert.equal(await page.requestsIn(MINUTE_MS), 3 * 3);
  });
});

test("refresh reaches the followers that have no slot, but not those of a hidden tab", (context) => {
  const page = new Page(context);
  return page.play(async () => {
    await page.start(range(6));
    for (const count of [1, 2]) {
      await page.add(range(6));
      for (const client of page.clients) client.refresh();
      await page.sleep(3 * ROUND_TRIP_MS);
      assert.deepEqual(page.counts, Array(6).fill(count));
    }
    page.become("hidden");
    for (const client of page.clients) client.refresh();
    assert.equal(await page.requestsIn(MINUTE_MS), 0);
  });
});

test("followers with an interval keep it", (context) => {
  const page = new Page(context);
  return page.play(async () => {
    await page.start(ITEMS, { intervalMs: 5_000 });
    assert.equal(await page.requestsIn(MINUTE_MS), 20 * 12);
  });
});

test("all followers wait at an origin with HTTP/2", (context) => {
  const page = new Page(context);
  page.connections = 100;
  return page.play(async () => {
    await page.start(ITEMS, {}, { url: "https://127.0.0.1" });
    reportProtocol("https://127.0.0.1/v1/streams", "h2");
    await page.sleep(3_000);
    assert.equal(await page.requestsIn(MINUTE_MS), 20 * 3);
  });
});

test("all followers wait in Node, also with a hidden document", (context) => {
  const page = new Page(context, "node");
  page.connections = Infinity;
  page.become("hidden");
  return page.play(async () => {
    await page.start(ITEMS);
    assert.equal(await page.requestsIn(MINUTE_MS), 20 * 3);
  });
});

for (const [name, pace] of Object.entries({ "that wait": {}, "with an interval": { intervalMs: 5_000 } })) {
  test(`followers ${name} send nothing from a hidden tab, and catch up when it is shown`, (context) => {
    const page = new Page(context);
    return page.play(async () => {
      await page.add(ITEMS);
      await page.start(ITEMS, pace);
      page.become("hidden");
      assert.deepEqual([await page.requestsIn(500), page.open], [0, 0]);
      await page.add(ITEMS);
      await page.backend(0).erase(countOf(0).query);
      assert.equal(await page.requestsIn(10 * MINUTE_MS), 0);
      page.become("visible");
      await page.sleep(900);
      assert.deepEqual([page.counts, page.outages], [ITEMS.map((item) => (item === 0 ? 0 : 2)), 0]);
    });
  });
}

test("a tab that is shown does not wait for the rest of a polling interval", (context) => {
  const page = new Page(context);
  return page.play(async () => {
    await page.start(range(4), { intervalMs: MINUTE_MS });
    page.become("hidden");
    await page.add(range(4));
    assert.equal(await page.requestsIn(20_000), 0);
    page.become("visible");
    assert.deepEqual([await page.requestsIn(900), page.counts], [4, [1, 1, 1, 1]]);
    assert.equal(await page.requestsIn(MINUTE_MS), 4);
  });
});

test("a tab that is shown does not wait for the rest of a backoff", (context) => {
  const page = new Page(context);
  return page.play(async () => {
    page.isOffline = true;
    await page.start([0], { intervalMs: MINUTE_MS });
    page.become("hidden");
    page.isOffline = false;
    await page.add([0]);
    assert.equal(await page.requestsIn(20_000), 0);
    page.become("visible");
    await page.sleep(900);
    assert.deepEqual(page.counts, [1]);
  });
});

test("a tab that opens hidden loads its first states, and its followers can end there", (context) => {
  const page = new Page(context);
  page.become("hidden");
  return page.play(async () => {
    await page.add(ITEMS);
    await page.start(ITEMS);
    await page.sleep(MINUTE_MS);
    assert.deepEqual([page.counts, page.requests], [ITEMS.map(() => 1), 20]);
  });
});

test("a hidden tab does not retry during an outage", (context) => {
  const page = new Page(context);
  context.mock.method(console, "warn", () => {});
  return page.play(async () => {
    await page.start([1, 2, 3]);
    page.isOffline = true;
    await page.add([1, 2, 3]);
    await page.start([0]);
    page.become("hidden");
    assert.equal(await page.requestsIn(10 * MINUTE_MS), 0);
    await page.add([0, 1, 2, 3]);
    page.isOffline = false;
    page.become("visible");
    await page.sleep(900);
    assert.deepEqual(page.counts, [1, 2, 2, 2]);
  });
});

test("a client can continue while its tab is hidden", (context) => {
  const page = new Page(context);
  return page.play(async () => {
    await assert.rejects(page.client(0, { whileHidden: "go" as never }), /whileHidden must be "pause" or "continue"/);
    await page.start(range(4), {}, { whileHidden: "continue" });
    page.become("hidden");
    await page.add(range(4));
    await page.sleep(2_000);
    assert.deepEqual(page.counts, [1, 1, 1, 1]);
  });
});
