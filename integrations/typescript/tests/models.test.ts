// Models: their states, their commands, and the requests that both need.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { capacity, defineEvents, EventStream } from "leat-events";
import type { Model, NewEvent, Options } from "leat-events";
import { sendAlone } from "./pages.js";
import { added, gate, lose, MINE, numbers, range, refuse, setUp, TAG, testOfLeat } from "./support.js";
import type { Added } from "./support.js";

type Sent = { kind: "read" | "append" | "save"; parameters: URLSearchParams; body: string };
type Intercept = (request: Sent, forward: () => Promise<Response>) => Promise<Response>;

/** With this time limit, no command loses its turn or gives up on a slow machine. */
const PATIENT_MS = 600_000;

const sum: Model<number, Added> = {
  name: "sum",
  version: 1,
  query: MINE,
  initial: 0,
  apply: (total, { data }) => total + data,
};
const sumOf = (tag: string): Model<number, Added> => ({ ...sum, query: [{ tags: [tag] }] });
const seats = (units: number) => capacity({ types: ["added"], tags: [TAG] }, units);
const ones = (length: number) => added(...Array(length).fill(1));
const event = (data: number, ...tags: string[]): NewEvent<Added> => ({ type: "added", tags, data });
const buy = (free: number) => (free >= 1 ? added(1) : []);

/** A client that records its requests, and counts the events that it receives. */
function watch(options: Options, intercept: Intercept = (_, forward) => forward()) {
  const sent: Sent[] = [];
  const received = { events: 0 };
  const watchingFetch = async (url: string, init: RequestInit) => {
    const { pathname, searchParams } = new URL(url);
    const isAppend = init.method === "POST" && pathname.endsWith("/events");
    const request: Sent = {
      kind: init.method === "PUT" ? "save" : isAppend ? "append" : "read",
      parameters: searchParams,
      body: String(init.body),
    };
    sent.push(request);
    const response = await intercept(request, () => fetch(url, { ...init, signal: null }));
    // Reads run at the same time, so nothing is awaited within the addition.
    const page = request.kind === "read" && response.ok ? await response.clone().json() : { events: [] };
    for (const one of page.pages ?? [page]) received.events += one?.events.length ?? 0;
    return response;
  };
  const takeKinds = () => sent.splice(0).map(({ kind }) => kind);
  return { client: new EventStream<Added>({ ...options, fetch: watchingFetch }), sent, received, takeKinds };
}

function tolerancesOf(sent: Sent[]): number[] {
  const { body } = sent.findLast(({ kind }) => kind === "append")!;
  return JSON.parse(body).condition.fail_if_events_match.map(({ tolerate = 0 }) => tolerate);
}

test("a warm command needs two requests, and a new client begins with the saved state", async () => {
  const { stream, options } = await setUp();
  await stream.append(ones(1_000));
  await stream.append(ones(5));
  const warm = watch(options);
  assert.equal(await warm.client.state(sum), 1_005);
  assert.deepEqual(warm.takeKinds(), ["read", "read", "save"]);
  await warm.client.decide(sum, (total) => added(total));
  assert.deepEqual(warm.takeKinds(), ["read", "append"]);
  const cold = watch(options);
  await cold.client.decide(sum, (total) => added(total));
  assert.deepEqual([cold.takeKinds(), cold.received.events], [["read", "append"], 1]);
  assert.equal(await warm.client.state(sum), 4_020);
  assert.equal(await cold.client.state({ ...sum, name: "count", apply: (count) => count + 1 }), 1_007);
});

test("200 conflicting commands of one client see each other, in at most 450 requests", async () => {
  const { stream, options } = await setUp();
  const { client, sent } = watch({ ...options, timeoutMs: PATIENT_MS });
  const count: Model<number, Added> = { ...sum, name: "count", apply: (count) => count + 1 };
  await Promise.all(range(200).map(() => client.decide(count, (number) => added(number))));
  assert.ok(sent.length <= 450, `${sent.length} requests`);
  assert.equal(sent.filter(({ parameters }) => parameters.has("max_age_ms")).length, 199);
  assert.deepEqual(numbers(await stream.read()), range(200));
});

test("200 buyers on four clients get exactly 50 of 50 seats", async () => {
  const { stream, open } = await setUp();
  const clients = range(4).map(() => open({ timeoutMs: PATIENT_MS }));
  const sales = await Promise.all(range(200).map((n) => clients[n % 4]!.decide(seats(50), buy)));
  assert.equal(sales.filter(Boolean).length, 50);
  assert.equal((await stream.read()).events.length, 50);
  assert.deepEqual([await open().state(seats(50)), await open().state(seats(60))], [0, 10]);
});

