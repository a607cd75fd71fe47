// Declared events: their checks, types, names and versions, in each place where events come in or go out.

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { capacity, defineEvents, EventStream } from "leat-events";
import type { DeclaredEvents, EventOf, LeatError, Model, NewEventOf } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import * as v from "valibot";
import { z } from "zod";
import { range, setUp } from "./support.js";

const VERSION = "client-event-version";
const SECRET = "ann@example.com";

const SCHEMAS = {
  Zod: z.object({ show: z.string(), seats: z.number(), at: z.string().transform((text) => new Date(text)) }),
  Valibot: v.object({
    show: v.string(),
    seats: v.number(),
    at: v.pipe(
      v.string(),
      v.transform((text) => new Date(text)),
    ),
  }),
};
const AT = "2026-03-31T00:00:00.000Z";

const renamed = defineEvents({ booked: { storedAs: ["reserved", "seat-reserved"] }, paid: {} });
const BOOKED = [{ types: ["booked" as const] }];

/** The sum of a type in version 2, whose first version has euros. */
function cents(upcast: (euros: number) => number) {
  const events = defineEvents({ paid: { schema: z.number(), version: 2, upcast: { 1: upcast } } });
  const sum: Model<number, EventOf<typeof events>> = {
    name: "sum",
    version: 1,
    query: [],
    initial: 0,
    apply: (total, { data }) => total + data,
  };
  return { events, sum };
}

for (const [library, schema] of Object.entries(SCHEMAS)) {
  const events = defineEvents({ booked: { schema, tags: ({ show }) => [`show:${show}`] }, closed: {} });
  const booking: NewEventOf<typeof events> = { type: "booked", data: { show: "jazz", seats: 2, at: AT } };

  test(`with ${library}, the input is stored, and reads, models and trials get the output`, async () => {
    const { options } = await setUp();
    const shop = new EventStream({ ...options, events });
    const years: Model<number[], EventOf<typeof events>> = {
      name: "years",
      version: 1,
      query: [{ tags: ["show:jazz"] }],
      initial: [],
      apply: (list, { type, data }) => (type === "booked" ? [...list, data.at.getUTCFullYear()] : list),
    };
    await shop.decide(years, () => [booking, { type: "closed" }]);
    assert.deepEqual(await shop.state(years), [2026]);
    assert.deepEqual((await new EventStream(options).read()).events[0]?.data, booking.data);
    const query = [{ types: ["booked" as const] }];
    const seen = [
      (await shop.read(query)).events[0],
      (await shop.last(query)).event,
      (await shop.catchUp(query).next()).value?.events[0],
      (await shop.follow(query).next()).value?.events[0],
    ];
    await shop.decide(query, (found) => {
      seen.push(...found);
      return [];
    });
    const output = { show: "jazz", seats: 2, at: new Date(AT) };
    assert.deepEqual(
      seen.map((event) => event?.data),
      Array(5).fill(output),
    );
  });

  test(`with ${library}, an event that does not fit is an error that names the field, and not its value`, async () => {
    const { options } = await setUp();
    const shop = new EventStream({ ...options, events });
    const wrong = { type: "booked" as const, data: { show: "jazz", seats: SECRET, at: AT } };
    const namesField = (error: Error & { issues: unknown[] }) => {
      assert.match(error.message, /"booked".* data\.seats/);
      assert.equal(error.issues.length, 1);
      return !inspect(error).includes(SECRET);
    };
    // @ts-expect-error The seats are a number.
    await assert.rejects(shop.append([booking, wrong]), namesField);
    // @ts-expect-error The seats are a number.
    const decided = shop.decide([], () => [wrong]);
    await assert.rejects(decided, TypeError);
    assert.deepEqual(await new EventStream(options).append([wrong]), { first: 0, last: 0 });
    await assert.rejects(shop.read(), namesField);
    await assert.rejects(shop.last(), { code: "bad_event", position: 0 });
    // @ts-expect-error No such type is declared.
    assert.deepEqual((await shop.read([{ types: ["boked"] }])).events, []);
  });
}

