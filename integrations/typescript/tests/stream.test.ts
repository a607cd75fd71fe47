// Reads, appends and commands, also with lost requests and responses.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { capacity, EventStream, LeatError, UnknownOutcomeError } from "leat-events";
import type { NewEvent } from "leat-events";
import {
  accessToken,
  added,
  lose,
  loseResponse,
  memory,
  MINE,
  numbers,
  range,
  refuse,
  setUp,
  TAG,
  testOfLeat,
  url,
} from "./support.js";
import type { Added, Fault } from "./support.js";

test("a read has the matches of all pages, and continues after a stored cursor", async () => {
  const { stream } = await setUp();
  await stream.append(added(...range(1_000)));
  assert.deepEqual(await stream.append([...added(1_000), { type: "added", data: -1 }]), { first: 1_000, last: 1_001 });
  const all = await stream.read(MINE);
  assert.deepEqual([numbers(all), all.cursor.position], [range(1_001), 1_001]);
  const caught = [];
  for await (const batch of stream.catchUp(MINE)) caught.push(...numbers(batch));
  assert.deepEqual(caught, range(1_001));
  await stream.append(added(7));
  assert.deepEqual(numbers(await stream.read([], { after: JSON.parse(JSON.stringify(all.cursor)) })), [7]);
});

test("a large page arrives in batches of 1,000, each with a cursor at which a read continues", async () => {
  const { stream, faulty } = await setUp();
  for (const size of [1_000, 1_000, 1_000, 500]) await stream.append(added(...range(size)));
  await stream.append([{ type: "added", data: -1 }]);
  const unusedFaults: Fault[] = range(4).map(() => (forward) => forward());
  const batches = [];
  for await (const { events, cursor } of faulty(unusedFaults).catchUp(MINE)) {
    batches.push([events[0]?.position, events.length, cursor.position]);
  }
  const expected = [
    [0, 1_000, 999],
    [1_000, 1_000, 1_999],
    [2_000, 1_000, 2_999],
    [3_000, 500, 3_500],
  ];
  assert.deepEqual(batches, expected);
  assert.equal(unusedFaults.length, 2);

  const stop = new AbortController();
  let count = 0;
  for await (const { events } of stream.follow(MINE, { signal: stop.signal })) {
    count += events.length;
    if (count === 2_000) stop.abort();
  }
  assert.equal(count, 2_000);
});

test("a condition fails only for a match after its cursor, and an own id makes a later call a repeat", async () => {
  const { stream } = await setUp();
  await stream.append(added(1), { failIfEventsMatch: MINE });
  const condition = { failIfEventsMatch: MINE, after: (await stream.read(MINE)).cursor };
  for (let n = 0; n < 2; n++) {
    const result = await stream.append([
      { type: "added", data: 2, id: "own" },
      { type: "added", data: 3 },
    ]);
    assert.deepEqual(result, { first: 1, last: 2 });
    assert.equal(result.isRepeat, n > 0);
  }
  await stream.append(added(4), condition);
  await assert.rejects(stream.append(added(5), condition), { code: "condition_failed", status: 412, position: 3 });
});

test("other events with a used id are refused, also after an attempt without an answer", async () => {
  const { stream, faulty } = await setUp();
  await stream.append([{ type: "added", data: 1, id: "own" }]);
  await assert.rejects(faulty([lose]).append([{ type: "added", data: 2, id: "own" }]), {
    name: "LeatError",
    code: "id_in_use",
  });
});

test("only a query that is too long for a gateway goes into the body", async () => {
  const { open } = await setUp();
  const methods: unknown[] = [];
  const stream = open({
    fetch: async (url, init) => {
      methods.push(init.method);
      return url.length > 8_000 ? new Response("too long", { status: 414 }) : fetch(url, init);
    },
  });
  const queryOf = (items: number) => [...MINE, ...range(items).map((n) => ({ tags: [`${n}:${"ü".repeat(100)}`] }))];
  for (const items of [9, 13, 250]) await stream.decide(queryOf(items), (events) => added(events.length));
  assert.deepEqual(methods, ["GET", "POST", "POST", "POST", "POST", "POST"]);
  const { cursor } = await stream.read();
  const following = stream.follow(queryOf(250), { after: cursor }).next();
  await stream.append(added(3));
  assert.deepEqual(numbers((await following).value!), [3]);
  assert.deepEqual(numbers(await stream.read(queryOf(250))), range(4));
});

