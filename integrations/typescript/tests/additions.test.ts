// Changes that raise no version: a further field, choice, type or tag, a default, and an erasure.

import assert from "node:assert/strict";
import { beforeEach, mock, test } from "node:test";
import { defineEvents, EventStream } from "leat-events";
import type { DeclaredEvents, Model, NewEvent, Options } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import * as v from "valibot";
import { z } from "zod";
import * as mini from "zod/mini";
import { z as z3 } from "zod/v3";
import { setUp } from "./support.js";

const warn = mock.method(console, "warn", () => {});
beforeEach(() => warn.mock.resetCalls());
const warnings = () => warn.mock.calls.map((call) => call.arguments[0]).join("\n");

const count: Model<number> = { name: "count", version: 1, query: [], initial: 0, apply: (total) => total + 1 };

function open(store: MemoryStore, declarations: Record<string, object>, options: Partial<Options> = {}): EventStream {
  const events: DeclaredEvents = defineEvents(declarations);
  return store.open({ ...options, events });
}

/** The name under which a client with this declaration looks for a state. Its type is in the second item. */
async function savedName(paid: object): Promise<string> {
  const store = new MemoryStore();
  const events: DeclaredEvents = defineEvents({ opened: {}, paid });
  let name = "";
  const fetch = (url: string, init: RequestInit) => {
    name ||= new URL(url).searchParams.get("state") ?? "";
    return store.fetch(url, init);
  };
  const client = new EventStream({ url: "http://memory.invalid", basin: "unit-tests", stream: "a", events, fetch });
  await client.setUp();
  await client.state({ ...count, query: [{ types: ["opened"] }, { types: ["paid"] }] });
  assert.match(name, /^count;/);
  return name;
}

test("an event has the same tags and command before and after its erasure", async () => {
  const { options } = await setUp();
  const events = defineEvents({ sent: { tags: () => ["device:1"], version: 2 } });
  const fleet = new EventStream({ ...options, events, erased: "deliver" });
  await fleet.decide([], () => [{ type: "sent" }], { commandId: "c1" });
  await fleet.decide([], () => [{ type: "sent", tags: ["command:reboot"] }], { commandId: "c2" });
  await fleet.append([{ type: "sent", tags: ["command:reboot"] }, { type: "sent" }]);
  const look = async () =>
    (await fleet.read()).events.map((event) => [
      event.tags,
      event.commandId,
      event.erased ? undefined : event.metadata,
    ]);
  const expected = [
    [["device:1"], "c1", undefined],
    [["device:1", "command:reboot"], "c2", undefined],
    [["device:1", "command:reboot"], undefined, undefined],
    [["device:1"], undefined, undefined],
  ];
  assert.deepEqual(await look(), expected);
  assert.equal((await fleet.erase([{ tags: ["device:1"] }])).events, 4);
  assert.deepEqual([await look(), warnings()], [expected, ""]);
});

test("a last tag of another writer that an erasure would hide is shown, with a warning", async () => {
  const store = new MemoryStore();
  await store.open().append([{ type: "sent", tags: ["a", "command:halt"] }]);
  assert.deepEqual((await open(store, { sent: {} }).last()).event?.tags, ["a", "command:halt"]);
  assert.match(warnings(), /Once the event is erased/);
});

test("the copied tags of an erased, undeclared event tie nothing to its command", async () => {
  const shop = new MemoryStore().open({ erased: "deliver" });
  await shop.append([{ type: "joined", tags: ["a", "command:gone"], metadata: { "client-tag": "command:gone" } }]);
  await shop.erase([{ tags: ["a"] }]);
  const { tags } = (await shop.last()).event!;
  await shop.append([{ type: "left", tags }]);
  await shop.decide([{ tags }], (found) => [{ type: "counted", tags: ["a", "command:gone"], data: found.length }]);
  const [, left, counted] = (await shop.read([{ tags }])).events;
  assert.deepEqual([left?.tags, counted?.tags, counted?.data], [["a"], ["a", "command:gone"], 2]);
});

