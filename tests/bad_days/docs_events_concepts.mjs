import assert from "node:assert/strict";
import { test } from "node:test";
import { MemoryStore } from "leat-events/memory";
import { retried, typesOf } from "./faults.mjs";
import page from "./page.mjs";

test("a retried booking succeeds with one seat, also if that is the last", async () => {
  page.hall = new MemoryStore().open();
  for (const guest of ["g1", "g2"]) {
    assert.equal(await retried(() => page.book(guest)), true);
    assert.deepEqual(await typesOf(page.hall, `guest:${guest}`), ["booked"]);
  }
});