test("buyers of free seats do not wait for each other's appends, also with ids", async () => {
  const { stream, options } = await setUp();
  await stream.append([event(0)]);
  const all = gate();
  let appends = 0;
  const { client } = watch(options, async ({ kind }, forward) => {
    if (kind === "append" && ++appends === 20) all.open();
    if (kind === "append") await all.opened;
    return forward();
  });
  await Promise.all(range(20).map((n) => client.decide(seats(20), buy, { commandId: `c${n}` })));
  assert.deepEqual([appends, await client.state(seats(20))], [20, 0]);
});

test("only the counted item tolerates, and only what the new events leave", async () => {
  const { stream, options } = await setUp();
  await stream.append(ones(2));
  const { client, sent } = watch(options);
  const stock: Model<{ left: number }, Added> = {
    name: "stock",
    version: 1,
    query: [{ tags: ["recalled"] }, { tags: [TAG], types: ["added"] }],
    initial: { left: 10 },
    apply: ({ left }) => ({ left: left - 1 }),
    counts: { uses: { types: ["added"], tags: [TAG] }, left: ({ left }) => left },
  };
  await client.decide(stock, (state) => {
    state.left = 500;
    return ones(3);
  });
  assert.deepEqual(tolerancesOf(sent), [0, 5]);
  await client.decide(stock, () => [event(0, "other")]);
  assert.deepEqual(tolerancesOf(sent), [0, 0]);
  await client.decide(stock, () => ones(6));
  assert.deepEqual(tolerancesOf(sent), [0, 0]);
  await client.decide({ seats: seats(5_000), all: capacity({}, 5_000), sum }, () => ones(1));
  assert.deepEqual(tolerancesOf(sent), [500, 500, 0]);
});

test("a narrower condition lets other matches pass, and the state still gets them", async () => {
  const { stream, open } = await setUp();
  const wallet: Model<number, Added> = { ...sum, conflictsWith: [{ tags: [TAG, "withdrawal"] }] };
  const withdrawWhile = async (meanwhile: NewEvent<Added>) => {
    const seen: number[] = [];
    await stream.decide(wallet, async (total) => {
      if (seen.push(total) === 1) await open().append([meanwhile]);
      return [event(-1, TAG, "withdrawal")];
    });
    return seen;
  };
  assert.deepEqual(await withdrawWhile(event(100, TAG)), [0]);
  assert.deepEqual(await withdrawWhile(event(-10, TAG, "withdrawal")), [99, 89]);
});

test("a command with a narrower condition reads the current state, also after it has waited", async () => {
  const { stream, options } = await setUp();
  await stream.append(added(1));
  const { client, sent } = watch(options);
  const wallet: Model<number, Added> = { ...sum, conflictsWith: [{ tags: [TAG, "withdrawal"] }] };
  await Promise.all([1, 2, 3].map(() => client.decide(wallet, () => [event(-1, TAG, "withdrawal")])));
  assert.deepEqual(
    sent.filter(({ parameters }) => parameters.has("max_age_ms")),
    [],
  );
});

test("a condition on several models begins at the lowest head", async () => {
  const { stream, options } = await setUp();
  await stream.append([event(1, "a")]);
  const early = gate();
  let reads = 0;
  const { client } = watch(options, async ({ kind, body }, forward) => {
    const alone = sendAlone(body);
    if (alone) return alone;
    const number = kind === "read" ? ++reads : 0;
    if (number === 1) return forward().finally(early.open);
    if (number === 2) await early.opened.then(() => stream.append([event(10, "a")]));
    return forward();
  });
  await client.decide({ a: sumOf("a"), b: sumOf("b") }, ({ a, b }) => added(a + b));
  assert.deepEqual(numbers(await stream.read(MINE)), [11]);
});

test("commands that name the same models in different orders all end", async () => {
  const { stream } = await setUp();
  const [a, b] = [sumOf("a"), sumOf("b")];
  const decision = (states: { a: number; b: number }) => [event(states.a + 1, "a", "b")];
  await Promise.all(range(6).map((n) => stream.decide(n % 2 ? { a, b } : { b, a }, decision)));
  assert.equal(await stream.state(b), 63);
});

