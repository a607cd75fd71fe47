// The tests that Jest runs, in its default configuration.

const { readFile } = require("node:fs/promises");
const { expect, jest: runner, test } = require("@jest/globals");
const { getLeatEventStore } = require("leat-emmett");
const { EventStream, LeatError } = require("leat-events");
const { MemoryStore } = require("leat-events/memory");
const postgres = require("leat-events/postgres");
const sqlite = require("leat-events/sqlite");
const { startLeat } = require("leat-events/testing");

const paid = { type: "paid", data: { seats: [1] } };
const payments = {
  name: "payments",
  version: 1,
  query: [{ types: ["paid"] }],
  schema: "CREATE TABLE payments (position INTEGER)",
  apply: (db, { position }) => db.prepare("INSERT INTO payments VALUES (?)").run(position),
};

runner.setTimeout(120_000);

test("both clients use a test server, and an error names the cause once it has stopped", async () => {
  const { url, stop } = await startLeat();
  const options = { url, basin: "test-shop", stream: "orders" };
  const shop = new EventStream(options);
  await shop.setUp();
  await shop.append([paid]);
  expect((await shop.read()).events[0].data).toStrictEqual(paid.data);
  const store = getLeatEventStore({ url, basin: "test-carts" });
  await store.setUp();
  await store.appendToStream("cart", [paid]);
  expect((await store.readStream("cart")).events[0].data).toStrictEqual(paid.data);
  await stop();
  const failure = await readFile("absent").catch((error) => Object.assign(error, { cause: "the cause" }));
  const offline = new EventStream({ ...options, timeoutMs: 100, fetch: () => Promise.reject(failure) });
  await expect(offline.read()).rejects.toThrow("the cause");
});

test("a decision gets the objects of the test's realm, also with fake timers", async () => {
  runner.useFakeTimers();
  const shop = new MemoryStore().open();
  await shop.append([paid]);
  const decision = runner.fn(() => []);
  await shop.decide(payments.query, decision);
  runner.useRealTimers();
  const [[event]] = decision.mock.lastCall;
  expect(event.data).toStrictEqual(paid.data);
  expect(event.data.seats).toBeInstanceOf(Array);
});

test("a reaction waits for the promises of Node", async () => {
  runner.spyOn(console, "error").mockImplementation(() => {});
  const store = new MemoryStore();
  const shop = store.open();
  await shop.subscribe("mails", { url: "https://shop.example/hook" });
  await shop.append([paid]);
  const handler = shop.fetchHandler({ mails: () => [readFile("absent")] });
  await expect(store.deliver(handler)).rejects.toThrow("500: ENOENT");
});

test("views and classes outlast a reset of the modules", async () => {
  runner.resetModules();
  const shop = new (require("leat-events/memory").MemoryStore)().open();
  await shop.append([paid]);
  const rows = await shop.select(sqlite.view(payments), (db) => db.prepare("SELECT * FROM payments").all());
  expect(rows).toStrictEqual([{ position: 0 }]);
  await shop.close();
  expect(() => postgres.view(payments)).toThrow("must be a Pool");
  expect(new (require("leat-events").LeatError)("gateway", "")).toBeInstanceOf(LeatError);
  expect(shop).toBeInstanceOf(EventStream);
});
