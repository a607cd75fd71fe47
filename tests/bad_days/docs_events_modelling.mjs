import assert from "node:assert/strict";
import { test } from "node:test";
import { retried, typesOf } from "./faults.mjs";
import page from "./page.mjs";

test("a registration accepts its own retry, and no other customer", async () => {
  await retried(() => page.register(9, "bob@example.com"));
  await assert.rejects(page.register(10, "bob@example.com"), { code: "condition_failed" });
  assert.deepEqual(await typesOf(page.shop, "customer:9"), ["registered"]);
});
