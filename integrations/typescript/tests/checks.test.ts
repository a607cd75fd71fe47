// What only this client has to check: its values, its runtimes, and `fetch`. The scenarios have the shared rules.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { capacity, EventStream } from "leat-events";
import type { LeatError, Model, StoredEvent } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { added, gate, MINE, numbers, range, refuse, setUp, TAG, testOfLeat, url } from "./support.js";
import type { Added } from "./support.js";

const sum: Model<number, Added> = {
  name: "sum",
  version: 1,
  query: MINE,
  initial: 0,
  apply: (total, { data }) => total + data,
};
const codeOf = (call: Promise<unknown>) =>
  call.then(
    () => "ok",
    ({ code }: LeatError) => code,
  );

function warningsOf(context: TestContext): () => string[] {
  const { mock } = context.mock.method(console, "warn", () => {});
  return () => mock.calls.map((call) => call.arguments[0]);
}

test("a function that depends on something else gets right states, and one warning", async (context) => {
  const warnings = warningsOf(context);
  const { stream } = await setUp();
  await stream.append(added(1, 2));
  let rate = 0;
  const converted = { ...sum, apply: (total: number, { data }: Added) => total + rate * data };
  for (rate of [1, 2, 3]) assert.equal(await stream.state(converted), 3 * rate);
  assert.equal(warnings().length, 1);
  assert.match(warnings()[0]!, /"sum" gets another state/);
});

test("other code for a type that comes late or is large gets no state of the former code", async (context) => {
  warningsOf(context);
  const store = new MemoryStore();
  const events = [{ type: "opened", data: "x".repeat(3_000) }, ...added(...range(50)), { type: "blocked" }];
  await store.open().append(events);
  const fees: Record<string, number> = {};
  const apply = (total: number, { type }: StoredEvent) => total + (fees[type] ?? 0);
  const totals = [];
  for (const type of ["other", "opened", "added", "blocked"]) {
    fees[type] = 1;
    totals.push(await store.open().state({ name: "fees", version: 1, query: [], initial: 0, apply }));
  }
  assert.deepEqual(totals, [0, 1, 51, 52]);
});

test("an array with named keys and a lossy initial state are refused", async () => {
  const { stream, open } = await setUp();
  const seen = {
    name: "seen",
    version: 1,
    query: MINE,
    initial: [],
    apply: (ids: string[]) => Object.assign(ids, { a: true }),
  };
  await assert.rejects(
    stream.decide<string[]>(seen, () => added(1)),
    /is an array with the key "a"/,
  );
  await stream.append(added(1));
  assert.equal((await stream.state<string[]>({ ...seen, apply: () => /a/.exec("a")! }))[0], "a");
  const initial = {
    get total() {
      return 0;
    },
  };
  const error = { name: "TypeError", message: /another state than initial/ };
  await assert.rejects(stream.state({ name: "getter", query: MINE, initial, apply: (state) => state }), error);
  await assert.rejects(open().state({ ...sum, initial: 0.5, codec: { encode: Math.floor, decode: Number } }), error);
});

test("a buyer tolerates nothing if its codec loses a part of the count", async (context) => {
  warningsOf(context);
  const { stream, open } = await setUp();
  await stream.append(added(1));
  const counts = { uses: MINE[0]!, left: (left: number) => left };
  const codec = { encode: () => 2, decode: Number };
  const stock = { ...sum, initial: 2, apply: (left: number) => left - 1, counts, codec };
  const sold = await stream.decide(stock, async (left) => {
    if (left < 1) return [];
    await open().append(added(1));
    return added(1);
  });
  assert.equal(sold, undefined);
});

test("a call ends with its signal although its decision hangs, also as a repeat", async () => {
  const { stream } = await setUp();
  await stream.decide(sum, () => added(1), { commandId: "used" });
  for (const [subject, commandId] of [[sum], [MINE], [sum, "used"], [MINE, "used"]] as const) {
    const stop = new AbortController();
    const hang = () => new Promise<never>(() => setImmediate(() => stop.abort()));
    await assert.rejects(stream.decide(subject as typeof sum, hang, { commandId, signal: stop.signal }), {
      name: "AbortError",
    });
  }
});

test("a fold that fails leaves its progress to the next call", async () => {
  const { stream, faulty } = await setUp();
  for (const length of [700, 500]) await stream.append(added(...Array(length).fill(1)));
  const client = faulty([(forward) => forward(), refuse(400, "invalid")]);
  let calls = 0;
  const counted = { ...sum, apply: (total: number) => (calls++, total + 1) };
  await assert.rejects(client.state(counted), { code: "invalid" });
  calls = 0;
  assert.equal(await client.state(counted), 1_200);
  assert.ok(calls < 1_000);
});

test("a codec that loses a part of the state makes it slow, but not wrong", async (context) => {
  const warnings = warningsOf(context);
  const { stream, open } = await setUp();
  const lossy = { ...sum, codec: { encode: Math.floor, decode: Number } };
  for (const round of [1, 2]) {
    await stream.append(added(...Array(11).fill(0.5)));
    assert.deepEqual([await stream.state(lossy), await open().state(lossy)], [5.5 * round, 5.5 * round]);
  }
  assert.match(warnings()[0]!, /codec that does not bring its state back/);
});

