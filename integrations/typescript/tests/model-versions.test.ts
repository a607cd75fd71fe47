// Which states leave their process. The scenarios for all clients count the requests.

import assert from "node:assert/strict";
import { test } from "node:test";
import { capacity, defineEvents } from "leat-events";
import type { Model } from "leat-events";
import { MemoryStore } from "leat-events/memory";

const PAID = { types: ["paid"] };
const count: Model<number> = { name: "count", query: [PAID], initial: 0, apply: (total) => total + 1 };
const paid = (length: number, data = 1) => Array.from({ length }, () => ({ type: "paid", data }));

/** The functions of all releases have the same text, and differ only at an event that the sample lacks. */
function feesUpTo(cap: number): Pick<Model<number>, "apply"> {
  return { apply: (total, { data }) => total + Math.min(Number(data), cap) };
}

async function storeWithLargePayment(): Promise<MemoryStore> {
  const store = new MemoryStore();
  await store.open().append([...paid(60), ...paid(1, 500)]);
  return store;
}

for (const [what, model] of Object.entries({ "a model": count, "a copy of a capacity": capacity(PAID, 0) })) {
  test(`a corrected helper reaches the state of ${what} without a version`, async () => {
    const store = await storeWithLargePayment();
    assert.equal(await store.open().state({ ...model, ...feesUpTo(100) }), 160);
    assert.equal(await store.open().state({ ...model, ...feesUpTo(1_000) }), 560);
  });
}

test("only a new version ends a saved state, also if the model's types have other stored names", async () => {
  const store = await storeWithLargePayment();
  const events = defineEvents({ paid: { storedAs: ["paid", "settled"] } });
  const stateOf = (version: number | string, cap: number) =>
    store.open({ events } as object).state({ ...count, version, ...feesUpTo(cap) });
  assert.deepEqual([await stateOf(1, 100), await stateOf("1", 1_000), await stateOf(2, 1_000)], [160, 160, 560]);
});

test("a version must be a number or a text", async () => {
  for (const version of ["", null, NaN, true, {}]) {
    const reading = new MemoryStore().open().state({ ...count, version: version as never });
    await assert.rejects(reading, { name: "TypeError", message: /version must be/ });
  }
});

test("each model without a version causes one warning as soon as it has folded 10,000 events", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const store = new MemoryStore();
  const stream = store.open();
  for (let batch = 0; batch < 10; batch++) await stream.append(paid(batch === 0 ? 999 : 1_000));
  assert.deepEqual([await stream.state(count), mock.callCount()], [9_999, 0]);
  await stream.append(paid(1));
  await stream.state({ ...count, version: 1 });
  await stream.state(capacity(PAID, 20_000));
  await stream.state(count, { asOf: 9_999 });
  await store.open({ codeVersion: "1" }).state(count);
  assert.equal(mock.callCount(), 0);
  for (const name of ["count", "count", "other"]) await stream.state({ ...count, name });
  const named = mock.calls.map(({ arguments: [text] }) => /"(\w+)" has folded 10,000 events.*version/.exec(text)?.[1]);
  assert.deepEqual(named, ["count", "other"]);
});