test("a command that has waited refuses only on a current state", async () => {
  const { stream, options } = await setUp();
  await stream.append(ones(1));
  const { client, sent } = watch(options);
  const outcomes = await Promise.allSettled([
    client.decide(sum, () => []),
    client.decide(sum, () => assert.fail("refused")),
  ]);
  assert.deepEqual(
    outcomes.map(({ status }) => status),
    ["fulfilled", "rejected"],
  );
  assert.deepEqual(
    sent.map(({ parameters }) => parameters.has("max_age_ms")),
    [false, true, false],
  );
});

test("a waiting command ends with its signal, or when its own time is over", async () => {
  const { stream, options } = await setUp();
  const held = gate();
  const stop = new AbortController();
  const first = stream.decide(sum, () => held.opened.then(() => added(1)));
  const aborted = stream.decide(sum, () => added(10), { signal: stop.signal });
  const third = stream.decide(sum, () => added(2));
  stop.abort();
  await assert.rejects(aborted, { name: "AbortError" });
  held.open();
  await Promise.all([first, third]);
  assert.equal(await stream.state(sum), 3);

  const { client, sent } = watch({ ...options, timeoutMs: 1 }, ({ kind }, forward) =>
    kind === "append" ? lose() : forward(),
  );
  const errors = await Promise.all(
    range(3).map(() => client.decide(sum, () => added(1)).catch(({ name }: Error) => name)),
  );
  assert.deepEqual(errors, ["UnknownOutcomeError", "LeatError", "LeatError"]);
  assert.equal(sent.filter(({ kind }) => kind === "read").length, 1);
});

test("an erasure reaches cached and saved states, and each treatment has its own", async () => {
  const { stream, open, options, call } = await setUp();
  await stream.append([...ones(10), event(100, TAG, "person:7")]);
  const skipping = open({ erased: "skip" });
  assert.deepEqual([await stream.state(sum), await skipping.state(sum)], [110, 110]);
  await call("POST", "/erase", { query: [{ tags: ["person:7"] }] });
  assert.equal(await skipping.state(sum), 10);
  for (const client of [stream, open()]) {
    await assert.rejects(client.state(sum), { code: "event_erased", position: 10 });
  }
  const delivering = new EventStream<Added, "deliver">({ ...options, erased: "deliver" });
  assert.equal(
    await delivering.state({ ...sum, apply: (total, event) => total + (event.erased ? 0.5 : event.data) }),
    10.5,
  );
  assert.equal(await delivering.state(seats(20)), 9);
  // @ts-expect-error This model does not expect erased events.
  await assert.rejects(delivering.state({ ...sum, name: "unprepared" }), /NaN/);
});

testOfLeat("a stream that is created again, or whose events expire, drops the cached state", async () => {
  const { stream, call } = await setUp();
  await stream.append(ones(12));
  assert.equal(await stream.state(sum), 12);
  await call("DELETE", "");
  await stream.setUp();
  await stream.append(added(2, 3));
  assert.equal(await stream.state(sum), 5);
  await call("PATCH", "", { retention_policy: { age: 1 } });
  while (
    await stream.read().then(
      () => true,
      () => false,
    )
  ) {
    await sleep(200);
  }
  const message =
    /Check the retention.*--untrim POSITION BASIN STREAM.*from: "oldest", which leaves out the missing events/;
  await assert.rejects(stream.state(sum), { code: "events_gone", oldest: 2, message });
  await assert.rejects(
    stream.decide(sum.query, () => []),
    { code: "events_gone", oldest: 2, message },
  );
});

test("a fold whose edition keeps changing ends, and is neither cached nor saved", async () => {
  const { stream, options } = await setUp();
  await stream.append(ones(1_000));
  await stream.append(ones(1));
  let pages = 0;
  const { client, takeKinds } = watch(options, async (_, forward) =>
    Response.json({ ...(await (await forward()).json()), edition: `${pages++}` }),
  );
  for (let n = 0; n < 2; n++) {
    assert.equal(await client.state(sum), 1_001);
    assert.deepEqual(takeKinds(), Array(8).fill("read"));
  }
});

test("a save that fails is no error, is not repeated, and ends before its command", async () => {
  const { stream, options } = await setUp();
  await stream.append(ones(10));
  const stored = gate();
  const order: string[] = [];
  const { client, takeKinds } = watch(options, async ({ kind }, forward) => {
    if (kind === "append") return forward().finally(stored.open);
    if (kind === "read") return forward();
    await stored.opened.then(() => stream.read());
    order.push("save");
    return refuse(503, "unavailable")();
  });
  await client.decide(sum, () => added(1));
  order.push("command");
  assert.deepEqual(
    [order, takeKinds()],
    [
      ["save", "command"],
      ["read", "save", "append"],
    ],
  );
});

