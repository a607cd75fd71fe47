// What the typed forms do at run time. compiler.test.ts checks their types.

import assert from "node:assert/strict";
import { test } from "node:test";
import { defineEvents, EventStream, UnavailableError } from "leat-events";
import type { StandardSchema } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import * as z from "zod";
import { setUp } from "./support.js";

const events = defineEvents({ paid: { schema: z.int(), storedAs: ["charged"] }, noted: { schema: z.string() } });
const paid = (data: number, tag = "a") => ({ type: "paid" as const, tags: [tag], data });
const NOTED = { type: "noted", tags: ["a"], data: "text" } as const;
const dataOf = (batch: { events: { data: number }[] } | void) => batch?.events.map(({ data }) => data);

const inEuros = z.object({ euros: z.number() });
const version2 = {
  schema: z.object({ cents: z.int() }),
  version: 2,
  upcast: { 1: ({ euros }: { euros: number }) => ({ cents: 100 * euros }) },
};

test("each method of matching gets the query and its options", async () => {
  const shop = new EventStream({ ...(await setUp()).options, events });
  await shop.append([paid(1), NOTED, paid(2), paid(3), paid(4, "b"), NOTED]);
  const payments = shop.matching([{ types: ["paid"], tags: ["a"] }]);
  const first = await payments.read({ limit: 2 });
  assert.deepEqual(dataOf(first), [1, 2]);
  assert.deepEqual(dataOf(await payments.readBackwards({ limit: 2 })), [3, 2]);
  assert.equal((await payments.last({ before: 2 })).event?.data, 1);
  for (const batches of [payments.catchUp({ after: first.cursor }), payments.follow({ after: first.cursor })]) {
    assert.deepEqual(dataOf((await batches.next()).value), [3]);
    await batches.return();
  }
  const note = () => payments.decide((events) => [{ ...NOTED, data: `${dataOf({ events })}` }], { commandId: "c" });
  await note();
  assert.equal((await note())?.isRepeat, true);
  assert.equal((await shop.last()).event?.data, "1,2,3");
});

test("the typed forms refuse arguments that name no type", () => {
  const shop = new MemoryStore().open({ events });
  for (const query of [[], [{ types: [] }], [{ types: ["paid"] }, { tags: ["a"] }], ["paid"], undefined]) {
    assert.throws(() => shop.matching(query as never), /TypeError: matching needs/);
  }
  for (const types of [[], "paid", [{ types: ["paid"] }]]) {
    assert.throws(() => shop.reaction(types as never, () => {}), /TypeError: reaction needs/);
  }
  assert.throws(() => shop.reaction(["paid"], undefined as never), /TypeError: reaction needs/);
});

test("an event of another type waits for a reaction that takes it", async (context) => {
  context.mock.method(console, "error", () => {});
  const store = new MemoryStore();
  const shop = store.open({ events });
  await shop.subscribe("mails", { url: "https://shop.example/", parkAfter: 1 });
  await shop.append([paid(1), NOTED, paid(2)]);
  const seen: unknown[] = [];
  const deliver = (...types: ("paid" | "noted")[]) => {
    const mails = shop.reaction(types, ({ data }, { subscription }) => seen.push(`${subscription} ${data}`));
    return store.deliver(shop.fetchHandler({ mails }));
  };
  await assert.rejects(deliver("paid"), /503.*position 1 has the type "noted", but its reaction takes only \["paid"\]/);
  assert.deepEqual(seen, ["mails 1"]);
  const failing = shop.reaction(["noted"], () => Promise.reject(new UnavailableError("no mail service")));
  await assert.rejects(store.deliver(shop.fetchHandler({ mails: failing })), /no mail service/);
  await deliver("paid", "noted");
  assert.deepEqual(seen, ["mails 1", "mails text", "mails 2"]);
});

test("an upcaster gets the stored data, if that fits the schema of its version", async () => {
  const store = new MemoryStore();
  const doubling = inEuros.transform(({ euros }) => ({ euros: 2 * euros }));
  const bank = store.open({ events: defineEvents({ paid: { ...version2, versionSchemas: { 1: doubling } } }) });
  await store.open().append([{ type: "paid", data: { euros: 5 } }]);
  assert.deepEqual((await bank.last()).event?.data, { cents: 500 });
  // The upcaster would make 0 cents of it.
  await store.open().append([{ type: "paid", data: { euros: null } }]);
  await assert.rejects(bank.last(), { code: "bad_event", message: /in version 1 does not fit its schema in .*euros/ });
});

test("an error says whether the data that breaks the schema has come from an upcaster", async () => {
  const store = new MemoryStore();
  const bank = store.open({ events: defineEvents({ paid: version2 }) });
  await store.open().append([{ type: "paid", data: { euros: 0.125 } }]);
  await assert.rejects(bank.last(), { code: "bad_event", message: /cents.*, after the upcast from version 1 to 2\.$/ });
  await store.open().append([{ type: "paid", data: { cents: 12.5 }, metadata: { "client-event-version": "2" } }]);
  await assert.rejects(bank.last(), { code: "bad_event", message: /does not fit its schema in (?!.*upcast)/ });
});

test("a saved state is not used after a change of the schema of a former version", async () => {
  const store = new MemoryStore();
  // The last event is beyond the sample of the spot check.
  await store.open().append([...Array(100).fill(1), null].map((euros) => ({ type: "paid", data: { euros } })));
  const count = (former: StandardSchema) => {
    const upcast = { 1: () => ({ cents: 0 }) };
    const bank = store.open({ events: defineEvents({ paid: { ...version2, upcast, versionSchemas: { 1: former } } }) });
    return bank.state({ name: "count", query: [{ types: ["paid"] }], initial: 0, apply: (count) => count + 1 });
  };
  assert.equal(await count(z.object({ euros: z.number().nullable() })), 101);
  await assert.rejects(count(inEuros), { code: "bad_event", position: 100 });
});

test("wrong schemas of versions are refused", () => {
  const declare = (versionSchemas: unknown) => () =>
    defineEvents({ paid: { version: 3, upcast: { 1: String, 2: String }, versionSchemas: versionSchemas as never } });
  assert.throws(declare(inEuros), /a schema for each version/);
  assert.throws(declare({ 2: undefined }), /versionSchemas\[2\] must be a synchronous Standard Schema/);
  assert.throws(declare({ 3: inEuros }), /versionSchemas\[3\] needs an upcast or downcast/);
  assert.throws(declare({ 1: inEuros }), /versionSchemas\[1\] needs versionSchemas\[2\]/);
});
