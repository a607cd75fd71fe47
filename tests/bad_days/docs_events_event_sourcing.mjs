import assert from "node:assert/strict";
import { test } from "node:test";
import { deleteStream, Deliveries, feedOnServer, retried, typesOf } from "./faults.mjs";
import page from "./page.mjs";

const { store, bank, account, balance, open, send, handler } = page;
const balancesOf = (...ids) => Promise.all(ids.map((id) => account(id).state(balance)));

test("money moves once, also if a refunded transfer comes again after its account is opened", async () => {
  const { cursor } = await bank.last();
  await retried(() => open("cleo", 500));
  await retried(() => open("dan", 0));
  assert.ok(await retried(() => send({ id: "t1", from: "cleo", to: "late", cents: 200 })));
  assert.ok(await retried(() => send({ id: "t2", from: "cleo", to: "dan", cents: 300 })));
  store.advance(2 * page.DAY_MS);
  const deliveries = new Deliveries(store, handler);
  await deliveries.run();
  await open("late", 0);
  await deliveries.replay();
  assert.deepEqual(await balancesOf("cleo", "dan", "late"), [200, 300, 0]);
  assert.equal((await bank.read([{ types: ["cleared", "flagged"] }], { after: cursor })).events.length, 2);
  const total = await bank.select(page.entries, (db) => db.prepare("SELECT sum(cents) AS cents FROM entries").get());
  assert.equal(total.cents, 1_500);
});

test("a transfer that the saga could not finish is refused", async () => {
  for (const flaw of [{ cents: -1 }, { cents: 0.5 }, { to: "x".repeat(600) }]) {
    await assert.rejects(send({ id: "t3", from: "ann", to: "bob", cents: 1, ...flaw }), TypeError);
  }
  assert.deepEqual(await balancesOf("ann", "bob"), [1_000, 0]);
});

test("an event of another type moves no money", async () => {
  const query = [{ types: ["sent", "cleared"] }];
  await bank.subscribe("credits", { url: page.url, query, changeQuery: true });
  await account("ann").append([{ type: "cleared", data: { id: "t4", from: "ann", to: "bob", cents: 1 } }]);
  await assert.rejects(store.deliver(handler), /answered 503/);
  assert.deepEqual(await balancesOf("bob"), [0]);
});

async function moveToServer(context, basin) {
  page.bank = await feedOnServer(basin, { events: page.events });
  context.after(() => (page.bank = bank));
}

async function react(reaction, type) {
  const { events } = await page.bank.read([{ types: [type] }]);
  for (const event of [...events, ...events]) await retried(() => page.reactions[reaction](event, {}));
}

test("the timer of a deleted account reviews neither it nor a new account of its name", async (context) => {
  await moveToServer(context, "deletions");
  for (const name of ["deleted", "reused", "kept"]) {
    await open(name, 100);
    await send({ id: "t1", from: name, to: "bob", cents: 100 });
  }
  await deleteStream("deletions", "account-deleted");
  await deleteStream("deletions", "account-reused");
  await open("reused", 100);
  // The new timer has the position of the old one, and is due a day after it.
  const data = { id: "t2", from: "reused", to: "bob", cents: 1 };
  const timer = { type: "review-due", data, dueAt: Date.now() + 2 * page.DAY_MS };
  await account("reused").append([{ type: "sent", data }, timer]);

  await react("reviews", "review-due");
  assert.deepEqual(await typesOf(account("deleted")), []);
  assert.deepEqual(await typesOf(account("kept")), ["opened", "sent", "review-due", "flagged"]);
  const { events: reviews } = await account("reused").read([{ types: ["cleared", "flagged"] }]);
  const reviewed = reviews.map((review) => review.data.id);
  assert.deepEqual(reviewed, ["t2"]);
});

test("the search finds credits and refunds whose debit is only in the feed", async (context) => {
  await moveToServer(context, "restores");
  for (const name of ["ann", "bob", "cleo", "dan"]) await open(name, 100);
  await send({ id: "t1", from: "ann", to: "bob", cents: 1 });
  await send({ id: "t2", from: "ann", to: "nobody", cents: 1 });
  await send({ id: "t3", from: "ann", to: "dan", cents: 1 });
  await send({ id: "t1", from: "cleo", to: "bob", cents: 1 });
  await react("credits", "sent");
  // As after a restore, these accounts lack their newest events. So t3 has neither a debit nor a credit.
  for (const name of ["ann", "dan"]) {
    await deleteStream("restores", `account-${name}`);
    await open(name, 100);
  }
  await react("refunds", "rejected");
  assert.deepEqual((await page.creditsWithoutDebit()).toSorted(), ["ann:t1", "ann:t2"]);
});
