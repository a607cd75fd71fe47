import assert from "node:assert/strict";
import { test } from "node:test";
import { LeatError } from "leat-events";
import { retried, typesOf } from "./faults.mjs";
import page from "./page.mjs";

const { handler, readings } = page;
const reading = (meter, at, kwh = 1) => JSON.stringify({ meter, at: String(at), kwh });
const batchOf = (bodies) => ({ Records: bodies.map((body, index) => ({ messageId: String(index), body })) });
const BAD_BODIES = {
  corrected: reading("m1", "10:00", 30),
  truncated: '{"meter":',
  null: "null",
  incomplete: '{"kwh":1}',
  infinite: '{"meter":"m1","at":"11:00","kwh":1e999}',
  overlong: reading("m".repeat(600), "11:00"),
  garbled: reading("\ud800", "11:00"),
};

for (const [kind, bad] of Object.entries(BAD_BODIES)) {
  test(`a message that is ${kind} fails alone`, async () => {
    const batch = batchOf([reading(kind, 1), bad, reading(kind, 2), reading(kind, 1)]);
    assert.deepEqual(await retried(() => handler(batch)), { batchItemFailures: [{ itemIdentifier: "1" }] });
    assert.deepEqual(await typesOf(readings, `meter:${kind}`), ["read", "read"]);
  });
}

test("a batch that is too large for one append is stored", async () => {
  const batch = batchOf(Array.from({ length: 1_001 }, (_, at) => reading("busy", at)));
  assert.deepEqual(await handler(batch), { batchItemFailures: [] });
  assert.equal((await typesOf(readings, "meter:busy")).length, 1_001);
});

test("an outage fails the batch at once, and a batch without readings sends nothing", async (context) => {
  const outage = new LeatError("no_answer", "Leat is down.");
  const append = context.mock.method(readings, "appendSkippingStored", () => Promise.reject(outage));
  await assert.rejects(handler(batchOf([reading("m2", 1), reading("m2", 2)])), outage);
  assert.deepEqual(await handler(batchOf([])), { batchItemFailures: [] });
  assert.deepEqual(await handler(batchOf(["{"])), { batchItemFailures: [{ itemIdentifier: "0" }] });
  assert.equal(append.mock.callCount(), 1);
});
