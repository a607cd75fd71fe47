// The unit tests of the shop. They need no server.

import assert from "node:assert/strict";
import { test } from "node:test";
import { MemoryStore } from "leat-events/memory";
import { forget, order, pay, register, schedule } from "./commands.ts";
import { events } from "./events.ts";
import { ordersOf, programme } from "./lists.ts";
import { seatsOf } from "./models.ts";
import { followOrder, linkTo } from "./page.ts";
import { reactions, subscribe } from "./reactions.ts";
import { announce, listGuests } from "./reminders.ts";
import { bestCustomers, customers, revenue, revenueOfShows, search, spending } from "./views.ts";

const DAY_MS = 86_400_000;
const KEY = "a key for tests";
const PRICE = { cents: 2_500, currency: "EUR" };
const TICKET = { order: "o1", show: "jazz", customer: "c1" };

async function openShop(seats: number) {
  const store = new MemoryStore();
  const shop = store.open({ events, erased: "skip" });
  const mails: string[] = [];
  const handler = shop.fetchHandler(reactions(shop, ({ to }) => mails.push(to)));
  await subscribe(shop, { url: "https://shop.example/" });
  await schedule(shop, "jazz", seats, PRICE);
  await register(shop, "c1", "c1@example.com", KEY);
  return { store, shop, handler, mails };
}

test("scheduling a show can be retried, but cannot change it", async () => {
  const { shop } = await openShop(1);
  await order(shop, TICKET);
  await schedule(shop, "jazz", 1, PRICE);
  await assert.rejects(schedule(shop, "jazz", 2, PRICE), /scheduled already/);
  await assert.rejects(schedule(shop, "jazz", 1, { ...PRICE, cents: 1 }), /scheduled already/);
  assert.equal((await shop.state(seatsOf("jazz"))).free, 0);
});

test("an unpaid order is cancelled after 15 minutes", async () => {
  const { store, shop, handler } = await openShop(1);
  await order(shop, TICKET);
  store.advance(15 * 60_000);
  await store.deliver(handler);
  await assert.rejects(pay(shop, "o1"), /is cancelled/);
  assert.equal((await shop.state(seatsOf("jazz"))).free, 1);
});

test("an order that is paid in time gets one mail, and keeps its seat", async () => {
  const { store, shop, handler, mails } = await openShop(1);
  await order(shop, TICKET);
  store.advance(15 * 60_000 - 1);
  await store.deliver(handler);
  await Promise.all([pay(shop, "o1"), pay(shop, "o1")]);
  store.advance(1);
  await store.deliver(handler);
  assert.deepEqual(mails, ["c1@example.com"]);
  assert.equal((await shop.state(seatsOf("jazz"))).free, 0);
});

test("events that arrive twice are mailed once, and cancel an order once", async () => {
  const { store, shop } = await openShop(2);
  const keys: string[] = [];
  const handler = shop.fetchHandler(reactions(shop, ({ idempotencyKey }) => keys.push(idempotencyKey)));
  for (const id of ["o1", "o2"]) await order(shop, { ...TICKET, order: id });
  await pay(shop, "o1");
  store.advance(15 * 60_000);
  await store.deliver(async (request) => {
    await handler(request.clone());
    return handler(request);
  });
  const { events } = await shop.read([{ types: ["mailed", "cancelled"] }]);
  assert.deepEqual(
    events.map(({ type }) => type),
    ["mailed", "cancelled"],
  );
  assert.deepEqual(keys, ["mailed:o1"]);
});

test("a guest is reminded once, on the day before a show that was moved", async () => {
  const { store, shop, handler, mails } = await openShop(2);
  for (const id of ["o1", "o2"]) await order(shop, { ...TICKET, order: id });
  await pay(shop, "o1");
  for (const days of [3, 5]) {
    await announce(shop, "jazz", new Date(store.now().getTime() + days * DAY_MS), `request-${days}`);
  }
  store.advance(3.5 * DAY_MS);
  await store.deliver(handler);
  assert.equal(mails.length, 1);
  store.advance(DAY_MS);
  await store.deliver(async (request) => {
    await handler(request.clone());
    return handler(request);
  });
  assert.equal(mails.length, 2);
});

test("two deliveries of an announcement that overlap list each guest once", async () => {
  const { shop } = await openShop(1);
  const start = { show: "jazz", startsAt: "2040-05-02T20:00:00.000Z" };
  await order(shop, TICKET);
  await pay(shop, "o1");
  await announce(shop, "jazz", new Date(start.startsAt), "request-1");
  await Promise.all([listGuests(shop, start), listGuests(shop, start)]);
  assert.equal((await shop.read([{ types: ["reminder-due"] }])).events.length, 1);
});

test("a replay mails no ticket again", async () => {
  const { store, shop, handler, mails } = await openShop(1);
  await order(shop, TICKET);
  await pay(shop, "o1");
  await store.deliver(handler);
  await shop.unsubscribe("mails");
  await shop.subscribe("mails", { url: "https://shop.example/", query: [{ types: ["paid"] }], from: "start" });
  await store.deliver(handler);
  assert.deepEqual(mails, ["c1@example.com"]);
});

