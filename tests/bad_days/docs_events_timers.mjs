import assert from "node:assert/strict";
import { test } from "node:test";
import { deleteStream, Deliveries, feedOnServer, retried, typesOf } from "./faults.mjs";
import page from "./page.mjs";

const { store, shop, handler, DAY_MS } = page;
const timer = (days, ...tags) => ({ type: "renewal-due", tags, dueAt: store.now().getTime() + days * DAY_MS });

async function pass(days) {
  const deliveries = new Deliveries(store, handler);
  store.advance(days * DAY_MS);
  await deliveries.run();
  await deliveries.replay();
}

test("a move that arrives after the termination does not revive the contract", async () => {
  await shop.append([{ type: "terminated", tags: ["contract:8"] }, timer(1, "contract:8")]);
  await pass(65);
  assert.deepEqual(await typesOf(shop, "contract:8"), ["terminated", "renewal-due"]);
});

test("each period is renewed once, and timers without a time or a contract are parked", async () => {
  const withoutTime = { type: "renewal-due", tags: ["contract:10"] };
  const { last } = await shop.append([timer(30, "contract:9"), withoutTime, timer(1)]);
  await pass(65);
  assert.equal((await shop.read([{ types: ["renewed"], tags: ["contract:9"] }])).events.length, 2);
  assert.deepEqual(store.parked("renewals"), [last - 1, last]);
});

test("in a feed, the timer of a deleted stream renews neither it nor a new contract of its name", async (context) => {
  const feed = (page.shop = await feedOnServer("contracts"));
  context.after(() => (page.shop = shop));
  const sign = (name, days) => {
    const renewal = { type: "renewal-due", tags: ["contract:1"], dueAt: Date.now() + days * DAY_MS };
    return feed.forStream(name).append([{ type: "signed" }, renewal]);
  };
  for (const name of ["deleted", "reused", "kept"]) await sign(name, 1);
  const { events: timers } = await feed.read([{ types: ["renewal-due"] }]);
  await deleteStream("contracts", "deleted");
  await deleteStream("contracts", "reused");
  await sign("reused", 30);

  for (const due of [...timers, ...timers]) await retried(() => page.renew(due, {}));
  assert.deepEqual(await typesOf(feed.forStream("deleted")), []);
  assert.deepEqual(await typesOf(feed.forStream("reused")), ["signed", "renewal-due"]);
  assert.deepEqual(await typesOf(feed.forStream("kept")), ["signed", "renewal-due", "renewed", "renewal-due"]);
});