/** Each has a nested optional field, a choice, and a default that differs in each process. */
const SCHEMAS: Record<string, (field: string, choice: string) => object> = {
  Zod: (field, choice) =>
    z.object({
      lines: z.array(z.object({ [field]: z.string().optional() }).transform((line) => line)),
      kind: z.enum(["a", choice]).describe(crypto.randomUUID()),
      at: z.coerce.date().max(new Date(Math.random() * 1e12)),
      id: z
        .number()
        .max(1 + Math.random())
        .default(Math.random),
    }),
  "Zod with preprocess": (field, choice) => z.preprocess((data) => data, z.object({ [field]: z.literal(choice) })),
  "a pipe of Zod": (field, choice) =>
    z
      .unknown()
      .pipe(z.object({ [field]: z.literal(choice) }))
      .transform(String),
  "a lazy union of Zod": (field, choice) =>
    z.lazy(() => z.discriminatedUnion("kind", [z.object({ kind: z.literal("a"), [field]: z.literal(choice) })])),
  "an endless schema of Valibot": function tree(field, choice): v.GenericSchema {
    return v.lazy(() => v.object({ [field]: v.literal(choice), parent: v.optional(tree(field, choice)) }));
  },
  "Zod Mini": (field, choice) =>
    mini.object({
      lines: mini.array(mini.object({ [field]: mini.optional(mini.string()) })),
      kind: mini.enum(["a", choice]),
      id: mini._default(mini.number(), Math.random),
    }),
  "Zod 3": (field, choice) =>
    z3.object({
      lines: z3.array(z3.object({ [field]: z3.string().optional() }).transform((line) => line)),
      kind: z3.enum(["a", choice]),
      id: z3.number().default(Math.random),
    }),
  Valibot: (field, choice) =>
    v.object({
      lines: v.array(v.pipe(v.object({ [field]: v.optional(v.string()) }), v.readonly())),
      kind: v.picklist(["a", choice]),
      id: v.optional(v.number(), Math.random()),
    }),
  "any library with Standard JSON Schema": (field, choice) => ({
    "~standard": {
      validate: (value: unknown) => ({ value }),
      jsonSchema: { input: () => ({ properties: { [field]: { const: choice } } }), output: assert.fail },
    },
  }),
};

for (const [library, schemaWith] of Object.entries(SCHEMAS)) {
  test(`with ${library}, releases share a state only if they have the same fields and choices`, async () => {
    const name = await savedName({ schema: schemaWith("title", "b") });
    const used = schemaWith("title", "b");
    Reflect.get(used, "~standard").validate({ lines: [{}], kind: "a" });
    assert.equal(await savedName({ schema: used }), name);
    assert.notEqual(await savedName({ schema: schemaWith("description", "b") }), name);
    assert.notEqual(await savedName({ schema: schemaWith("title", "c") }), name);
  });
}

test("a schema may contain itself, and the order of its fields does not count", async () => {
  const treeWith = (field: string) => {
    const schema = mini.object({
      [field]: mini.string(),
      get parent(): mini.ZodMiniType {
        return mini.optional(schema);
      },
    });
    return savedName({ schema });
  };
  assert.notEqual(await treeWith("a"), await treeWith("b"));
  const [a, b] = [z.string(), z.int()];
  assert.equal(await savedName({ schema: z.object({ a, b }) }), await savedName({ schema: z.object({ b, a }) }));
});

test("the version and the downcasters of a type count in any item of a query", async () => {
  const declarations = [{}, { version: 2 }, { downcast: { 2: () => 1 } }, { downcast: { 2: () => 2 } }];
  assert.equal(new Set(await Promise.all(declarations.map(savedName))).size, 4);
});

test("an erasure gets the stored names although only one of its items needs them", async () => {
  const shop = open(new MemoryStore(), { booked: { storedAs: ["reserved"] }, paid: {} });
  await shop.append([{ type: "booked" }, { type: "paid" }]);
  assert.equal((await shop.erase([{ types: ["paid"] }, { types: ["booked"] }], { confirmAll: true })).events, 2);
});