test("a follower gets old and new events once across a failure, and ends with its signal", async () => {
  const { stream, faulty } = await setUp();
  await stream.append(added(1));
  const stop = new AbortController();
  const appendMeanwhile: Fault = (forward) => Promise.all([forward(), stream.append(added(2))]).then(lose);
  const abortMeanwhile: Fault = (_, signal) => Promise.all([once(signal, "abort"), stop.abort()]).then(lose);
  const seen = [];
  const follower = faulty([(forward) => forward(), appendMeanwhile, (forward) => forward(), abortMeanwhile]);
  for await (const batch of follower.follow(MINE, { signal: stop.signal })) seen.push(numbers(batch));
  assert.deepEqual(seen, [[1], [2]]);
  await assert.rejects(stream.read([], { signal: stop.signal }), { name: "AbortError" });
});

const FAULTS: Record<string, Fault[]> = {
  "its request is lost, and then a response": [lose, loseResponse],
  "it is stored, and a gateway answers 502": [
    (forward) => forward().then(() => new Response("<html>", { status: 502 })),
  ],
  "its response is cut off": [(forward) => forward().then(() => new Response('{"first"'))],
  "a gateway answers 200 with its own error": [async () => Response.json({ errorMessage: "timed out" })],
  "a proxy sends it twice": [(forward) => forward().then(forward)],
  "Leat is busy": [refuse(429, "rate_limited")],
};
for (const [what, faults] of Object.entries(FAULTS)) {
  test(`an append succeeds once if ${what}`, async () => {
    const { stream, faulty } = await setUp();
    assert.deepEqual(await faulty([...faults]).append(added(1, 2), { failIfEventsMatch: MINE }), { first: 0, last: 1 });
    const result = await faulty([...faults]).append(added(3));
    assert.deepEqual([result, result.isRepeat], [{ first: 2, last: 2 }, false]);
    assert.deepEqual(numbers(await stream.read()), [1, 2, 3]);
  });
}

test("a request on a silent connection is given up and sent again", async () => {
  const { faulty } = await setUp();
  assert.deepEqual(await faulty([(_, signal) => once(signal, "abort").then(lose)], 10).append(added(1)), {
    first: 0,
    last: 0,
  });
});

test("an outcome is unknown until a repeat settles it, and a refusal or conflict is not", async () => {
  const { stream, faulty, open } = await setUp();
  const denied = refuse(403, "permission_denied");
  await assert.rejects(faulty([refuse(429, "rate_limited"), denied]).append(added(0)), {
    name: "LeatError",
    status: 403,
  });
  await assert.rejects(open({ fetch: lose, timeoutMs: 1 }).append(added(0)), UnknownOutcomeError);
  const error = await faulty([loseResponse, denied, denied])
    .append(added(1))
    .catch((error: unknown) => error);
  assert.ok(error instanceof UnknownOutcomeError);
  await assert.rejects(error.repeat(), UnknownOutcomeError);
  assert.deepEqual(await error.repeat(), { first: 0, last: 0 });
  await assert.rejects(faulty([lose]).append(added(1), { failIfEventsMatch: MINE }), { code: "condition_failed" });
  assert.deepEqual(numbers(await stream.read()), [1]);
});

test("simultaneous decisions see each other, and one that refuses stores nothing", async () => {
  const { stream } = await setUp();
  await stream.append(added(0));
  await Promise.all(range(5).map(() => stream.decide(MINE, (events) => added(events.splice(0).length))));
  assert.equal(await stream.decide(MINE, () => []), undefined);
  await assert.rejects(
    stream.decide(MINE, () => assert.fail("refused")),
    /refused/,
  );
  assert.deepEqual(numbers(await stream.read()), range(6));
});

test("a decision that is always overtaken ends with the time limit", async () => {
  const { stream, faulty } = await setUp();
  await assert.rejects(
    faulty([], 1).decide(MINE, () => stream.append(added(1)).then(() => added(2))),
    { code: "condition_failed" },
  );
});

test("a command with an id appends once, also if its events do not match its query", async () => {
  const { stream } = await setUp();
  const command = () => stream.decide([{ tags: ["other"] }], () => added(1, 2), { commandId: "c1" });
  const results = [...(await Promise.all([command(), command()])), await command()];
  assert.deepEqual(results, Array(3).fill({ first: 0, last: 1 }));
  assert.deepEqual(results.map((result) => result?.isRepeat).sort(), [false, true, true]);
  await stream.decide([], (events) => added(events.length), { commandId: "c2" });
  assert.deepEqual(numbers(await stream.read()), [1, 2, 2]);
});

