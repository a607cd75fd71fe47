// Subscriptions, from `subscribe` to the reaction.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { BadEventError, defineEvents, EventStream } from "leat-events";
import type { LeatError, StoredEvent, WebhookHandler } from "leat-events";
import { added, memory, MINE, refuse, setUp, TAG, testOfLeat } from "./support.js";
import type { Added } from "./support.js";

const HOUR_MS = 3_600_000;

/**
 * A stream, and a server that has a handler only during `deliverUntil`. At other times it answers with 503,
 * because a former handler would acknowledge events for which the next one then waits forever.
 */
async function setUpReceiver(context: TestContext) {
  const parts = await setUp();
  const failures: string[] = [];
  context.mock.method(console, "error", (_: string, error: Error) => failures.push(error.message));
  let current: WebhookHandler | undefined;
  const server = createServer((request, response) =>
    current ? current(request, response) : response.writeHead(503).end(),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
  context.after(async () => {
    server.close().closeAllConnections();
    for (const name of ["a", "b", "c"]) await parts.stream.unsubscribe(name);
  });
  const deliverUntil = async (handler: WebhookHandler, isDone: () => boolean) => {
    current = handler;
    if (memory) await memory.deliver(handler).catch((error: Error) => assert.match(error.message, /has answered 500/));
    else while (!isDone()) await sleep(20, undefined, { signal: context.signal });
    current = undefined;
    assert.ok(isDone());
  };
  return { ...parts, url, failures, deliverUntil };
}

function collector() {
  const events: StoredEvent<Added>[] = [];
  return {
    events,
    react: (event: StoredEvent<Added>) => events.push(event),
    numbers: () => events.map(({ data }) => data),
  };
}

test("a reaction gets its matches as a read does, from the end, the start or a position", async (context) => {
  const { stream, url, deliverUntil } = await setUpReceiver(context);
  await stream.append(added(0, 1));
  const [a, b, c] = [collector(), collector(), collector()];
  await stream.subscribe("a", { url, query: MINE });
  await stream.subscribe("b", { url, from: "start", batchEvents: 2 });
  await stream.subscribe("c", { url, query: MINE, from: 1 });
  await stream.append([
    { type: "added", data: 2 },
    { type: "added", tags: [TAG], data: 3, metadata: { trace: "ü" } },
  ]);
  const handler = stream.webhookHandler({ a: a.react, b: b.react, c: c.react });
  await deliverUntil(handler, () => [a, b, c].every(({ numbers }) => numbers().includes(3)));
  assert.deepEqual([a.numbers(), c.numbers()], [[3], [1, 3]]);
  assert.deepEqual(b.events, (await stream.read()).events);
});

test("a subscription begins after a cursor, but not after one of another history", async (context) => {
  const { stream, url, deliverUntil } = await setUpReceiver(context);
  const empty = (await stream.read()).cursor;
  await stream.append(added(0));
  const { cursor } = await stream.read();
  await stream.append(added(1));
  const foreign = (await (await setUp()).stream.read()).cursor;
  await assert.rejects(stream.subscribe("a", { url, from: foreign }), { code: "other_history" });
  await assert.rejects(stream.subscribe("a", { url, from: { position: 0 } as never }), /from must be/);
  const [a, b] = [collector(), collector()];
  await stream.subscribe("a", { url, from: empty });
  await stream.subscribe("b", { url, from: cursor });
  const handler = stream.webhookHandler({ a: a.react, b: b.react });
  await deliverUntil(handler, () => [a, b].every(({ numbers }) => numbers().includes(1)));
  assert.deepEqual([a.numbers(), b.numbers()], [[0, 1], [1]]);
});

test("a delay holds events back, and subscribing again changes it and the URL, but not the position", async (context) => {
  const { stream, url, deliverUntil } = await setUpReceiver(context);
  const [a, b, c] = [collector(), collector(), collector()];
  await stream.subscribe("a", { url });
  await stream.subscribe("b", { url: `${url}former`, delayMs: HOUR_MS });
  await stream.subscribe("c", { url, delayMs: HOUR_MS });
  await stream.append(added(1));
  const handler = stream.webhookHandler({ a: a.react, b: b.react, c: c.react });
  memory?.advance(99);
  await deliverUntil(handler, () => a.events.length > 0);
  assert.deepEqual([b.events, c.events], [[], []]);
  await stream.subscribe("b", { url, delayMs: 100 });
  await stream.subscribe("c", { url, delayMs: 0 });
  memory?.advance(1);
  await deliverUntil(handler, () => b.events.length > 0 && c.events.length > 0);
  assert.deepEqual([b.numbers(), c.numbers()], [[1], [1]]);
});

test("subscribing again writes only what differs, also from several processes", async (context) => {
  const { open, url } = await setUpReceiver(context);
  const writes: string[] = [];
  const stream = open({
    fetch: (target, init) => {
      if (init.method === "PATCH") writes.push(String(init.body));
      return fetch(target, init);
    },
  });
  const options = { url, query: [{ tags: ["x", "y"] }, { types: ["added" as const] }], delayMs: 5_000, parkAfter: 3 };
  await Promise.all([stream.subscribe("a", options), stream.subscribe("a", options)]);
  await stream.subscribe("a", {
    url,
    query: [{ types: ["added"] }, { tags: ["y", "x"], types: [] }],
    delayMs: 5_000,
    from: "start",
  });
  assert.deepEqual(writes, []);
  await stream.subscribe("a", { ...options, url: `${url}new`, delayMs: 0 });
  assert.deepEqual(
    writes.map((body) => JSON.parse(body)),
    [{ url: `${url}new`, delay_ms: null }],
  );
});

test("subscribing again does not write a queue that Leat shows by its URL", async () => {
  const { faulty, options } = await setUp();
  const queue = "https://sqs.example/1/jobs";
  const shown = async () =>
    Response.json({ stream: options.stream, format: "events", when: "arrival", queue, position: 0 });
  const faults = [shown, refuse(403, "permission_denied")];
  await faulty(faults).subscribe("a", { queue: "jobs" });
  await assert.rejects(faulty([shown, ...faults]).subscribe("a", { queue: "obs" }), { code: "permission_denied" });
});

testOfLeat("subscribing warns about a paused subscription, and leaves it paused", async (context) => {
  const { stream, options, url } = await setUpReceiver(context);
  const { mock } = context.mock.method(console, "warn", () => {});
  await stream.subscribe("a", { url });
  await stream.subscribe("a", { url });
  const headers = { authorization: `Bearer ${options.accessToken}`, "content-type": "application/json" };
  await fetch(`${options.url}/v1/basins/${options.basin}/subscriptions/a`, {
    method: "PATCH",
    headers,
    body: '{"paused":true}',
  });
  await stream.subscribe("a", { url, delayMs: 5 });
  await stream.subscribe("a", { url, delayMs: 5 });
  assert.deepEqual(
    mock.calls.map((call) => /"a" is paused/.test(call.arguments[0])),
    [true, true],
  );
});

test("another query is refused with the position, from which a new subscription misses nothing", async (context) => {
  const { stream, open, url, deliverUntil } = await setUpReceiver(context);
  await stream.append(added(0));
  await stream.subscribe("a", { url, query: MINE });
  await stream.append(added(1));
  await assert.rejects(stream.subscribe("a", { url }), {
    code: "other_subscription",
    message: /this call has none. Pass the query in each call/,
  });
  await assert.rejects(stream.subscribe("a", { url, query: [] }), {
    code: "other_subscription",
    position: 1,
    message: /has the query .*from: 1/,
  });
  await assert.rejects(stream.subscribe("a", { queue: "jobs", query: MINE }), {
    code: "other_subscription",
    message: /a url instead/,
  });
  const other = open({ stream: "other" });
  await assert.rejects(other.subscribe("a", { url, query: MINE }), {
    code: "other_subscription",
    message: /follows the stream/,
  });
  await assert.rejects(other.unsubscribe("a"), { code: "other_subscription" });
  await stream.unsubscribe("a");
  await stream.unsubscribe("a");
  await stream.subscribe("a", { url, from: 1 });
  const a = collector();
  await deliverUntil(stream.webhookHandler({ a: a.react }), () => a.events.length > 0);
  assert.deepEqual(a.numbers(), [1]);
});

test("with changeQuery, a subscription gets another query, and keeps its parked events", async (context) => {
  const { stream, options, url, deliverUntil } = await setUpReceiver(context);
  await stream.subscribe("a", { url, query: [{ types: ["added"] }] });
  await stream.append(added(0, 1));
  const a = collector();
  const refuseFirst = (event: StoredEvent<Added>) =>
    event.data === 0 ? Promise.reject(new BadEventError("never")) : a.react(event);
  await deliverUntil(stream.webhookHandler({ a: refuseFirst }), () => a.events.length > 0);

  const events = defineEvents({ added: { storedAs: ["counted", "added"] } });
  const next = new EventStream({ ...options, events });
  const wanted = { url, query: [{ types: ["added" as const] }] };
  const refusal = { code: "other_subscription", message: /"counted".*stored names.*changeQuery: true.*parked/ };
  await assert.rejects(next.subscribe("a", wanted), refusal);
  await assert.rejects(next.subscribe("a", wanted), ({ message }: Error) => !/Leat \d/.test(message));
  await next.subscribe("a", { ...wanted, changeQuery: true });
  await next.subscribe("a", wanted);
  await next.append([{ type: "added", data: 2 }]);
  const seen = new Map<unknown, string>();
  await deliverUntil(next.webhookHandler({ a: ({ type, data }) => seen.set(data, type) }), () => seen.has(2));
  assert.deepEqual([seen.get(2), seen.has(0)], ["added", false]);
  const headers = { authorization: `Bearer ${options.accessToken}` };
  const shown = await fetch(`${options.url}/v1/basins/${options.basin}/subscriptions/a`, { headers });
  assert.equal(memory ? memory.parked("a").length : (await shown.json()).parked_events, 1);

  // The former release runs again.
  const dropped = /\["counted"\] are never sent/;
  await assert.rejects(stream.subscribe("a", wanted), { code: "other_subscription", message: dropped });
  const warn = context.mock.method(console, "warn", () => {});
  await stream.subscribe("a", { ...wanted, changeQuery: true });
  assert.match(String(warn.mock.calls[0]?.arguments[0]), dropped);
});

test("an event whose reaction fails comes again", async (context) => {
  const { stream, url, failures, deliverUntil } = await setUpReceiver(context);
  await stream.subscribe("a", { url });
  await stream.append(added(1));
  await deliverUntil(
    stream.webhookHandler({ a: () => Promise.reject(new Error("no mail")) }),
    () => failures.length > 0,
  );
  assert.equal(failures[0], "no mail");
  const a = collector();
  await deliverUntil(stream.webhookHandler({ a: a.react }), () => a.events.length > 0);
  assert.deepEqual(a.numbers(), [1]);
});

test("a bad event does not stop the others, and reactions get the history of reads", async (context) => {
  const { stream, url, deliverUntil } = await setUpReceiver(context);
  await stream.append(added(0, 1, 2));
  await stream.subscribe("a", { url, from: "start" });
  const seen: unknown[] = [];
  const handler = stream.webhookHandler({
    a({ data }, { history }) {
      seen.push([data, history]);
      if (data === 1) throw new BadEventError("never");
    },
  });
  await deliverUntil(handler, () => seen.length >= 3);
  const { history } = (await stream.read()).cursor;
  assert.deepEqual(
    seen,
    [0, 1, 2].map((data) => [data, history]),
  );
});

testOfLeat("a call that Leat has given up begins no reaction, and its repeat comes after it", async (context) => {
  const { stream, url, deliverUntil } = await setUpReceiver(context);
  await stream.append(added(0, 1));
  await stream.subscribe("a", { url, from: "start", timeoutMs: 1_000 });
  const written: number[] = [];
  let stalled: AbortSignal | undefined;
  const signals = new Set<AbortSignal>();
  const handler = stream.webhookHandler({
    async a({ data }, { signal }) {
      stalled ??= signal;
      if (signal === stalled && !signal.aborted) await once(signal, "abort");
      if (data === 1) signals.add(signal);
      written.push(data);
    },
  });
  await deliverUntil(handler, () => written.includes(1));
  assert.deepEqual([written.slice(0, 2), signals.has(stalled!)], [[0, 0], false]);
});

test("an event that is too large for a call is read from the stream", async (context) => {
  const { stream, open, url, deliverUntil } = await setUpReceiver(context);
  const large = (data: number) => ({
    type: "added" as const,
    tags: [TAG],
    data,
    metadata: { scan: "x".repeat(5_000) },
  });
  await stream.subscribe("a", { url, batchBytes: 4_096 });
  await stream.append([large(0), ...added(1), large(2)]);
  const reads: (string | null)[] = [];
  const watched = open({
    fetch: (target, init) => {
      if (target.includes("/events")) reads.push(new URL(target).searchParams.get("before"));
      return fetch(target, init);
    },
  });
  const a = collector();
  await deliverUntil(watched.webhookHandler({ a: a.react }), () => a.events.length >= 3);
  assert.deepEqual([a.events, reads], [(await stream.read()).events, ["1", "3"]]);
});

test("an erased event fails with the way out, and is skipped or delivered on request", async (context) => {
  const { stream, options, url, failures, deliverUntil } = await setUpReceiver(context);
  await stream.append([{ type: "added", tags: ["person:7"], data: 0 }, ...added(1)]);
  await stream.erase([{ tags: ["person:7"] }]);
  await stream.subscribe("a", { url, from: "start" });
  const a = collector();
  await deliverUntil(stream.webhookHandler({ a: a.react }), () => failures.length > 0);
  assert.match(failures[0]!, /position 0 was erased.*erased: "skip"/);
  await deliverUntil(stream.webhookHandler({ a: a.react }, { erased: "skip" }), () => a.events.length > 0);
  assert.deepEqual(a.numbers(), [1]);

  const delivering = new EventStream<Added, "deliver">({ ...options, erased: "deliver" });
  const seen: unknown[] = [];
  const handler = delivering.webhookHandler({
    a: () => {},
    b: (event) => seen.push(event.erased ? event.tags : event.data + 10),
  });
  await stream.subscribe("b", { url, from: "start" });
  await deliverUntil(handler, () => seen.length >= 2);
  assert.deepEqual(seen, [["person:7"], 11]);
});

testOfLeat("lost and trimmed events stop a receiver until it accepts that", async (context) => {
  const { stream, call, url, failures, deliverUntil } = await setUpReceiver(context);
  await stream.subscribe("a", { url, delayMs: HOUR_MS });
  await stream.append(added(0, 1));
  await call("POST", "/records", { records: [{ headers: [["leat-lost", "true"]] }] });
  await stream.append(added(3));
  await call("POST", "/records", { records: [{ headers: [["", "trim"]], body: "\0\0\0\0\0\0\0\x02" }] });
  while (await stream.read().catch(({ code }: LeatError) => code !== "events_gone")) await sleep(200);
  await stream.subscribe("a", { url, delayMs: 0 });
  const a = collector();
  const gaps = new Set<string>();
  const onExpired = (gap: object) => gaps.add(JSON.stringify(gap));
  const hasFailed = (cause: RegExp) => () => failures.some((message) => cause.test(message));
  await deliverUntil(stream.webhookHandler({ a: a.react }), hasFailed(/2 events up to position 1 .*onExpired/));
  await deliverUntil(
    stream.webhookHandler({ a: a.react }, { onExpired }),
    hasFailed(/position 2 was lost.*lost: "skip"/),
  );
  await deliverUntil(stream.webhookHandler({ a: a.react }, { onExpired, lost: "skip" }), () => a.events.length > 0);
  assert.deepEqual([a.numbers(), [...gaps]], [[3], ['{"subscription":"a","position":1,"count":2}']]);
});

test("wrong options are named", async (context) => {
  const { stream, faulty, url } = await setUpReceiver(context);
  const wrong: [object, RegExp][] = [
    [{}, /either a url or a queue/],
    [{ url, queue: "jobs" }, /either a url or a queue/],
    [{ url, delay_ms: 5 }, /no option "delay_ms"/],
    [{ url, delayMs: NaN }, /delayMs must be/],
    [{ url, changeQuery: "no" }, /changeQuery must be/],
    [{ url, from: "beginning" }, /from must be/],
    [{ url, query: { types: ["added"] } }, /query must be an array/],
  ];
  for (const [options, message] of wrong) {
    await assert.rejects(stream.subscribe("a", options as { url: string }), { name: "TypeError", message });
  }
  for (const name of ["", "..", "a/b"]) await assert.rejects(stream.unsubscribe(name), /name of a subscription/);
  const refused: object[] = [
    { from: 1 },
    { batchEvents: 0 },
    { url: "mailer" },
    { delayMs: 1e13 },
    { groupByTag: "a" },
    { headers: { Host: "a" } },
  ];
  for (const options of refused) {
    await assert.rejects(stream.subscribe("a", { url, ...options }), { code: "invalid", status: 422 });
  }
  const ofRecords = async () => Response.json({ stream: "a/ü ?", when: "arrival", url, position: 7 });
  await assert.rejects(faulty([ofRecords]).subscribe("a", { url }), {
    code: "other_subscription",
    message: /"records".*from: 7/,
  });
});

test("the client of the feed subscribes to its events and timers, and unsubscribes", async (context) => {
  context.mock.method(console, "warn", () => {});
  const { stream, options, url, deliverUntil } = await setUpReceiver(context);
  const all = stream.forStream("$all");
  await all.setUp();
  for (const batchEvents of [1, 2]) await all.subscribe("a", { url, query: MINE, batchEvents });
  await all.subscribe("b", { url, query: MINE, when: "due" });
  await assert.rejects(stream.unsubscribe("a"), { code: "other_subscription" });
  await stream.append([{ type: "added", tags: [TAG], data: 1, dueAt: new Date("2020-01-01") }]);
  const got = new Map<string, unknown>();
  const note = (name: string) => (event: StoredEvent) => got.set(name, [event.stream, event.streamPosition]);
  await deliverUntil(all.webhookHandler({ a: note("a"), b: note("b") }), () => got.size === 2);
  assert.deepEqual(Object.fromEntries(got), { a: [options.stream, 0], b: [options.stream, 0] });
  for (const name of ["a", "b"]) await all.unsubscribe(name);
});