test("a schema checks what comes back from JSON, and must be synchronous", async () => {
  const store = new MemoryStore();
  const events = defineEvents({
    dated: { schema: z.date() },
    slow: { schema: z.string().refine(async () => true) },
    throwing: { schema: z.string().transform(BigInt) },
  });
  const shop = store.open({ events });
  await assert.rejects(shop.append([{ type: "dated", data: new Date() }]), /does not fit its schema/);
  await assert.rejects(shop.append([{ type: "slow", data: "a" }]), /asynchronous/);
  await assert.rejects(shop.append([{ type: "throwing", data: "a" }]), /makes its schema throw/);
  // @ts-expect-error A type with a schema has no bytes.
  await assert.rejects(shop.append([{ type: "throwing", data: "1", data_base64: "MQ==" }]), /data_base64/);
  assert.deepEqual((await shop.read()).events, []);
});

test("a default that differs each time is refused, because only the input is stored", async () => {
  const schema = z.object({ id: z.string().default(() => crypto.randomUUID()) });
  const shop = new MemoryStore().open({ events: defineEvents({ ordered: { schema, tags: ({ id }) => [id] } }) });
  await assert.rejects(shop.append([{ type: "ordered", data: {} }]), { name: "TypeError", message: /random value/ });
  assert.deepEqual(await shop.append([{ type: "ordered", data: { id: "o1" } }]), { first: 0, last: 0 });
});

test("a field that the schema strips is refused, and the error names it without its value", async () => {
  const user = z.object({ mail: z.string() });
  const form = { mail: "a", password: SECRET };
  const renaming = z.object({ users: z.array(user) }).transform(({ users }) => ({ members: users }));
  const cases: [schema: z.ZodType | v.GenericSchema, data: unknown, place: string][] = [
    [user, form, "data.password"],
    [v.object({ mail: v.string() }), form, "data.password"],
    [user, { mail: "a", constructor: { password: SECRET } }, "data.constructor"],
    [user, { mail: "a", [SECRET]: null }, "data[…]"],
    [user.transform(({ mail }) => mail), form, "data.password"],
    [user.extend({ password: z.unknown() }).transform(() => undefined), form, "data.password"],
    [z.union([user, user.extend({ password: z.string() })]), form, "data.password"],
    [z.record(z.string(), z.array(user)), { users: [{ mail: "a" }, form] }, "data.users[1].password"],
    [renaming, { users: [...Array(5_000).fill({ mail: "a" }), form] }, "data.users[5000].password"],
    [v.tuple([v.string()]), ["a", SECRET], "data[1]"],
  ];
  const { stream, options } = await setUp();
  for (const [schema, data, place] of cases) {
    const shop = new EventStream({ ...options, events: defineEvents({ registered: { schema } }) });
    const events = [{ type: "registered" as const, id: "r", data }];
    const namesField = (error: Error) =>
      error instanceof TypeError && error.message.includes(`field ${place}, which`) && !inspect(error).includes(SECRET);
    await assert.rejects(shop.append(events), namesField);
    await assert.rejects(shop.appendSkippingStored(events), namesField);
    await assert.rejects(
      shop.decide([], () => events),
      namesField,
    );
  }
  assert.deepEqual((await stream.read()).events, []);
});

test("a field passes if the output has it, or if the schema checks or uses it", async () => {
  class Money {
    readonly #cents: number;
    constructor(cents: number) {
      this.#cents = cents;
    }
    get cents(): number {
      return this.#cents;
    }
  }
  const renamed = (field: z.ZodType) => z.object({ old: field }).transform(({ old }) => ({ renamed: old }));
  const cases: [schema: z.ZodType | v.GenericSchema, data: unknown][] = [
    [z.object({ currency: z.string().default("EUR") }), { other: undefined }],
    [
      z.object({
        note: z
          .string()
          .nullable()
          .transform((note) => note ?? undefined),
      }),
      { note: null },
    ],
    [z.looseObject({}), { extra: { deep: [1] } }],
    [v.looseObject({}), { extra: null }],
    [renamed(z.unknown()), { old: { deep: [null, 0] } }],
    [renamed(z.string().default("EUR")), { old: "EUR" }],
    [renamed(z.coerce.boolean()), { old: "yes" }],
    [renamed(z.coerce.boolean().default(false)), { old: false }],
    [renamed(z.string().catch("none")), { old: "none" }],
    [z.object({ cents: z.number() }).transform(({ cents }) => new Money(cents)), { cents: 5 }],
    [z.record(z.string(), z.unknown()).transform((fields) => new Map(Object.entries(fields))), { a: 1, b: {} }],
    [z.array(z.string()).transform((names) => new Set(names)), ["a", "a"]],
  ];
  for (const [schema, data] of cases) {
    const shop = new MemoryStore().open({ events: defineEvents({ noted: { schema } }) });
    assert.deepEqual(await shop.append([{ type: "noted", data }]), { first: 0, last: 0 });
  }
});