test("a repeated command decides on the events from before its first run", async () => {
  const { stream } = await setUp();
  await stream.append(added(0));
  const command = () =>
    stream.decide(MINE, (events) => (events.length > 1 ? assert.fail("full") : added(events.length)), {
      commandId: "c1",
    });
  await command();
  // A reaction copies the tags, and with them that of the command.
  await stream.append(added(2));
  await stream.decide(MINE, (events) => [{ type: "added", tags: events[1]!.tags, data: 3 }]);
  assert.deepEqual(await command(), { first: 1, last: 1 });
  assert.deepEqual(numbers(await stream.read()), range(4));
});

test("a used command id succeeds only for the same types, tags and data", async () => {
  const stream = new EventStream((await setUp()).options);
  const command = (events: NewEvent[]) => stream.decide([], () => events, { commandId: "c1" });
  const booked = { type: "booked", tags: ["a", "b"], data: { seat: 1, at: new Date(0), list: [1, 2] } };
  const rest = [{ type: "bytes", data_base64: "/w==" }, { type: "json", data_base64: btoa("[1]") }, { type: "empty" }];
  await command([{ ...booked, id: "one", metadata: { trace: "1" } }, ...rest]);
  const reordered = {
    type: "booked",
    tags: ["b", "a"],
    data: { list: [1, 2], unset: undefined, at: new Date(0), seat: 1 },
  };
  assert.deepEqual(await command([{ ...reordered, id: "two", metadata: { trace: "2" } }, ...rest]), {
    first: 0,
    last: 3,
  });
  const others = [
    [{ ...booked, type: "paid" }, ...rest],
    [{ ...booked, tags: ["a"] }, ...rest],
    [{ ...booked, data: { ...booked.data, list: [2, 1] } }, ...rest],
    [booked, { type: "bytes", data_base64: "/g==" }, ...rest.slice(1)],
    [booked, ...rest.slice(0, 2), { type: "empty", data: null }],
    [booked, ...rest, booked],
    [booked],
    [],
  ];
  for (const events of others) {
    await assert.rejects(command(events), { name: "LeatError", code: "id_in_use", position: 0 });
  }
  const refusal = new Error("refused");
  await assert.rejects(
    stream.decide([], () => Promise.reject(refusal), { commandId: "c1" }),
    { code: "id_in_use", cause: refusal },
  );
  assert.equal((await stream.read()).events.length, 4);
});

test("of simultaneous commands with one id, only the stored one succeeds", async () => {
  const { stream } = await setUp();
  const command = (n: number) =>
    stream
      .decide(MINE, () => added(n), { commandId: "c1" })
      .then(
        () => n,
        (error: LeatError) => error.code,
      );
  const outcomes = await Promise.all(range(3).map(command));
  assert.deepEqual(outcomes.sort(), [...numbers(await stream.read()), "id_in_use", "id_in_use"]);
});

test("an erased event is delivered on request, as a case of its own", async () => {
  const { stream, options, call } = await setUp();
  const delivering = new EventStream<Added, "deliver">({ ...options, erased: "deliver" });
  await stream.append([...added(1), { type: "added", tags: [TAG, "person:7"], data: 2, metadata: { name: "Bob" } }]);
  await call("POST", "/erase", { query: [{ tags: ["person:7"] }] });
  await delivering.decide(MINE, (events) => added(events.length));
  const { events } = await delivering.read();
  assert.deepEqual(
    events.map((event) => (event.erased ? [event.type, ...event.tags] : event.data + 10)),
    [11, ["added", TAG, "person:7"], 12],
  );
  assert.deepEqual((await delivering.follow().next()).value?.events, events);
  // @ts-expect-error An erased event has no data.
  assert.throws(() => events.map(({ data }) => data.toFixed()), TypeError);
  // @ts-expect-error Without the second type argument, the types would hide erased events.
  const untyped = new EventStream<Added>({ ...options, erased: "deliver" });
  assert.deepEqual((await untyped.read()).events, events);
  // The other options leave the type of the client as it is.
  const skipping = new EventStream({ ...options, erased: "skip" });
  assert.equal((await (skipping satisfies EventStream).read()).events.length, 2);
});