test("shared objects survive a codec and a cycle, and those of the initial state are copies", async (context) => {
  const warnings = warningsOf(context);
  const { stream, open } = await setUp();
  type Node = { hits: number; self?: Node };
  const graph: Model<Map<string, Node>, Added> = {
    name: "graph",
    version: 1,
    query: MINE,
    initial: new Map(),
    apply(nodes) {
      const node = nodes.get("first") ?? { hits: 0 };
      node.self ??= node;
      node.self.hits++;
      return nodes.has("first") ? nodes : nodes.set("first", node).set("second", node);
    },
    codec: { encode: (nodes) => [...nodes], decode: (json) => new Map(json as [string, Node][]) },
  };
  for (const hits of [10, 20]) {
    await stream.append(added(...range(10)));
    assert.equal((await open().state(graph)).get("second")?.hits, hits);
  }
  assert.deepEqual(warnings(), []);
  const initial: number[][] = Array(2).fill([]);
  const apply = (rows: number[][], { data }: Added) => (rows[0]!.push(data), rows);
  const rows = await stream.state({ name: "rows", version: 1, query: MINE, initial, apply });
  assert.deepEqual([rows.map(({ length }) => length), warnings().length], [[20, 0], 1]);
});

test("a trial gets the events as a read returns them", async () => {
  const stream = new EventStream((await setUp()).options);
  const tried: StoredEvent[] = [];
  const model: Model<null> = {
    name: "all",
    version: 1,
    query: [],
    initial: null,
    apply: (_, event) => (tried.push(event), null),
  };
  const events = [
    { type: "dated", data: { at: new Date(0), unset: undefined }, metadata: { trace: "1" } },
    { type: "json", data_base64: btoa("[1]") },
    { type: "bytes", data_base64: "/w==" },
  ];
  await stream.decide(model, () => events, { commandId: "trial" });
  const timeless = (events: StoredEvent[]) => events.map((event) => ({ ...event, timestamp: 0 }));
  assert.deepEqual(timeless(tried), timeless((await stream.read()).events));
});

test("the provisional time of an event is not before that of the last one", async () => {
  const store = new MemoryStore();
  const stream = store.open<Added>();
  store.advance(3_600_000);
  await stream.append(added(1));
  const apply = (last: number, { timestamp }: StoredEvent) => (timestamp >= last ? timestamp : assert.fail("earlier"));
  assert.ok(await stream.decide({ ...sum, apply }, () => added(2)));
});

test("a capacity takes its arguments in both orders, and warns when it frees an erased unit", async (context) => {
  const warnings = warningsOf(context);
  const { stream, open } = await setUp();
  await stream.append(added(1));
  await stream.erase(MINE);
  const seats = capacity(5, { tags: [TAG] });
  const skipping = open({ erased: "skip" });
  assert.deepEqual([await stream.state(seats), await skipping.state({ ...seats, erased: "deliver" })], [4, 4]);
  assert.deepEqual(warnings(), []);
  assert.equal(await skipping.state(capacity({ tags: [TAG] }, 5)), 5);
  assert.match(warnings()[0]!, /frees the unit/);
});

test("a reaction can build its query and its events from the tags of its event", async (context) => {
  const warnings = warningsOf(context);
  const store = new MemoryStore();
  const shop = store.open();
  await shop.subscribe("deadline", { url: "https://shop.invalid/", query: [{ types: ["placed"] }] });
  for (const order of ["order:1", "order:2"]) {
    await shop.decide([{ tags: [order] }], () => [{ type: "placed", tags: [order] }], { commandId: `place-${order}` });
  }
  await shop.append([{ type: "paid", tags: ["order:1"] }]);
  const deadline = ({ tags }: StoredEvent) =>
    shop.decide([{ types: ["paid"], tags }], (paid) => (paid.length > 0 ? [] : [{ type: "cancelled", tags }]));
  await store.deliver(shop.webhookHandler({ deadline }));
  const { events } = await shop.read([{ types: ["cancelled"] }]);
  assert.deepEqual(
    events.map(({ tags }) => tags),
    [["order:2"]],
  );
  assert.equal((await shop.read([{ tags: ["order:1", "command:place-order:1"] }])).events.length, 1);
  assert.match(warnings()[0]!, /only the events of one command/);
});

/** A stream with the event of a command, and the tags that a read returns for it. */
async function placed() {
  const stream = new EventStream((await setUp()).options);
  await stream.decide(MINE, () => added(1), { commandId: "place" });
  return { stream, tags: (await stream.last()).event!.tags };
}

test("a condition with copied tags finds the event that has copied them", async () => {
  const { stream, tags } = await placed();
  const ship = () => stream.append([{ type: "shipped", tags }], { failIfEventsMatch: [{ types: ["shipped"], tags }] });
  assert.deepEqual([await codeOf(ship()), await codeOf(ship())], ["ok", "condition_failed"]);
});