test("a wrong declaration is refused with its cause", () => {
  const same = (data: unknown) => data;
  const wrong: [unknown, RegExp][] = [
    [z.string(), /is a schema/],
    [{ schema: undefined }, /Standard Schema/],
    [{ schema: v.objectAsync({}) }, /asynchronous/],
    [{ upcasts: {} }, /no option "upcasts"/],
    [{ tags: ["a"] }, /tags must be/],
    [{ version: 1.5 }, /version must be/],
    [{ version: 4, upcast: { 1: same, 3: same } }, /upcast needs/],
    [{ version: 2, upcast: { 2: same } }, /upcast needs the version that a function reads.*last key is 1/],
    [{ version: 2, upcast: { 1: async () => 1 } }, /upcast needs/],
    [{ upcast: { 0: same } }, /upcast needs/],
    [{ upcast: { 1: same } }, /upcast needs a version above 1/],
    [{ downcast: { 3: same } }, /downcast needs/],
    [{ storedAs: "b" }, /storedAs/],
    [{ storedAs: ["a", "other"] }, /"other" belongs to two types/],
  ];
  for (const [declaration, message] of wrong) {
    assert.throws(() => defineEvents({ a: declaration as object, other: {} }), { name: "TypeError", message });
  }
  assert.throws(() => new MemoryStore().open({ events: { a: {} } as never }), /result of defineEvents/);
});

test("reads, counted items, links and erasures get all stored names, within one item", async () => {
  const { options } = await setUp();
  const plain = new EventStream(options);
  const conditions: unknown[] = [];
  const watching = (url: string, init: RequestInit) => {
    if (String(init.body).includes("condition")) conditions.push(JSON.parse(String(init.body)).condition);
    return fetch(url, init);
  };
  const shop = new EventStream({ ...options, events: renamed, erased: "deliver", fetch: watching });
  await plain.append([{ type: "seat-reserved" }, { type: "paid" }]);
  const before = await shop.read(BOOKED);
  await shop.decide(capacity(BOOKED[0]!, 5), (free) => [{ type: "booked", data: free }]);
  assert.deepEqual(Reflect.get(conditions[0]!, "fail_if_events_match"), [
    { types: ["reserved", "seat-reserved"], tolerate: 3 },
  ]);
  const conflicting = shop.append([{ type: "paid" }], { failIfEventsMatch: BOOKED, after: before.cursor });
  await assert.rejects(conflicting, { code: "condition_failed" });
  const typesOf = async (client: { read(): Promise<{ events: { type: string }[] }> }) =>
    (await client.read()).events.map(({ type }) => type);
  assert.deepEqual(await typesOf(new EventStream(await shop.link(BOOKED))), ["seat-reserved", "reserved"]);
  const former = await plain.link([{ types: ["seat-reserved"] }]);
  await assert.rejects(new EventStream({ ...former, events: renamed }).read(), /needs all these names/);
  assert.deepEqual((await shop.erase(BOOKED, { dryRun: true })).types, { booked: 2 });
  assert.equal((await shop.erase(BOOKED, { confirmAll: true })).events, 2);
  assert.deepEqual(await typesOf(shop), ["booked", "paid", "booked"]);
});

test("declarations that have only tags give the compiler their names", async () => {
  const shop = new MemoryStore().open({ events: defineEvents({ paid: { tags: ({ by }) => [`by:${by}`] } }) });
  await shop.append([{ type: "paid", data: { by: "ann" } }]);
  assert.deepEqual((await shop.last([{ types: ["paid"] }])).event?.tags, ["by:ann"]);
});