test("an erased event is an error, or is skipped on request, and its command stays done", async () => {
  const { stream, open, call } = await setUp();
  const command = () =>
    stream.decide(MINE, () => [{ type: "added", tags: [TAG, "person:7"], data: 2 }], { commandId: "c1" });
  await stream.append(added(1));
  await command();
  await call("POST", "/erase", { query: [{ tags: ["person:7"] }] });
  for (const read of [() => stream.read(), () => stream.follow().next(), () => stream.decide(MINE, () => [])]) {
    await assert.rejects(read, { code: "event_erased", position: 1, message: /erased: "deliver"/ });
  }
  assert.deepEqual(await command(), { first: 1, last: 1 });
  await assert.rejects(
    stream.decide(MINE, () => added(2), { commandId: "c1" }),
    { code: "id_in_use" },
  );
  await open({ erased: "skip" }).decide(MINE, (events) => added(10 + events.length));
  assert.deepEqual(numbers(await open({ erased: "skip" }).read()), [1, 11]);
});

testOfLeat("a lost event and a cursor of another history are errors", async () => {
  const { stream, open, call } = await setUp();
  await stream.append(added(1));
  const { cursor } = await stream.read();
  await call("POST", "/records", { records: [{ headers: [["leat-lost", "true"]] }] });
  await assert.rejects(open({ erased: "skip" }).read(MINE), { code: "event_lost", position: 1 });
  assert.deepEqual(await open({ lost: "skip" }).decide(MINE, () => added(2)), { first: 2, last: 2 });
  await assert.rejects(stream.follow([], { after: { ...cursor, position: 50 } }).next(), { code: "beyond_end" });
  await assert.rejects(stream.read([], { after: { ...cursor, history: "made up" } }), { code: "other_history" });
  await call("DELETE", "");
  await stream.setUp();
  await stream.append(added(1, 2));
  await assert.rejects(stream.read([], { after: cursor }), { code: "other_history" });
  await assert.rejects(stream.append(added(3), { failIfEventsMatch: [], after: cursor }), { code: "other_history" });
});

testOfLeat("setUp warns about a stream that forgets, and a read notices what has expired", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const { stream, call } = await setUp();
  assert.equal(mock.callCount(), 0);
  await call("PATCH", "", { retention_policy: { age: 1 } });
  await stream.setUp();
  assert.match(mock.calls[0]?.arguments[0], /after 1 seconds/);
  await stream.append(added(1));
  const readWhileKept = async () => {
    while ((await stream.read()).events.length > 0) await sleep(200);
  };
  await assert.rejects(readWhileKept, { code: "events_gone", message: /"position":0,/ });
});

testOfLeat("a read that would miss expired events names the cursor with which it can go on", async () => {
  const { stream, call } = await setUp();
  await stream.append(added(0));
  const { cursor } = await stream.read();
  await stream.append(added(1, 2));
  await call("PATCH", "", { retention_policy: { age: 1 } });
  while (
    await stream.read().then(
      () => true,
      ({ oldest }: LeatError) => oldest !== 3,
    )
  ) {
    await sleep(200);
  }
  const next = { ...cursor, position: 2 };
  await assert.rejects(stream.read([], { after: cursor }), {
    code: "events_gone",
    oldest: 3,
    message: new RegExp(JSON.stringify(next)),
  });
  assert.deepEqual(await stream.read([], { after: next }), { events: [], cursor: next });
  for (const after of [undefined, cursor]) {
    await assert.rejects(stream.last([], { after }), { code: "events_gone", oldest: 3 });
  }
  assert.deepEqual(await stream.last([], { after: next }), { event: undefined, cursor: next });
  const fromTime = new Date("2020-01-01");
  const advice = await stream.read([], { fromTime }).then(() => "", String);
  const after = JSON.parse(/read after (.*), which leaves out the missing events\.$/.exec(advice)![1]!);
  assert.deepEqual(await stream.read([], { fromTime, after }), { events: [], cursor: next });
});

testOfLeat("a retention causes one warning, unless the first event makes it infinite", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const basin = `test-${randomUUID().slice(0, 8)}`;
  const headers = { authorization: `Bearer ${accessToken}`, "content-type": "application/json", "s2-basin": basin };
  const create = (path: string, body: object) =>
    fetch(`${url}/v1/${path}`, { method: "POST", headers, body: JSON.stringify(body) });
  await create("basins", { basin });
  await create("streams", { stream: "built-in" });
  await create("streams", { stream: "chosen", config: { retention_policy: { age: 604_800 } } });
  const open = (stream: string) => new EventStream<Added>({ url, accessToken, basin, stream });
  await open("built-in").setUp();
  await open("built-in").append(added(1));
  await open("built-in").setUp();
  assert.equal(mock.callCount(), 0);
  const chosen = open("chosen");
  await chosen.setUp();
  for (const n of range(2)) await chosen.append(added(n));
  assert.equal(mock.callCount(), 1);
  await open("chosen").setUp();
  assert.equal(mock.callCount(), 2);
});