test("a refused address parks its own ticket, and an outage of the mail service none", async () => {
  const { store, shop } = await openShop(2);
  const mails: string[] = [];
  let isDown = true;
  const sendMail = ({ to }: { to: string }) => {
    if (isDown) throw new Error("421 try again later");
    if (to === "c1@example.com") throw new Error("550 no such mailbox");
    mails.push(to);
  };
  const handler = shop.fetchHandler(reactions(shop, sendMail));
  await register(shop, "c2", "c2@example.com", KEY);
  for (const customer of ["c1", "c2"]) {
    await order(shop, { order: customer, show: "jazz", customer });
    await pay(shop, customer);
  }
  await assert.rejects(store.deliver(handler), /503: the mail service has failed/);
  assert.deepEqual(store.parked("mails"), []);
  isDown = false;
  await store.deliver(handler);
  const { event } = await shop.last([{ types: ["paid"], tags: ["customer:c1"] }]);
  assert.deepEqual(store.parked("mails"), [event?.position]);
  assert.deepEqual(mails, ["c2@example.com"]);
});

test("50 buyers at once get exactly the 20 seats", async () => {
  const { shop } = await openShop(20);
  const buy = async (customer: string) => {
    await register(shop, customer, `${customer}@example.com`, KEY);
    await order(shop, { order: customer, show: "jazz", customer });
  };
  const outcomes = await Promise.allSettled(Array.from({ length: 50 }, (_, number) => buy(`buyer${number}`)));
  const refusals = outcomes.flatMap((outcome) => (outcome.status === "rejected" ? outcome.reason.message : []));
  assert.deepEqual(refusals, Array(30).fill("jazz is sold out"));
});

test("a customer gets two tickets, and a repeated order counts once", async () => {
  const { shop } = await openShop(9);
  for (const id of ["o1", "o1", "o2"]) await order(shop, { ...TICKET, order: id });
  await assert.rejects(order(shop, { ...TICKET, order: "o3" }), /2 tickets already/);
  const { events } = await ordersOf(shop, "c1");
  assert.equal(events.length, 2);
  assert.deepEqual((await ordersOf(shop, "c1", events[0].position)).events, [events[1]]);
});

test("a forgotten customer frees the address, gets no mail, and keeps the seat", async () => {
  const { store, shop, handler, mails } = await openShop(1);
  await assert.rejects(register(shop, "c2", " C1@example.com", KEY), /registered already/);
  await order(shop, TICKET);
  await pay(shop, "o1");
  await forget(shop, "c1");
  await store.deliver(handler);
  await register(shop, "c2", "c1@example.com", KEY);
  assert.deepEqual(mails, []);
  await assert.rejects(order(shop, { ...TICKET, order: "o2", customer: "c2" }), /sold out/);
});

test("a show in the first schema has a price in euros", async () => {
  const { store, shop } = await openShop(1);
  await store.open().append([{ type: "scheduled", tags: ["show:folk"], data: { show: "folk", seats: 1, cents: 900 } }]);
  const price = { cents: 900, currency: "EUR" };
  assert.deepEqual(await shop.state(seatsOf("folk")), { free: 1, price });
  assert.deepEqual((await shop.state(programme)).at(-1), { show: "folk", price });
});

test("the page of an order sees only that order", async () => {
  const { store, shop, handler } = await openShop(2);
  const link = { ...(await linkTo(shop, "o1")), fetch: store.fetch };
  for (const id of ["o1", "o2"]) await order(shop, { ...TICKET, order: id });
  await assert.rejects(followOrder(link, "o2", {}).next(), { code: "permission_denied" });
  const page = followOrder(link, "o1", {});
  assert.equal((await page.next()).value, "ordered");
  await pay(shop, "o1");
  assert.equal((await page.next()).value, "paid");
  await store.deliver(handler);
  assert.equal((await page.next()).value, "mailed");
  assert.ok((await page.next()).done);
});

test("the search finds customers until they are forgotten, and their sales stay", async () => {
  const { shop } = await openShop(9);
  await register(shop, "c2", "ann@example.org", KEY);
  for (const [id, customer] of [
    ["o1", "c1"],
    ["o2", "c2"],
    ["o3", "c2"],
  ]) {
    await order(shop, { order: id, show: "jazz", customer });
    await pay(shop, id);
  }
  const found = async (text: string) => (await search(shop, text)).map(({ customer }) => customer);
  assert.deepEqual([await found("exam"), await found("ann@ex"), await found('"; --')], [["c1", "c2"], ["c2"], []]);
  await forget(shop, "c2");
  assert.deepEqual(await found("exam"), ["c1"]);
  const best = await bestCustomers(shop, "EUR");
  assert.deepEqual(
    best.map(({ customer, cents }) => `${customer} ${cents}`),
    ["c2 5000", "c1 2500"],
  );
  const [jazz] = await revenueOfShows(shop);
  assert.deepEqual({ ...jazz }, { show: "jazz", tickets: 3, cents: 7_500, currency: "EUR" });
  for (const view of [customers, spending, revenue]) await shop.checkView(view);
});
