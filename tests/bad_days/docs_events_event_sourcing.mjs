import assert from "node:assert/strict";
import { test } from "node:test";
import { Deliveries, retried } from "./faults.mjs";
import page from "./page.mjs";

const { store, bank, account, balance, open, send, handler } = page;
const balancesOf = (...ids) => Promise.all(ids.map((id) => account(id).state(balance)));

test("money moves once, also if a refunded transfer comes again after its account is opened", async () => {
  await retried(() => open("cleo", 500));
  await retried(() => open("dan", 0));
  assert.ok(await retried(() => send({ id: "t1", from: "cleo", to: "late", cents: 200 })));
  assert.ok(await retried(() => send({ id: "t2", from: "cleo", to: "dan", cents: 300 })));
  const deliveries = new Deliveries(store, handler);
  await deliveries.run();
  await open("late", 0);
  await deliveries.replay();
  assert.deepEqual(await balancesOf("cleo", "dan", "late"), [200, 300, 0]);
  const total = await bank.select(page.entries, (db) => db.prepare("SELECT sum(cents) AS cents FROM entries").get());
  assert.equal(total.cents, 1_500);
});

test("a transfer that the saga could not finish is refused", async () => {
  for (const flaw of [{ cents: -1 }, { cents: 0.5 }, { to: "x".repeat(600) }]) {
    await assert.rejects(send({ id: "t3", from: "ann", to: "bob", cents: 1, ...flaw }), TypeError);
  }
  assert.deepEqual(await balancesOf("ann", "bob"), [700, 300]);
});

test("an event of another type moves no money", async () => {
  const query = [{ types: ["sent", "received"] }];
  await bank.subscribe("credits", { url: page.url, query, changeQuery: true });
  await account("ann").append([{ type: "received", data: { id: "t4", from: "ann", to: "bob", cents: 1 } }]);
  await assert.rejects(store.deliver(handler), /answered 503/);
  assert.deepEqual(await balancesOf("bob"), [300]);
});