test("a state that does not survive JSON is refused, unless the model has a codec", async () => {
  const { stream, options } = await setUp();
  await stream.append(added(...range(10)));
  const values = {
    Map: new Map(),
    Date: new Date(0),
    undefined: undefined,
    NaN: NaN,
    bigint: 1n,
    Promise: Promise.resolve(),
  };
  for (const [kind, value] of Object.entries(values)) {
    const model: Model<unknown, Added> = {
      name: kind,
      version: 1,
      query: MINE,
      initial: null,
      apply: () => ({ list: [{ bad: value }] }),
    };
    await assert.rejects(
      stream.decide(model, () => added(1)),
      { name: "TypeError", message: new RegExp(`${kind} in the field "bad".*codec`) },
    );
  }
  const seen: Model<Map<number, Date>, Added> = {
    name: "seen",
    version: 1,
    query: MINE,
    initial: new Map(),
    apply: (dates, { data }) => dates.set(data, new Date(data)),
    codec: {
      encode: (dates) => [...dates].map(([key, date]) => [key, date.getTime()]),
      decode: (json) => new Map((json as [number, number][]).map(([key, time]) => [key, new Date(time)])),
    },
  };
  const expected = new Map(range(10).map((n) => [n, new Date(n)]));
  (await stream.state(seen)).clear();
  const cold = watch(options);
  assert.deepEqual([await stream.state(seen), await cold.client.state(seen)], [expected, expected]);
  assert.deepEqual([cold.received.events, seen.initial.size], [0, 0]);
});

test("a saved state may be null, and one that cannot be decoded is ignored", async () => {
  const { stream, open, options } = await setUp();
  await stream.append(ones(10));
  const nothing: Model<string | null, Added> = {
    name: "nothing",
    version: 1,
    query: [],
    initial: "initial",
    apply: () => null,
  };
  await stream.state(nothing);
  const cold = watch(options);
  assert.deepEqual([await cold.client.state(nothing), cold.received.events], [null, 0]);
  await stream.state({ ...sum, codec: { encode: String, decode: Number } });
  const decode = (json: unknown) => (typeof json === "number" ? json : assert.fail("no number"));
  for (const client of [open(), stream]) {
    assert.equal(await client.state({ ...sum, codec: { encode: (total) => total, decode } }), 10);
  }
});

test("the cache drops its oldest states when it is full", async () => {
  const { stream, options } = await setUp();
  await stream.append(ones(1));
  const { client, sent } = watch(options);
  const large = (name: string): Model<string, Added> => ({
    name,
    query: MINE,
    initial: "",
    apply: () => "x".repeat(6 << 20),
  });
  for (const name of ["a", "b", "a", "c", "a", "b"]) await client.state(large(name));
  assert.deepEqual(
    sent.map(({ parameters }) => parameters.has("after")),
    [false, false, true, false, true, false],
  );
});

test("a command id costs no further request, and its repeat decides on the earlier state", async () => {
  const { stream, options } = await setUp();
  await stream.append(ones(20));
  await stream.state(sum);
  const command = (client: EventStream<Added>) => client.decide(sum, (total) => added(total), { commandId: "c1" });
  const first = watch(options);
  assert.equal((await command(first.client))?.isRepeat, false);
  assert.deepEqual([first.takeKinds(), first.received.events], [["read", "append"], 0]);
  const soon = watch(options);
  assert.equal((await command(soon.client))?.isRepeat, true);
  assert.equal(soon.received.events, 3);
  await stream.append(ones(20));
  assert.equal(await stream.state(sum), 60);
  assert.deepEqual(await command(stream), { first: 20, last: 20 });
  await assert.rejects(
    stream.decide(sum, () => added(7), { commandId: "c1" }),
    { code: "id_in_use", position: 20 },
  );
  await assert.rejects(
    stream.decide(sum, () => assert.fail("refused"), { commandId: "c1" }),
    { code: "id_in_use" },
  );
  assert.equal(await stream.state(sum), 60);
});

test("simultaneous commands with one id take one seat, and stay done after an erasure", async () => {
  const { stream, open, call } = await setUp();
  const command = () => open().decide(seats(50), () => [event(1, TAG, "person:7")], { commandId: "c1" });
  assert.deepEqual(await Promise.all(range(4).map(command)), Array(4).fill({ first: 0, last: 0 }));
  assert.equal(await stream.state(seats(50)), 49);
  await call("POST", "/erase", { query: [{ tags: ["person:7"] }] });
  assert.deepEqual(await command(), { first: 0, last: 0 });
});