test("an event keeps the tag of a command for which its decision asks", async () => {
  const { stream, tags } = await placed();
  const query = [{ types: ["mailed"], tags: ["command:place"] }];
  const mails = { name: "mails", version: 1, query, initial: 0, apply: (count: number) => count + 1 };
  const mail = () => stream.decide(mails, (count) => (count > 0 ? [] : [{ type: "mailed", tags }]));
  await mail();
  await mail();
  assert.equal((await stream.read([{ types: ["mailed"] }])).events.length, 1);
});

test("a read with the tags of an event is not limited to its command, and an erasure is refused", async (context) => {
  const warnings = warningsOf(context);
  const { stream, tags } = await placed();
  await stream.append(added(2));
  assert.deepEqual([(await stream.read([{ tags }])).events.length, warnings().length], [2, 0]);
  await assert.rejects(stream.erase([{ tags }]), { code: "invalid", message: /positions/ });
});

test("a decision on a query stores an event with an id once", async () => {
  const { stream } = await setUp();
  const charge = () => stream.decide(MINE, () => [{ type: "added", tags: [TAG], data: 1, id: "charge" }]);
  assert.deepEqual([(await charge())?.isRepeat, (await charge())?.isRepeat], [false, true]);
  assert.deepEqual(numbers(await stream.read()), [1]);
});

test("a misspelt option fails a command before it stores anything", async () => {
  const { stream } = await setUp();
  // @ts-expect-error There is no such option.
  const deciding = stream.decide(sum, () => added(1), { commandID: "c1" });
  await assert.rejects(deciding, { name: "TypeError", message: /no option "commandID", only commandId/ });
  assert.deepEqual((await stream.read()).events, []);
});

test("the error of a command does not reach those that wait for it", async () => {
  const { stream } = await setUp();
  await stream.append(range(3).map((guest) => ({ type: "added", tags: [`guest:${guest}`], data: 1 })));
  await stream.erase([{ tags: ["guest:0"] }]);
  const seats = capacity({ tags: [TAG] }, 9);
  const book = (guest: number) =>
    stream.decide({ seats, wallet: { ...sum, query: [{ tags: [`guest:${guest}`] }] } }, () => added(1));
  assert.deepEqual(await Promise.all(range(3).map((guest) => codeOf(book(guest)))), ["event_erased", "ok", "ok"]);
});

test("commands go on when the one before them never ends", async () => {
  const { open } = await setUp();
  const stream = open({ timeoutMs: 12_000 });
  const stuck = gate();
  const first = stream.decide(sum, () => stuck.opened.then(() => []));
  await Promise.all(range(3).map(() => stream.decide(sum, (total) => added(total + 1))));
  assert.deepEqual(numbers(await stream.read()), [1, 2, 4]);
  stuck.open();
  await first;
});

test("a fold whose own events keep being erased fails when its time is over", async () => {
  const { options } = await setUp();
  let erased = 0;
  const fetch = async (url: string) => {
    const isFirst = !new URL(url).searchParams.has("after");
    const events = isFirst ? [{ position: erased++, type: "added", tags: [TAG], erased: true }] : [];
    const page = { events, head: isFirst ? 999 : 1_000, has_more: isFirst, oldest: 0, history: "h" };
    return Response.json({ ...page, edition: `${erased}-${isFirst}` });
  };
  const stream = new EventStream<Added>({ ...options, fetch, erased: "skip", timeoutMs: 50 });
  await assert.rejects(
    stream.decide(sum, () => added(1)),
    { code: "other_edition", message: /each attempt/ },
  );
});

test("dropStates fails if a gateway blocks its method", async () => {
  const { faulty } = await setUp();
  const blocked = async () => new Response("Not allowed", { status: 405 });
  await assert.rejects(faulty([blocked]).dropStates(), { code: "gateway" });
});

testOfLeat("a write follows a redirect only if that keeps its method", async (context) => {
  const { stream, open } = await setUp();
  let status = 0;
  // The token goes only to the origin of the first request.
  const gateway = createServer(async (request, response) => {
    const { method, url: path = "", headers } = request;
    const body = method === "GET" ? undefined : Buffer.concat(await request.toArray());
    if (!path.startsWith("/new")) return void response.writeHead(status, { location: `/new${path}` }).end();
    const forwarded = { authorization: headers.authorization!, "content-type": "application/json" };
    const answer = await fetch(url + path.slice("/new".length), { method, body, headers: forwarded });
    response.writeHead(answer.status).end(await answer.text());
  });
  await once(gateway.listen(0, "127.0.0.1"), "listening");
  context.after(() => gateway.close().closeAllConnections());
  const moved = open({ url: `http://127.0.0.1:${(gateway.address() as AddressInfo).port}` });
  for (status of [301, 302, 303]) {
    const refusal = { name: "LeatError", code: "redirect", status, message: /redirect to \/new\/v1/ };
    await assert.rejects(moved.append(added(status)), refusal);
    await assert.rejects(moved.setUp(), refusal);
    assert.deepEqual(numbers(await moved.read()), []);
  }
  for (status of [307, 308]) await moved.append(added(status));
  assert.deepEqual(numbers(await stream.read()), [307, 308]);
});