test("wrong arguments are named, and store nothing", async () => {
  const { stream, open } = await setUp();
  for (const [name, value] of Object.entries({
    url: `${url}?basin=shop`,
    stream: "..",
    basin: undefined,
    timeoutMs: 0,
    erased: true,
  })) {
    assert.throws(() => open({ [name]: value }), new RegExp(name));
  }
  if (!memory) await assert.rejects(open({ accessToken: "wrong" }).append(added(1)), { status: 401 });
  await assert.rejects(open({ stream: "typo" }).read(), { code: "stream_not_found" });
  await assert.rejects(stream.append([{ type: "added", data: 1, metadata: { large: "x".repeat(9 << 20) } }]), /1 MiB/);
  await assert.rejects(
    stream.decide(MINE, () => added(1), { commandId: "" }),
    /commandId/,
  );
  // @ts-expect-error A position is no cursor.
  await assert.rejects(stream.read([], { after: 5 }), /cursor of a read/);
  // @ts-expect-error A condition needs its query.
  await assert.rejects(stream.append(added(1), { query: MINE }), /failIfEventsMatch/);
  await assert.rejects(
    // @ts-expect-error A decision returns a list.
    stream.decide(MINE, () => added(1)[0]),
    /must be an array/,
  );
  // @ts-expect-error The stream has no such type.
  assert.deepEqual(numbers(await stream.read([{ types: ["added", "removed"] }])), []);
});

test("a backward read has the newest matches first, and its cursor fits a condition", async () => {
  const { stream } = await setUp();
  assert.equal((await stream.last(MINE)).event, undefined);
  await stream.append(added(...range(1_000)));
  await stream.append([...added(1_000, 1_001), { type: "added", data: -1 }]);
  const all = await stream.readBackwards(MINE);
  assert.deepEqual([numbers(all), all.cursor.position], [range(1_002).reverse(), 1_002]);
  assert.deepEqual(numbers(await stream.readBackwards(MINE, { limit: 1_001 })), numbers(all).slice(0, -1));
  assert.deepEqual(numbers(await stream.readBackwards(MINE, { limit: 2, before: 7 })), [6, 5]);
  assert.deepEqual(numbers(await stream.readBackwards(MINE, { before: 0 })), []);
  const { event, cursor } = await stream.last(MINE);
  assert.equal(event?.data, 1_001);
  await stream.append(added(7), { failIfEventsMatch: MINE, after: cursor });
  await assert.rejects(stream.append(added(8), { failIfEventsMatch: MINE, after: cursor }), {
    code: "condition_failed",
  });
  assert.deepEqual(numbers(await stream.readBackwards(MINE, { after: cursor })), [7]);
  await assert.rejects(stream.last(MINE, { after: { ...cursor, position: 5_000 } }), { code: "beyond_end" });
  await assert.rejects(stream.readBackwards(MINE, { limit: 0 }), /limit must be/);
  await assert.rejects(stream.readBackwards(MINE, { before: 1.5 }), /before must be/);
});

test("a backward read fails at erased and expired events only if it needs them", async () => {
  const { stream, open, call } = await setUp();
  await stream.append([...added(0, 1), { type: "added", tags: [TAG, "person:7"], data: 2 }, ...added(3)]);
  await call("POST", "/erase", { query: [{ tags: ["person:7"] }] });
  assert.equal((await stream.last(MINE)).event?.data, 3);
  await assert.rejects(stream.readBackwards(MINE, { limit: 2 }), { code: "event_erased", position: 2 });
  const expireFirst = async (url: string, init: RequestInit) => {
    const page: { events: { position: number }[] } = await (await fetch(url, init)).json();
    return Response.json({ ...page, events: page.events.filter(({ position }) => position > 0), oldest: 1 });
  };
  const skipping = open({ erased: "skip", fetch: expireFirst });
  assert.deepEqual(numbers(await skipping.readBackwards(MINE, { limit: 2 })), [3, 1]);
  await assert.rejects(skipping.readBackwards(MINE, { limit: 3 }), { code: "events_gone", oldest: 1 });
});