test("the types follow the option erased, and an erased event needs no known version", async () => {
  const store = new MemoryStore();
  const { events } = cents((euros) => euros);
  await store.open().append([
    { type: "paid", tags: ["a"], metadata: { [VERSION]: "9" } },
    { type: "paid", data: 5 },
  ]);
  await store.open().erase([{ tags: ["a"] }]);
  const skipping = await store.open({ events, erased: "skip" }).read();
  assert.deepEqual(
    skipping.events.map(({ data }) => data.toFixed()),
    ["5"],
  );
  const delivering = await store.open({ events, erased: "deliver" }).read();
  // @ts-expect-error An erased event has no data.
  assert.throws(() => delivering.events.map(({ data }) => data.toFixed()), TypeError);
});

test("a reference of a feed gets its name in the code, and no data from an upcaster", async () => {
  const { stream, options } = await setUp();
  await stream.append([{ type: "added", data: 5 }]);
  const asReference = async (url: string, init: RequestInit) => {
    const text = await (await fetch(url, init)).text();
    return new Response(text.replace('"data":5', '"metadata":{"leat-type":"reference"}'));
  };
  const upcast = { 1: (euros = 0) => 100 * euros };
  const events = defineEvents({ paid: { schema: z.number(), version: 2, upcast, storedAs: ["added"] } });
  const { event } = await new EventStream({ ...options, events, fetch: asReference }).last();
  assert.deepEqual([event?.type, event?.data], ["paid", undefined]);
});

test("no event passes for a declared type under another name", async () => {
  const store = new MemoryStore();
  const shop = store.open({ events: renamed });
  // @ts-expect-error That is a stored name.
  await assert.rejects(shop.append([{ type: "reserved" }]), /name in the code, "booked"/);
  await store.open().append([{ type: "booked" }]);
  await assert.rejects(shop.read(), { code: "bad_event", message: /storedAs/ });
});

test("a model that is an instance of a class keeps its methods when its query gets stored names", async () => {
  class Count {
    name = "count";
    query = BOOKED;
    readonly #step = 1;
    get initial() {
      return 10 * this.#step;
    }
    apply(count: number) {
      return count + this.#step;
    }
  }
  const shop = new MemoryStore().open({ events: renamed });
  await shop.append([{ type: "booked" }]);
  assert.equal(await shop.state(new Count()), 11);
  // The sample has only the first events, so the text of `apply` must tell these apart.
  await shop.append(range(60).map(() => ({ type: "booked" })));
  const named = { name: "limited", version: 1, query: BOOKED, initial: 0 };
  assert.equal(await shop.state({ ...named, apply: (count) => Math.min(count + 1, 50) }), 50);
  assert.equal(await shop.state({ ...named, apply: (count) => Math.min(count + 1, 55) }), 55);
});

test("a declared event shows the id of its command, and only the tags of the user", async () => {
  const shop = new MemoryStore().open({ events: renamed });
  const ids: Model<unknown[], EventOf<typeof renamed>> = {
    name: "ids",
    version: 1,
    query: [],
    initial: [],
    apply: (list, { commandId = "none", tags, metadata = null }) => [...list, [commandId, tags, metadata]],
  };
  await shop.decide(ids, () => [{ type: "booked", tags: ["a"] }], { commandId: "c1" });
  const { event } = await shop.last();
  await shop.append([{ type: "paid", tags: event!.tags }]);
  assert.deepEqual(await shop.state(ids), [
    ["c1", ["a"], null],
    ["none", ["a"], null],
  ]);
});

