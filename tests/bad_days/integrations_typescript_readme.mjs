import assert from "node:assert/strict";
import { test } from "node:test";
import { MemoryStore } from "leat-events/memory";
import { retried } from "./faults.mjs";
import page from "./page.mjs";

test("a retried booking succeeds, and is paid once", async () => {
  page.cinema = new MemoryStore().open();
  await page.cinema.append([{ type: "deposited", tags: ["guest:g1"], data: { cents: 2_000 } }]);
  assert.ok(await retried(() => page.book("g1", "b1")));
  assert.equal(await page.cinema.state(page.wallet("g1")), 1_100);
});