test("a command is not refused because its own first run has taken the last seat between two reads", async () => {
  const { stream, options } = await setUp();
  const command = (client: EventStream<Added>) => client.decide(seats(1), buy, { commandId: "c1" });
  const searched = gate();
  let reads = 0;
  const { client } = watch(options, async ({ parameters, body }, forward) => {
    const alone = sendAlone(body);
    if (alone) return alone;
    if (++reads > 2) return forward();
    if (parameters.get("query")?.includes("command:c1")) return forward().finally(searched.open);
    await searched.opened.then(() => command(stream));
    return forward();
  });
  assert.equal((await command(client))?.isRepeat, true);
});

test("without an edition, a command keeps no state and tolerates nothing", async () => {
  const { stream, options } = await setUp();
  await stream.append(ones(10));
  const old = watch(options, async (_request, forward) => {
    return Response.json({ ...(await (await forward()).json()), edition: undefined });
  });
  for (let n = 0; n < 2; n++) await old.client.decide(seats(20), buy);
  assert.deepEqual(tolerancesOf(old.sent), [0]);
  assert.deepEqual(old.takeKinds(), ["read", "append", "read", "append"]);
  assert.equal(await stream.state(seats(20)), 8);
});

test("wrong models are named, and store nothing", async () => {
  const { stream } = await setUp();
  const wrong: [object, RegExp][] = [
    [{ name: "" }, /name of a model/],
    [{ name: "ü".repeat(241) }, /1 to 480 bytes/],
    [{ query: { tags: [TAG] } }, /query must be an array/],
    [{ conflictsWith: [{ tags: [TAG], tolerate: 5 }] }, /conflictsWith must be/],
    [{ apply: undefined }, /the function apply/],
    [{ apply: () => {} }, /is undefined.*result of apply/],
    [{ codec: {} }, /encode and decode/],
    [{ counts: { uses: { tags: ["other"] }, left: () => 1 } }, /counts.uses must be an item/],
    [{ counts: { uses: MINE[0], left: () => undefined } }, /counts.left must return a number/],
  ];
  await stream.append(added(1));
  for (const [fields, message] of wrong) {
    await assert.rejects(
      stream.decide({ ...sum, ...fields }, () => added(2)),
      { name: "TypeError", message },
    );
  }
  assert.throws(() => seats(-1), /capacity must be/);
  await assert.rejects(
    stream.decide({}, () => added(2)),
    /at least one model/,
  );
  await assert.rejects(
    // @ts-expect-error Several models are in an object.
    stream.decide([sum, sum], () => added(2)),
    /must be in an object/,
  );
  await assert.rejects(
    // @ts-expect-error The state is a number.
    stream.decide({ sum }, (states) => added(states.sum.at(0))),
    TypeError,
  );
  // @ts-expect-error The stream has no such type.
  assert.equal(await stream.state(capacity({ types: ["removed"] }, 3)), 3);
  assert.deepEqual(numbers(await stream.read()), [1]);
});

test("the error of apply or of an upcaster names the model and the event, and stays as it is", async (context) => {
  const { stream, options } = await setUp();
  await stream.append(added(1, 4711, 3));
  const failedAt = { model: "sum", position: 1, type: "added" };
  const failing = (error: unknown) => (data: number) => {
    if (data === 4711) throw error;
    return data;
  };
  const stateWith = (error: unknown) => stream.state({ ...sum, apply: (_, { data }) => failing(error)(data) });
  const own = new RangeError("too much");
  await assert.rejects(stateWith(own), (error) => error === own);
  assert.deepEqual([own.message, { ...own }], ["too much", { failedAt }]);

  const events = defineEvents({ added: { version: 2, upcast: { 1: failing(own) } } });
  const upcasting = new EventStream({ ...options, events } as Options);
  await assert.rejects(upcasting.state(sum as never), { code: "bad_event", cause: own, failedAt });

  const warn = context.mock.method(console, "warn", () => {});
  for (const closed of ["a text", Object.freeze(new Error("frozen"))]) {
    await assert.rejects(stateWith(closed), (error) => error === closed);
  }
  const warnings = warn.mock.calls.map(({ arguments: [message] }) => message);
  assert.deepEqual(warnings, Array(2).fill('The model "sum" has failed at the event "added" at position 1.'));
});
