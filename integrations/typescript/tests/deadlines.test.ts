// Delays, and the clock of the store in memory.

import assert from "node:assert/strict";
import { test } from "node:test";
import { MemoryStore } from "leat-events/memory";

const url = "https://receiver.example/";
const DAY_MS = 86_400_000;

function setUp() {
  const store = new MemoryStore();
  const shop = store.open();
  const subscribe = (name: string, type: string, delayMs?: number) =>
    shop.subscribe(name, { url, query: [{ types: [type] }], delayMs, changeQuery: true });
  return { store, shop, subscribe, append: (type: string) => shop.append([{ type }]) };
}

test("deadlines come in the order of their times, also those that reactions set", async () => {
  const { store, shop, subscribe, append } = setUp();
  await subscribe("cancel", "ordered", 6_000);
  await subscribe("again", "reminded", 2_000);
  await subscribe("remind", "ordered", 2_000);
  for (const pauseMs of [1_000, 10_000]) {
    await append("ordered");
    store.advance(pauseMs);
  }
  const seen: string[] = [];
  const handler = shop.fetchHandler({
    cancel: () => seen.push("cancel"),
    again: () => seen.push("again"),
    remind: () => append("reminded").then(() => seen.push("remind")),
  });
  await store.deliver(handler);
  assert.deepEqual(seen, ["remind", "remind", "again", "again", "cancel", "cancel"]);
});

test("a reaction that repeats itself runs once for each period, but not for those of an outage", async () => {
  const { store, shop, subscribe, append } = setUp();
  await subscribe("daily", "billed", DAY_MS);
  await append("billed");
  const handler = shop.fetchHandler({ daily: () => append("billed") });
  store.advance(3 * DAY_MS);
  await store.deliver(handler);
  store.advance(DAY_MS);
  await assert.rejects(store.deliver(() => new Response("", { status: 503 })));
  store.advance(5 * DAY_MS);
  await store.deliver(handler);
  const { events } = await shop.read([]);
  assert.deepEqual(
    events.map(({ timestamp }) => (timestamp - events[0]!.timestamp) / DAY_MS),
    [0, 1, 2, 3, 9],
  );
});

test("the time of the store separates the events so far from all later ones", async () => {
  const { store, shop, append } = setUp();
  const moments: Date[] = [];
  for (const pauseMs of [0, 0, 1, DAY_MS, 0]) {
    store.advance(pauseMs);
    moments.push(store.now());
    for (const type of "abc") await append(type);
  }
  for (const [index, asOf] of moments.entries()) assert.equal((await shop.read([], { asOf })).events.length, 3 * index);
});

test("a new query gets the events that are not yet due", async (context) => {
  context.mock.method(console, "warn", () => {});
  const { store, shop, subscribe, append } = setUp();
  await subscribe("cancel", "ordered", 1_000);
  await append("reserved");
  store.advance(1_000);
  await append("reserved");
  await subscribe("cancel", "reserved", 1_000);
  store.advance(1_000);
  const seen: number[] = [];
  await store.deliver(shop.fetchHandler({ cancel: ({ position }) => seen.push(position) }));
  assert.deepEqual(seen, [1]);
});

test("subscribe removes a delay or a query only if the call says so", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  const store = new MemoryStore();
  const shop = store.open();
  const query = [{ types: ["ordered"] }];
  const seen: string[] = [];
  const deliver = () => store.deliver(shop.fetchHandler({ cancel: ({ type }) => seen.push(type) }));
  await shop.subscribe("cancel", { url, query, delayMs: 900 });
  await shop.append([{ type: "ordered" }, { type: "paid" }]);
  const code = "other_subscription";
  await assert.rejects(shop.subscribe("cancel", { url, query }), { code, message: /delay of 900 ms.*delayMs: 0/ });
  await assert.rejects(shop.subscribe("cancel", { url, delayMs: 0, changeQuery: true }), {
    code,
    message: /query: \[\]/,
  });
  await deliver();
  assert.deepEqual(seen, []);
  await shop.subscribe("cancel", { url, query: [], delayMs: 0, changeQuery: true });
  await shop.subscribe("cancel", { url });
  await deliver();
  assert.deepEqual([seen, warn.mock.callCount()], [["ordered", "paid"], 0]);
});