test("a debit is no repeat of a credit with the same data", async () => {
  const bank = open(new MemoryStore(), { credited: {}, debited: {} });
  const book = (type: string) => bank.decide([], () => [{ type, data: 5 }], { commandId: "c" });
  await book("credited");
  await assert.rejects(book("debited"), { code: "id_in_use" });
});

test("one missing tag among several is reported", async () => {
  const store = new MemoryStore();
  await store.open().append([{ type: "paid", tags: ["a"], metadata: { "client-event-version": "1" } }]);
  await open(store, { paid: { tags: () => ["a", "b"] } }).read();
  assert.match(warnings(), /lacks a tag/);
});

test("an undeclared type is an error, unless the client expects it", async () => {
  const store = new MemoryStore();
  await store.open().append([{ type: "refunded" }, { type: "closed" }]);
  await store.open().read();
  await open(store, { paid: {} }, { undeclared: "deliver" }).read();
  await open(store, { paid: {} }, { undeclared: "deliver" }).append([{ type: "reopened" }]);
  assert.equal(warnings(), "");
  const message = /"refunded" at position 0.*undeclared: "deliver"/;
  await assert.rejects(open(store, { paid: {} }).read(), { code: "unknown_version", message });
  assert.throws(() => open(store, { paid: {} }, { undeclared: "skip" as never }), /undeclared must be/);
  assert.throws(() => store.open({ undeclared: "error" }), /needs the option events/);
});

test("a client stops at an undeclared type, which then waits for the next release", async (context) => {
  context.mock.method(console, "error", () => {});
  const store = new MemoryStore();
  const former = open(store, { paid: {} });
  const next = open(store, { paid: {}, refunded: {} }, { undeclared: "error" });
  await assert.rejects(former.append([{ type: "refunded" }]), { name: "TypeError", message: /does not declare/ });
  await next.subscribe("bank", { url: "https://shop.example/", query: [{ types: ["refunded"] }] });
  // The refund comes too late for the sample, and a lenient client saves a state with it.
  await next.append([...Array(60).fill({ type: "paid" }), { type: "refunded", data: "x".repeat(9_000) }]);
  assert.equal(await open(store, { paid: {} }, { undeclared: "deliver" }).state(count), 61);
  for (const call of [() => former.read(), () => former.state(count), () => former.decide([], () => [])]) {
    await assert.rejects(call, { code: "unknown_version", position: 60 });
  }
  const seen: string[] = [];
  const bank = ({ type }: NewEvent) => seen.push(type);
  await assert.rejects(store.deliver(former.fetchHandler({ bank })), /503/);
  await store.deliver(next.fetchHandler({ bank }));
  assert.deepEqual([seen, store.parked("bank")], [["refunded"], []]);
});

const isPast = (text: string) => new Date(text) < new Date();
/** Node 24 has no `Temporal`. */
const Now = Reflect.get(globalThis, "Temporal")?.Now;
const VARYING = {
  "the time": z.object({ at: z.string().default(() => new Date().toISOString()) }),
  "the year": v.object({ at: v.optional(v.number(), () => new Date().getFullYear()) }),
  "seconds as a bigint": z.object({}).transform(() => BigInt(Math.floor(Date.now() / 1_000))),
  "the day from a call of Date": z.object({ at: z.string().default(() => Date().slice(0, 15)) }),
  "the day from Intl": z.object({ at: z.string().default(() => new Intl.DateTimeFormat("sv").format()) }),
  "the parts of the day": z.object({}).transform(() => new Intl.DateTimeFormat("sv").formatToParts()),
  ...(Now && {
    "the day from Temporal": z.object({}).transform(() => Now.plainDateISO()),
    "the hour from Temporal": z.object({}).transform(() => Now.plainTimeISO("Asia/Tokyo").hour),
    "the month from Temporal": z.object({}).transform(() => Now.plainDateTimeISO().month),
    "the year in a zone": z.object({}).transform(() => Now.zonedDateTimeISO("UTC").year),
    "the day of an instant": z.object({}).transform(() => String(Now.instant()).slice(0, 10)),
  }),
  "Date.now itself": z.object({ at: z.number().default(Date.now) }),
  "a Date in a Set": z.object({}).transform(() => new Set([new Date()])),
  "the day beside a check of the past": z.object({
    since: z.string().refine(isPast),
    at: z.string().catch(() => new Date().toDateString()),
  }),
};
const YESTERDAY = { type: "lent", data: { since: new Date(Date.now() - 86_400_000).toISOString() } };

