import assert from "node:assert/strict";
import { test } from "node:test";
import { Deliveries, typesOf } from "./faults.mjs";
import page from "./page.mjs";

const { store, reactions } = page;
const shop = store.open({ erased: "skip" });
page.shop = shop;
const handler = shop.fetchHandler(reactions);
const paid = (order) => ({ type: "paid", tags: [`order:${order}`], data: order });

test("each mail is sent once, and only a refused one is parked", async () => {
  const sent = [];
  page.sendMail = async ({ key }) => {
    if (key === "mailed:11") return 422;
    if (key === "mailed:14") return 413;
    sent.push(key);
    return 200;
  };
  const { first } = await shop.append([paid(10), paid(11), paid(14), paid(12)]);
  const deliveries = new Deliveries(store, handler);
  await deliveries.run();
  await deliveries.replay();
  assert.deepEqual(sent, ["mailed:10", "mailed:12"]);
  assert.deepEqual(store.parked("mails"), [first + 1, first + 2]);
});

test("no failure of the mail service counts against the event", async (context) => {
  await shop.append([paid(13)]);
  const refuse = () => Promise.reject(new TypeError("fetch failed"));
  const statuses = [401, 403, 408, 429, 500].map((status) => async () => status);
  const hang = async ({ signal }) => {
    timeout.abort();
    signal.throwIfAborted();
  };
  const timeout = new AbortController();
  const timeouts = context.mock.method(AbortSignal, "timeout", () => timeout.signal);
  for (const failure of [refuse, ...statuses, hang]) {
    page.sendMail = failure;
    await assert.rejects(store.deliver(handler), /answered 503/);
  }
  timeouts.mock.restore();
  page.sendMail = async () => 200;
  await store.deliver(handler);
  assert.deepEqual(await typesOf(shop, "order:13"), ["paid", "mailed"]);
});

test("each step of the saga keeps its first outcome", async () => {
  await shop.append([20, 21].map((order) => ({ type: "reserved", tags: [`order:${order}`], data: order })));
  page.charge = () => Promise.reject(new TypeError("fetch failed"));
  await assert.rejects(store.deliver(handler), /fetch failed/);
  page.charge = async ({ key }) => (key === "charge:20" ? "declined" : "charged");
  const deliveries = new Deliveries(store, handler);
  await deliveries.run();
  page.charge = () => assert.fail("A card is charged again.");
  await deliveries.replay();
  assert.deepEqual(await typesOf(shop, "order:20"), ["reserved", "declined", "released"]);
  assert.deepEqual(await typesOf(shop, "order:21"), ["reserved", "charged"]);
});

test("no reaction acknowledges a type that it does not know", async () => {
  for (const reaction of Object.values(reactions)) {
    await assert.rejects(async () => reaction({ type: "new", position: 0, tags: [] }, {}), { code: "unknown_version" });
  }
});
