// What appends and commands return: their events, and their outcome after an erasure.

import assert from "node:assert/strict";
import { test } from "node:test";
import { capacity, defineEvents, EventStream, LeatError, UnknownOutcomeError } from "leat-events";
import type { AnyEvent, NewEvent } from "leat-events";
import { z } from "zod";
import { added, lose, loseResponse, MINE, refuse, setUp, TAG } from "./support.js";
import type { Fault } from "./support.js";

const STOCK = capacity({ types: ["added"] }, 99);
const ERASED = { code: "id_in_use", reason: "erased", position: 0 };
const pass: Fault = (forward) => forward();
const own = (data: number) => [{ ...added(data)[0]!, id: "own" }];

const withoutTimestamp: Fault = async (forward) => {
  const { first, last } = (await (await forward()).json()) as { first: number; last: number };
  return Response.json({ first, last });
};

test("a command returns its events as a read does, without a further request", async () => {
  const { options } = await setUp();
  const targets: string[] = [];
  const record = (url: string, init: RequestInit) => (targets.push(`${init.method} ${url}`), fetch(url, init));
  const stream = new EventStream({ ...options, fetch: record });
  const events: NewEvent[] = [
    { type: "added", tags: [TAG], data: { at: new Date(0) }, metadata: { trace: "t" } },
    { type: "timer", dueAt: 4_000_000_000_001, metadata: {} },
    { type: "bytes", data_base64: "/w==" },
    { type: "json", data_base64: btoa("[1]") },
  ];
  for (const commandId of [undefined, "c"]) {
    const onModel = await stream.decide(STOCK, () => events, { commandId });
    const onQuery = await stream.decide(MINE, () => events, { commandId: commandId && "d" });
    assert.match(targets.at(-1)!, /^POST .*\/events\?/);
    assert.deepEqual([...onModel!.events, ...onQuery!.events], (await stream.read()).events.slice(-8));
    assert.deepEqual(Object.keys(onModel!), ["first", "last"]);
  }
});

test("a retry returns the events of the first call, also once they are erased", async () => {
  const { stream, options } = await setUp();
  const command = { commandId: "c", commandName: "draw", input: 1 };
  const first = await stream.decide(STOCK, () => added(7, 8), command);
  for (const retry of [stream.decide(STOCK, () => added(9), command), stream.decide(MINE, () => added(9), command)]) {
    assert.deepEqual((await retry)!.events, first!.events);
  }
  await stream.erase(MINE);
  const late = await stream.decide(STOCK, () => added(9, 9), command);
  const reader = new EventStream<AnyEvent, "deliver">({ ...options, erased: "deliver" });
  assert.deepEqual(late!.events, (await reader.read()).events);
  assert.equal(late!.events[0]?.erased, true);
});

test("declared events are decoded, and one of a later release fails only the code that asks for it", async () => {
  const { options } = await setUp();
  const tags = () => [TAG];
  const old = new EventStream({ ...options, events: defineEvents({ added: { schema: z.number(), tags } }) });
  const schema = z.object({ n: z.number(), unit: z.string().default("kg") });
  const events = defineEvents({ added: { schema, tags, version: 2, upcast: { 1: (n) => ({ n }) } } });
  const later = new EventStream({ ...options, events });
  const command = { commandId: "c", commandName: "add", input: 1 };
  const decided = await later.decide(MINE, () => [{ type: "added", data: { n: 1 } }], command);
  assert.deepEqual(decided!.events, (await later.read()).events);
  assert.equal(decided!.events[0]?.data?.unit, "kg");
  assert.equal(decided!.events[0]?.commandId, "c");

  const retry = await old.decide(MINE, () => [{ type: "added", data: 1 }], command);
  assert.equal(retry!.isRepeat, true);
  assert.throws(() => retry!.events, { code: "unknown_version" });
});

test("a command reads its events after a lost response, and if the receipt has no timestamp", async () => {
  const { stream, faulty } = await setUp();
  for (const fault of [loseResponse, withoutTimestamp]) {
    const decided = await faulty([pass, fault]).decide(MINE, () => added(1, 2));
    assert.deepEqual(decided!.events, (await stream.read()).events.slice(-2));
  }
  const unread = await faulty([pass, withoutTimestamp, refuse(409, "other_history")]).decide(STOCK, () => added(3));
  assert.deepEqual(unread, { first: 4, last: 4 });
  const isClear = (error: Error) => !(error instanceof LeatError) && /has stored its events/.test(error.message);
  assert.throws(() => unread!.events, isClear);
});