test("a tag that older events lack is reported once, and does not make a repeat another command", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const store = new MemoryStore();
  const first = defineEvents({ paid: { schema: z.object({ by: z.string() }) } });
  const schema = z.object({ by: z.string(), currency: z.string().default("EUR") });
  const second = defineEvents({ paid: { schema, tags: ({ by }) => [`by:${by}`] } });
  const pay = (events: DeclaredEvents, data: object, tags = ["a"]) =>
    store.open({ events }).decide([], () => [{ type: "paid", tags, data }], { commandId: "c1" });
  await pay(first, { by: SECRET });
  assert.equal((await pay(second, { by: SECRET, currency: "EUR" }))?.isRepeat, true);
  await assert.rejects(pay(second, { by: SECRET, currency: "USD" }), { code: "id_in_use" });
  await assert.rejects(pay(second, { by: SECRET }, ["b"]), { code: "id_in_use" });
  await assert.rejects(pay(first, { by: SECRET }, []), { code: "id_in_use" });
  const shop = store.open({ events: second });
  await Promise.all([shop.read(), shop.read()]);
  assert.equal(mock.callCount(), 1);
  assert.match(mock.calls[0]?.arguments[0], /^[^@]*position 0 lacks a tag[^@]*$/);
});

test("the function tags neither changes what is read, nor stops the readers of an older event", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const store = new MemoryStore();
  const shop = store.open({ events: defineEvents({ booked: { tags: ({ seats }) => seats.sort() } }) });
  await shop.append([{ type: "booked", data: { seats: ["b", "a"] } }]);
  assert.deepEqual((await shop.last()).event?.data, { seats: ["b", "a"] });
  await store.open().append([{ type: "booked", data: {} }]);
  assert.deepEqual((await shop.last()).event?.data, {});
  assert.match(mock.calls[0]?.arguments[0], /position 1 lacks a tag/);
});

test("an id that an earlier release has used is not answered with the advice to choose another", async () => {
  const { options } = await setUp();
  await new EventStream(options).append([{ type: "paid", id: "p1", data: 1 }]);
  const shop = new EventStream({ ...options, events: cents((euros) => 100 * euros).events });
  const repeat = shop.append([{ type: "paid", id: "p1", data: 100 }]);
  await assert.rejects(repeat, { code: "id_in_use", position: 0, message: /stored already\. Keep the id/ });
});

test("a corrected upcaster or a value that it captures ends the saved state", async (context) => {
  context.mock.method(console, "warn", () => {});
  const store = new MemoryStore();
  const stateOf = ({ events, sum }: ReturnType<typeof cents>) => store.open({ events }).state(sum);
  // The sample is full before the first event of version 1, and the second is not in it.
  await store.open().append(range(40).map(() => ({ type: "paid", data: 0, metadata: { [VERSION]: "2" } })));
  await store.open().append([1, 50].map((data) => ({ type: "paid", data })));
  assert.equal(await stateOf(cents((euros) => Math.min(euros, 9))), 10);
  assert.equal(await stateOf(cents((euros) => Math.min(euros, 99))), 51);
  for (const factor of [1, 100]) assert.equal(await stateOf(cents((euros) => factor * euros)), 51 * factor);
});

test("an upcaster may change its argument, but must return JSON", async () => {
  const store = new MemoryStore();
  await store.open().append([{ type: "paid", data: { amount: 2 } }]);
  const open = (upcast: (data: { amount: number }) => unknown) =>
    store.open({ events: defineEvents({ paid: { version: 2, upcast: { 1: upcast } } }) });
  const seen: unknown[] = [];
  await open((data) => Object.assign(data, { amount: 100 * data.amount })).decide([], async ([event]) => {
    if (seen.push(event?.data) === 1) await store.open().append([{ type: "paid", data: { amount: 3 } }]);
    return [{ type: "paid", data: {} }];
  });
  assert.deepEqual(seen, Array(2).fill({ amount: 200 }));
  for (const upcast of [() => ({ amount: NaN }), () => Promise.resolve({}), () => assert.fail(SECRET), () => {}]) {
    await assert.rejects(open(upcast).read(), { code: "bad_event", message: /^[^@]*upcast\[1\][^@]*$/ });
  }
});

test("an upcaster or a schema does not take bytes for missing data", async () => {
  const store = new MemoryStore();
  await store.open().append([{ type: "scanned", data_base64: "/w==" }]);
  const read = (scanned: object) => store.open({ events: defineEvents({ scanned }) }).last();
  assert.equal((await read({})).event?.data_base64, "/w==");
  const upcast = { 1: (data: object) => ({ ...data, pages: 1 }) };
  for (const declaration of [{ version: 2, upcast }, { schema: z.number().default(0) }]) {
    await assert.rejects(read(declaration), { code: "bad_event", message: /bytes/ });
  }
});

