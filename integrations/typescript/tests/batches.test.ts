// Appends that skip the events whose ids are stored.

import assert from "node:assert/strict";
import { test } from "node:test";
import { defineEvents, EventStream, UnknownOutcomeError } from "leat-events";
import { z } from "zod";
import { loseResponse, numbers, range, setUp, TAG } from "./support.js";

const reading = (data: number) => ({ type: "added" as const, tags: [TAG], id: `reading-${data}`, data });
const readings = (...all: number[]) => all.map(reading);

test("overlapping batches store each event once, and get the position of each", async () => {
  const { stream } = await setUp();
  await stream.append(readings(0, 1, 2));
  const mixed = await stream.appendSkippingStored(readings(7, 2, 8, 7, 1));
  assert.deepEqual(mixed, { first: 1, last: 4, positions: [3, 2, 4, 3, 1], skipped: [1, 3, 4] });
  const known = await stream.appendSkippingStored(readings(8, 0));
  assert.deepEqual(known, { first: 0, last: 4, positions: [4, 0], skipped: [0, 1] });
  assert.deepEqual([mixed.isRepeat, known.isRepeat], [false, true]);
  assert.deepEqual(numbers(await stream.read()), [0, 1, 2, 7, 8]);
});

test("racing batches store each event once", async () => {
  const { stream, open } = await setUp();
  await Promise.all(range(8).map((n) => open().appendSkippingStored(readings(n, n + 1, n + 2))));
  assert.deepEqual(numbers(await stream.read()).sort(), range(10));
});

test("an id with other content is named, and nothing is stored", async () => {
  const { stream } = await setUp();
  await stream.append(readings(0, 1));
  const stored = stream.appendSkippingStored([reading(2), { ...reading(1), data: 9 }]);
  await assert.rejects(stored, { code: "id_in_use", index: 1, position: 1 });
  const twice = stream.appendSkippingStored([reading(2), reading(0), { ...reading(0), tags: [] }]);
  await assert.rejects(twice, { code: "id_in_use", index: 2, position: undefined });
  const withoutId = stream.appendSkippingStored([{ ...reading(2), id: undefined as never }]);
  await assert.rejects(withoutId, { code: "invalid", message: /event 0 has none/ });
  const withCondition = stream.appendSkippingStored(readings(2), { failIfEventsMatch: [] } as never);
  await assert.rejects(withCondition, { name: "TypeError", message: /no option "failIfEventsMatch"/ });
  assert.deepEqual(numbers(await stream.read()), [0, 1]);
});

test("the oldest event with an id counts, and metadata does not", async () => {
  const { stream } = await setUp();
  await stream.append([reading(0), { ...reading(0), data: 9 }]);
  const { positions } = await stream.appendSkippingStored([{ ...reading(0), metadata: { trace: "t" } }]);
  assert.deepEqual(positions, [0]);
});

test("an erased event does not come back", async () => {
  const { stream, open } = await setUp();
  await stream.append(readings(0));
  await stream.erase([{ tags: [TAG] }]);
  assert.deepEqual((await stream.appendSkippingStored(readings(1, 0))).skipped, [1]);
  assert.deepEqual(numbers(await open({ erased: "skip" }).read()), [1]);
});

test("another due time refuses the batch while the timer waits, and causes a warning once it has fired", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const { stream } = await setUp();
  const timer = (id: number, year: number) => ({ ...reading(id), dueAt: new Date(Date.UTC(year)) });
  for (const year of [2000, 2000, 2101, 2102]) await stream.appendSkippingStored([reading(year), timer(0, year)]);
  assert.equal(warn.mock.callCount(), 2);
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /event 1 was skipped, but has another `due_at`/);
  const { last } = await stream.appendSkippingStored([timer(1, 2100)]);
  for (const id of [1, 2]) {
    await assert.rejects(stream.appendSkippingStored([timer(2, 2100), timer(id, 2101)]), {
      code: "id_in_use",
      index: 1,
    });
  }
  assert.equal((await stream.read()).cursor.position, last);
});

test("a retry skips what the lost attempt has stored", async () => {
  const { stream, faulty } = await setUp();
  assert.deepEqual((await faulty([loseResponse]).appendSkippingStored(readings(0, 1))).skipped, [0, 1]);
  const controller = new AbortController();
  const aborting = faulty([(forward) => loseResponse(forward, controller.signal).finally(() => controller.abort())]);
  const error = await aborting.appendSkippingStored(readings(2, 1), { signal: controller.signal }).catch((e) => e);
  assert.ok(error instanceof UnknownOutcomeError);
  assert.deepEqual(await error.repeat(), { first: 1, last: 2, positions: [2, 1], skipped: [0, 1] });
  assert.deepEqual(numbers(await stream.read()), [0, 1, 2]);
});

test("the response to an ordinary append does not count", async () => {
  const { faulty } = await setUp();
  const ordinary = faulty([async () => Response.json({ first: 7, last: 7 })]);
  assert.deepEqual((await ordinary.appendSkippingStored(readings(0))).positions, [0]);
});

test("a declared event is compared in its stored form", async () => {
  const { options } = await setUp();
  const open = (tag: string) => {
    const events = defineEvents({ added: { schema: z.number(), tags: () => [tag] } });
    return new EventStream({ ...options, events });
  };
  const batch = [{ type: "added" as const, id: "a", data: 1 }];
  await open("old").appendSkippingStored(batch);
  assert.deepEqual((await open("old").appendSkippingStored(batch)).skipped, [0]);
  await assert.rejects(open("new").appendSkippingStored(batch), { index: 0, message: /other declarations/ });
});