for (const [what, schema] of Object.entries(VARYING)) {
  test(`a schema that adds ${what} always fails an append, and each read of a stored event`, async () => {
    const store = new MemoryStore();
    const clocks = () => [Date, Now?.instant, Intl.DateTimeFormat.prototype.formatToParts];
    const before = clocks();
    const tools = open(store, { lent: { schema } });
    for (let attempt = 0; attempt < 20; attempt++) await assert.rejects(tools.append([YESTERDAY]), /or the time/);
    await store.open().append([YESTERDAY, YESTERDAY]);
    for (const read of [() => tools.read(), () => tools.read(), () => tools.state(count)]) {
      await assert.rejects(read, { code: "bad_event", position: 0, message: /each read would get another/ });
    }
    assert.deepEqual(clocks(), before);
  });
}

test("a random default fails the read of an event that lacks a nested field, also after one that has it", async () => {
  const store = new MemoryStore();
  const schema = z.object({ tools: z.array(z.object({ id: z.number().default(Math.random) })) });
  await store.open().append([[{ id: 1 }], [{ id: 2 }, {}]].map((tools) => ({ type: "lent", data: { tools } })));
  await assert.rejects(open(store, { lent: { schema } }).read(), { code: "bad_event", position: 1 });
});

test("a schema may convert and check a given time, also while the clock stands still", async (context) => {
  context.mock.timers.enable({ apis: ["Date"], now: 1_900_000_000_000 });
  const at = z.number().transform((seconds) => new Date(1_000 * seconds));
  const schema = z.object({ at: at.refine((date) => date <= new Date()).default(() => new Date()) });
  const tools = open(new MemoryStore(), { lent: { schema } });
  await tools.append([{ type: "lent", data: { at: 1_900_000_000 } }]);
  assert.deepEqual([(await tools.last()).event?.data, warnings()], [{ at: new Date() }, ""]);
  await assert.rejects(tools.append([{ type: "lent", data: {} }]), /or the time/);
});

test("a schema may format a given time, and check it with Temporal", async () => {
  const isOver = (day: string) => !Now || day < String(Now.plainDateISO());
  const format = (day: string) => new Intl.DateTimeFormat("de", { timeZone: "UTC" }).format(new Date(day));
  const tools = open(new MemoryStore(), { lent: { schema: z.string().refine(isOver).transform(format) } });
  await tools.append([{ type: "lent", data: "2020-03-31" }]);
  assert.equal((await tools.read()).events[0]?.data, "31.3.2020");
});

test("a state that is too large to save gets one warning", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  const stream = new MemoryStore().open();
  await stream.append(Array.from({ length: 10 }, () => ({ type: "lent" })));
  const cases = [
    { name: "small", text: "x".repeat(100_000), version: 1 },
    { name: "unsaved", text: "x".repeat(110_000) },
    { name: "long", text: "x".repeat(110_000), version: 1 },
    { name: "wide", text: "€".repeat(40_000), version: 1 },
  ];
  for (const { text, ...identity } of [...cases, ...cases]) {
    const state = await stream.state({ ...identity, query: [], initial: "", apply: (all: string) => all + text });
    assert.equal(state.length, 10 * text.length);
  }
  const named = warn.mock.calls.map(({ arguments: [text] }) => /"(.*)" has a state that is too large/.exec(text)?.[1]);
  assert.deepEqual(named, ["long", "wide"]);
});