test("JSON with the name that Rust reserves is data in reads and deliveries, and no new event may have it", async () => {
  const { options } = await setUp();
  const stream = new EventStream(options);
  const metadata = { "$serde_json::private::RawValue": "1" };
  const data = { a: metadata };
  await assert.rejects(stream.append([{ type: "noted", data }]), { code: "bad_json", message: /reserved field/ });
  const noted = { type: "noted", data_base64: btoa(JSON.stringify(data)) };
  const command = () => stream.decide([], () => [{ ...noted, metadata }], { commandId: "c" });
  const events = defineEvents({ noted: { schema: z.object({ a: z.record(z.string(), z.string()) }) } });
  const typed = new EventStream({ ...options, events });
  const seen: unknown[] = [
    (await command())?.events[0],
    (await command())?.events[0],
    (await stream.last()).event,
    (await typed.last()).event,
  ];
  const metadata_base64 = Object.entries(metadata).map((pair) => pair.map((part) => btoa(part)));
  const sent = { ...noted, position: 0, timestamp: 1, tags: [], metadata_base64 };
  const body = JSON.stringify({ subscription_id: "jobs", basin: options.basin, events: [sent] });
  seen.push(...(await typed.receiveSqs(body, { subscription: "jobs" })).events);
  assert.equal(seen.length, 5);
  for (const event of seen) {
    assert.partialDeepStrictEqual(event, { data, metadata });
    assert.doesNotMatch(JSON.stringify(event), /base64/);
  }
});

test("JSON with white space around it or a deep nesting is bytes, unless a schema expects JSON", async () => {
  const { options } = await setUp();
  const stream = new EventStream(options);
  const typed = new EventStream({ ...options, events: defineEvents({ noted: { schema: z.array(z.unknown()) } }) });
  for (const text of ["[1]\n", "[".repeat(101) + "]".repeat(101)]) {
    await stream.append([{ type: "noted", data_base64: btoa(text) }]);
    assert.equal((await stream.last()).event?.data_base64, btoa(text));
    const { event } = await typed.last();
    assert.deepEqual([event?.data, Object.hasOwn(event!, "data_base64")], [JSON.parse(text), false]);
  }
});

test("a reaction gets upcast events, also large ones, and an unknown version parks nothing", async (context) => {
  context.mock.method(console, "error", () => {});
  const store = new MemoryStore();
  const shop = store.open({ events: cents((euros) => 100 * euros).events });
  await shop.subscribe("hook", { url: "https://shop.example/", batchBytes: 4_096 });
  await shop.subscribe("queue", { queue: "jobs" });
  const seen: number[] = [];
  const react = ({ data }: { data: number }) => seen.push(data);
  const [hook, queue] = [shop.fetchHandler({ hook: react }), shop.sqsHandler({ queue: react })];
  await store
    .open()
    .append([1, 2].map((data) => ({ type: "paid", data, metadata: { scan: "x".repeat(3_000 * data) } })));
  await store.deliver(hook);
  await store.deliverSqs(queue);
  assert.deepEqual(seen.splice(0), [100, 200, 100, 200]);
  await store.open().append([{ type: "paid", data: 3, metadata: { [VERSION]: "3" } }]);
  await assert.rejects(store.deliver(hook), /503: .*"paid" at position 2 has the version 3/);
  await assert.rejects(store.deliverSqs(queue), (error: LeatError) => error.code === "unknown_version");
  assert.deepEqual([seen, store.parked("hook")], [[], []]);
});

test("a command for another entity is no repeat of an erased event", async () => {
  const events = defineEvents({ joined: { schema: z.string(), tags: (name) => [`member:${name}`] } });
  const club = new EventStream({ ...(await setUp()).options, events });
  const model = { name: "none", query: [{ tags: ["member:nobody"] }], initial: 0, apply: () => 0 };
  const join = (data: string) => club.decide(model, () => [{ type: "joined", data }], { commandId: "c" });
  await join("ann");
  await club.erase([{ tags: ["member:ann"] }]);
  assert.equal((await join("ann"))?.isRepeat, true);
  await assert.rejects(join("bob"), { code: "id_in_use" });
});
