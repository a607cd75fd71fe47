import assert from "node:assert/strict";
import { test } from "node:test";
import { retried, typesOf } from "./faults.mjs";
import page from "./page.mjs";

const { shop, register, order, pay } = page;

test("each command accepts its own retry", async () => {
  await retried(() => register(shop, "bob", "bob@example.com", "a key"));
  await retried(() => order(shop, { order: "second", show: "folk", customer: "bob" }));
  await retried(() => pay(shop, "second"));
  await assert.rejects(register(shop, "ann", "bob@example.com", "a key"), page.Refusal);
  assert.deepEqual(await typesOf(shop, "customer:bob"), ["registered", "ordered", "paid"]);
});

test("a second run stores nothing", async (context) => {
  context.mock.method(console, "log", () => {});
  const before = await typesOf(shop);
  await import("./page.mjs?again");
  assert.deepEqual(await typesOf(shop), before);
});