test("the id of an event finds the events of the first call", async () => {
  const { stream, open } = await setUp();
  const first = await open({ metadata: { trace: "first" } }).decide(STOCK, () => own(1));
  assert.deepEqual((await stream.decide(STOCK, () => own(1)))!.events, first!.events);
});

test("data for the id of an erased event is refused, and no data is a repeat", async () => {
  const { stream, faulty, options } = await setUp();
  await stream.append(own(1));
  await stream.erase(MINE);
  await assert.rejects(stream.append(own(2)), ERASED);
  await assert.rejects(faulty([refuse(429, "rate_limited")]).append(own(2)), ERASED);
  // A command only searches for its id, so the erased event cannot be its own.
  await assert.rejects(
    faulty([pass, lose]).decide(STOCK, () => own(2)),
    ERASED,
  );
  const declared = new EventStream({ ...options, events: defineEvents({ added: { schema: z.number() } }) });
  await assert.rejects(declared.append(own(2)), { ...ERASED, message: /was erased/ });

  const plain = new EventStream(options);
  await assert.rejects(plain.append([{ type: "other", id: "own", data: 2 }]), { code: "id_in_use", reason: undefined });
  assert.equal((await plain.append([{ type: "added", tags: [TAG], id: "own" }])).isRepeat, true);
});

test("a call completes although its events are erased before its retry", async () => {
  const { stream, faulty } = await setUp();
  const eraseAndLose: Fault = (forward) => forward().then(() => stream.erase(MINE).then(lose));
  assert.deepEqual(await faulty([eraseAndLose]).append(added(1, 2)), { first: 0, last: 1 });
  const decided = await faulty([pass, eraseAndLose]).decide(STOCK, () => added(3));
  assert.deepEqual([decided!.first, decided!.isRepeat, decided!.events[0]?.erased], [2, false, true]);

  const unknown = await faulty([eraseAndLose, refuse(403, "permission_denied")])
    .append(added(4))
    .catch((error: unknown) => error);
  assert.ok(unknown instanceof UnknownOutcomeError);
  assert.deepEqual(await unknown.repeat(), { first: 3, last: 3 });
});

test("an erased event with the caller's own id leaves an outcome unknown", async () => {
  const { stream, faulty } = await setUp();
  const eraseAndLose: Fault = (forward) => forward().then(() => stream.erase(MINE).then(lose));
  const isUnknown = { name: "UnknownOutcomeError", message: /erased event at position 0 .* use a new id/ };
  await assert.rejects(
    faulty([pass, eraseAndLose]).decide(STOCK, () => own(1)),
    isUnknown,
  );
  const unknown = await faulty([refuse(502, "gateway")])
    .append(own(2))
    .catch((error: unknown) => error);
  assert.ok(unknown instanceof UnknownOutcomeError);
  assert.equal((unknown.cause as LeatError).reason, "erased");
  await assert.rejects(unknown.repeat(), isUnknown);
  assert.deepEqual((await faulty([refuse(502, "gateway")]).appendSkippingStored(own(2))).skipped, [0]);
});

test("a command is a repeat if a rival with its commandId is stored and erased during its decision", async () => {
  for (const subject of [STOCK, MINE]) {
    const { stream, open } = await setUp();
    let rival: Promise<unknown> | undefined;
    const decision = async () => {
      await (rival ??= stream.decide(STOCK, () => own(1), { commandId: "c" }).then(() => stream.erase(MINE)));
      return own(1);
    };
    const decided = await open().decide(subject as typeof STOCK, decision, { commandId: "c" });
    assert.deepEqual([decided!.isRepeat, decided!.events[0]?.erased], [true, true]);
  }
});

test("the refusal of a timer with jitter says how to keep its id", async () => {
  const { stream } = await setUp();
  const timer = (dueAt: number) => [{ ...own(1)[0]!, dueAt }];
  const advice = { code: "id_in_use", message: /keep the id, and compute the time of a timer from the event/ };
  for (const store of [
    (dueAt: number) => stream.append(timer(dueAt)),
    (dueAt: number) => stream.appendSkippingStored(timer(dueAt)),
    (dueAt: number) => stream.decide(STOCK, () => [{ ...added(1)[0]!, dueAt }], { commandId: "c" }),
  ]) {
    await store(Date.UTC(2100));
    await assert.rejects(store(Date.UTC(2100, 1)), advice);
  }
});