test("an abort is an unknown outcome only after the append was sent", async () => {
  const { stream, faulty } = await setUp();
  await assert.rejects(stream.append(added(0), { signal: AbortSignal.abort() }), { name: "AbortError" });
  const deciding = new AbortController();
  const abortWhileDeciding = () => {
    deciding.abort();
    return added(0);
  };
  await assert.rejects(stream.decide(MINE, abortWhileDeciding, { signal: deciding.signal }), { name: "AbortError" });
  const pausing = new AbortController();
  const refuseAndAbort = async () => {
    pausing.abort();
    return refuse(429, "rate_limited")();
  };
  await assert.rejects(faulty([refuseAndAbort]).append(added(0), { signal: pausing.signal }), { name: "AbortError" });

  const pass: Fault = (forward) => forward();
  const calls = [
    (fault: Fault, signal: AbortSignal) => faulty([fault]).append(added(1), { signal }),
    (fault: Fault, signal: AbortSignal) => faulty([pass, fault]).decide(MINE, () => added(2), { signal }),
  ];
  for (const [position, call] of calls.entries()) {
    const stop = new AbortController();
    // The reason of an abort says nothing about this append, even if it is a conflict.
    const reason = new LeatError("condition_failed", "Another command has failed.", { status: 412 });
    const abortAfterSending: Fault = (forward) =>
      forward()
        .then(() => stop.abort(reason))
        .then(lose);
    const error = await call(abortAfterSending, stop.signal).catch((error: unknown) => error);
    assert.ok(error instanceof UnknownOutcomeError);
    assert.equal(error.cause, reason);
    assert.deepEqual(await error.repeat(), { first: position, last: position });
  }
  assert.deepEqual(numbers(await stream.read()), [1, 2]);
});

test("an append that has never had a connection is not unknown", async () => {
  const { open, faulty } = await setUp();
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const closed = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  await once(server.close(), "close");
  // Without the signal, no attempt can run into its time limit.
  const refused = () => fetch(closed);
  await assert.rejects(open({ fetch: refused, timeoutMs: 1 }).append(added(1)), {
    name: "LeatError",
    code: "no_answer",
    message: /ECONNREFUSED/,
  });
  const failWith = (cause: unknown) => () => Promise.reject(new TypeError("fetch failed", { cause }));
  for (const cause of [
    { code: "ENOTFOUND" },
    new AggregateError([{ code: "ECONNREFUSED" }, { code: "ENETUNREACH", syscall: "connect" }]),
  ]) {
    await assert.rejects(open({ fetch: failWith(cause), timeoutMs: 1 }).append(added(1)), {
      name: "LeatError",
      code: "no_answer",
    });
  }
  await assert.rejects(
    open({ fetch: failWith({ code: "ECONNRESET", syscall: "read" }), timeoutMs: 1 }).append(added(1)),
    UnknownOutcomeError,
  );
  await assert.rejects(faulty([loseResponse, ...Array(100).fill(refused)], 1).append(added(1)), UnknownOutcomeError);
});

test("a page on plain HTTP, which lacks most of crypto, can append and decide", async (context) => {
  const { stream } = await setUp();
  const getRandomValues = crypto.getRandomValues.bind(crypto);
  context.mock.getter(globalThis, "crypto", () => ({ getRandomValues }));
  assert.equal(crypto.randomUUID, undefined);
  await stream.append(added(1));
  await stream.decide(MINE, () => added(2));
  await stream.decide(capacity({ tags: [TAG] }, 9), () => added(3), { commandId: "c1" });
  const ids = (await stream.read()).events.map(({ id }) => id);
  assert.equal(new Set(ids).size, 3);
  for (const id of ids) assert.match(id ?? "", /^[\da-f]{8}-[\da-f]{4}-4[\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}$/);
});

test("no error quotes a token or a password", async () => {
  const { open, options } = await setUp();
  const tokens = ["secret-1\nsecret-2\n", "secret\0", "secret€"].map((accessToken) => ({ accessToken }));
  const urls = ["http://ann:secret@127.0.0.1", "http://127.0.0.1?link=secret"].map((url) => ({ url }));
  for (const setting of [...tokens, ...urls]) {
    const isNamed = (error: Error) => error.message.startsWith(`${Object.keys(setting)} must`);
    assert.throws(
      () => open(setting),
      (error: Error) => isNamed(error) && !inspect(error).includes("secret"),
    );
  }
  await open({ accessToken: `\n ${options.accessToken}\r\n` }).append(added(1));
});
