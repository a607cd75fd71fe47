// Consumers of the feed, and their checkpoints.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";
import { EmmettError, getInMemoryDatabase, inMemorySingleStreamProjection } from "@event-driven-io/emmett";
import { ErasedEventError, getLeatEventStore, MissingEventsError } from "leat-emmett";
import type { ErasedEvent, LeatConsumer, LeatEventStore } from "leat-emmett";
import { added, call, freshOptions, loseResponse, proxy, range } from "./support.js";
import type { Added } from "./support.js";

type Settings = Partial<Omit<Parameters<LeatConsumer<Added>["reactor"]>[0], "eachBatch">>;

async function setUp(...numbers: number[]) {
  const options = freshOptions();
  const store = getLeatEventStore(options);
  await store.setUp();
  await store.appendToStream("a", added(...numbers));
  return { options, store };
}

/** What a new consumer gets. */
async function consume(store: LeatEventStore, settings: Settings = {}): Promise<number[]> {
  const seen: number[] = [];
  const consumer = store.consumer<Added>();
  consumer.reactor({ processorId: "test", eachMessage: ({ data }: Added) => void seen.push(data.n), ...settings });
  await consumer.catchUp();
  return seen;
}

test("a consumer gets all events in order, and the next one continues after them", async () => {
  const { store } = await setUp(...range(1_000));
  await store.appendToStream("b", added(1_000));
  await store.appendToStream("a", added(1_001));
  assert.deepEqual(await consume(store), range(1_002));
  assert.deepEqual(await consume(store), []);
  await store.appendToStream("b", added(1_002));
  assert.deepEqual(await consume(store), [1_002]);
  assert.deepEqual(await consume(store, { version: 2 }), range(1_003));
});

test("a projector follows new events until it is stopped, with a token for records only", async () => {
  const { options } = await setUp(1);
  const scope = {
    basins: { prefix: options.basin },
    streams: { prefix: "" },
    op_groups: { stream: { read: true, write: true } },
  };
  const { access_token: accessToken } = await call("POST", "access-tokens", { id: options.basin, scope });
  const store = getLeatEventStore({ ...options, accessToken });
  const seen = new EventEmitter();
  const consumer = store.consumer<Added>();
  consumer.projector({
    processorId: "test",
    projection: { canHandle: ["Added"], handle: (events) => void seen.emit("event", ...events) },
  });
  const running = consumer.start();
  await once(seen, "event");
  const [[event]] = await Promise.all([once(seen, "event"), store.appendToStream("b", added(2))]);
  const [stored] = (await store.readStream("b")).events;
  assert.deepEqual(event, { ...stored, metadata: { ...stored?.metadata, globalPosition: 3n, checkpoint: 3n } });
  await consumer.stop();
  assert.equal(consumer.isRunning, false);
  await running;
  assert.deepEqual(await consume(store), []);
});

test("an event whose handler fails is delivered again, and those before it are not", async () => {
  const { store } = await setUp(1, 2, 3);
  await assert.rejects(
    consume(store, { eachMessage: ({ data }: Added) => assert.equal(data.n, 1, "thrown") }),
    /thrown/,
  );
  await assert.rejects(
    consume(store, { eachMessage: () => ({ type: "STOP", error: new EmmettError("returned") }) }),
    /returned/,
  );
  assert.deepEqual(await consume(store, { stopAfter: () => true }), [2]);
  assert.deepEqual(await consume(store), [3]);
});

test("startFrom moves the checkpoint, and a processor can keep its own", async () => {
  const { store } = await setUp(1, 2);
  assert.deepEqual(await consume(store, { startFrom: "END" }), []);
  await store.appendToStream("a", added(3));
  assert.deepEqual(await consume(store, { startFrom: "END" }), [3]);
  assert.deepEqual(await consume(store, { startFrom: "BEGINNING" }), [1, 2, 3]);
  let lastCheckpoint = 1n;
  const save = async ({ message }: { message: { metadata: { globalPosition: bigint } } }) =>
    ({ success: true, newCheckpoint: (lastCheckpoint = message.metadata.globalPosition) }) as const;
  assert.deepEqual(
    await consume(store, { checkpoints: { read: async () => ({ lastCheckpoint }), store: save } }),
    [2, 3],
  );
  assert.equal(lastCheckpoint, 3n);
  await assert.rejects(
    consume(store, { startFrom: "END", checkpoints: { read: async () => ({ lastCheckpoint }), store: save } }),
    /skips events/,
  );
  await assert.rejects(consume(store, { startFrom: { lastCheckpoint: 50n } }), /beyond the end of the feed/);
  assert.deepEqual(await consume(store), []);
});

test("a follower repeats a read that breaks after it has waited for longer than timeoutMs", async (context) => {
  const { options } = await setUp(1);
  const now = performance.now.bind(performance);
  let waitedMs = 0;
  context.mock.method(performance, "now", () => now() + waitedMs);
  const url = await proxy(context, [], async (forward) => {
    const response = await forward();
    if (waitedMs > 0 || !response.url.includes("wait=")) return response;
    waitedMs = 19_500;
    return undefined;
  });
  const consumer = getLeatEventStore({ ...options, url, timeoutMs: 19_000 }).consumer<Added>();
  consumer.reactor({ processorId: "test", eachMessage: () => {}, stopAfter: () => true });
  await consumer.start();
  assert.ok(waitedMs > 0, "the fault was not applied");
});

test("a follower learns a wait that fits its gateway, and reports no outage", async (context) => {
  const { options, store } = await setUp(1);
  const warn = context.mock.method(console, "warn", () => {});
  const now = performance.now.bind(performance);
  const send = fetch;
  let cuts = 0;
  context.mock.method(performance, "now", () => now() + 15_000 * cuts);
  context.mock.method(globalThis, "fetch", async (request: Request, init: RequestInit) => {
    const waitSecs = Number(new URL(request.url).searchParams.get("wait"));
    if (waitSecs >= 15) {
      cuts++;
      return new Response("<html>", { status: 524 });
    }
    if (waitSecs > 0) await store.appendToStream("a", added(2));
    return send(request, init);
  });
  const consumer = getLeatEventStore(options).consumer<Added>();
  consumer.reactor({ processorId: "test", eachMessage: () => {}, stopAfter: ({ data }: Added) => data.n === 2 });
  await consumer.start();
  assert.deepEqual([cuts, warn.mock.callCount()], [2, 0]);
});

test("a handler that fails without an error stops the consumer, and gets its event again", async () => {
  const { store } = await setUp(1, 2);
  for (const thrown of [undefined, null, 0, ""]) {
    const fail = () => Promise.reject(thrown);
    const consumer = store.consumer<Added>();
    consumer.projector({ processorId: "test", projection: { canHandle: ["Added"], handle: fail } });
    await assert.rejects(consumer.catchUp());
    await assert.rejects(consume(store, { eachMessage: fail }));
  }
  await assert.rejects(consume(store, { eachMessage: () => Promise.reject() }), /failed without an error/);
  assert.deepEqual(await consume(store), [1, 2]);
});

test("a handler that returns STOP has not failed its transaction, so the same consumer goes on", async () => {
  const { store } = await setUp(1, 2, 3);
  const errors = [undefined, new EmmettError("returned")];
  const seen: number[] = [];
  const consumer = store.consumer<Added>();
  consumer.reactor({
    processorId: "test",
    eachMessage: ({ data }: Added) => ({ type: "STOP", error: errors[seen.push(data.n) - 1] }),
    checkpoints: {
      read: async () => ({ lastCheckpoint: null }),
      store: async ({ message }) => ({ success: true, newCheckpoint: message.metadata.globalPosition }),
    },
  });
  await consumer.catchUp();
  await assert.rejects(consumer.catchUp(), /returned/);
  await consumer.catchUp();
  assert.deepEqual(seen, [1, 2, 3]);
});

test("a consumer does not skip an event whose transaction has failed", async () => {
  const { store } = await setUp(1, 2);
  const failures = ["handler", "commit"];
  const fail = (step: string) => {
    if (failures[0] === step) throw new Error(failures.shift());
  };
  let committed = { lastCheckpoint: null as bigint | null, seen: [] as number[] };
  let pending = committed;
  const settings: Settings = {
    eachMessage: ({ data }: Added) => {
      fail("handler");
      pending.seen.push(data.n);
    },
    checkpoints: {
      read: async () => committed,
      store: async ({ message }) => ({
        success: true,
        newCheckpoint: (pending.lastCheckpoint = message.metadata.globalPosition),
      }),
    },
    processingScope: async (handler, context) => {
      pending = structuredClone(committed);
      const result = await handler(context);
      if (pending.seen.length > 0) fail("commit");
      committed = pending;
      return result;
    },
  };
  const consumer = store.consumer<Added>();
  consumer.reactor({ processorId: "test", eachMessage: () => {}, ...settings });
  for (const error of [/handler/, /commit/, /Create a new consumer/]) await assert.rejects(consumer.catchUp(), error);
  await consume(store, settings);
  assert.deepEqual(committed.seen, [1, 2]);
});

test("a checkpoint notices a second process, and does not take its own lost response for one", async (context) => {
  const { options, store } = await setUp(1);
  assert.deepEqual(await consume(getLeatEventStore({ ...options, url: await proxy(context, [loseResponse]) })), [1]);
  await store.appendToStream("a", added(2));
  await assert.rejects(
    consume(store, { eachMessage: async () => assert.deepEqual(await consume(store), [2]) }),
    /Another process/,
  );
});

test("a processor refuses the checkpoint of another basin, and leaves it as it is", async () => {
  const { options, store } = await setUp(1);
  assert.deepEqual(await consume(store, { startFrom: "END" }), []);
  const other = getLeatEventStore({ ...freshOptions(), checkpointBasin: `${options.basin}-checkpoints` });
  await other.setUp();
  await other.appendToStream("a", added(7, 8, 9));
  for (const startFrom of [undefined, "BEGINNING"] as const) {
    await assert.rejects(consume(other, { startFrom }), new RegExp(`belongs to the basin ${options.basin}.*its own`));
  }
  assert.deepEqual(await consume(other, { processorId: "other" }), [7, 8, 9]);
  await store.appendToStream("a", added(2));
  assert.deepEqual(await consume(store), [2]);
});

test("a processor continues at a checkpoint that names no basin", async () => {
  const { options, store } = await setUp(1);
  await consume(store);
  const basin = `basin=${options.basin}-checkpoints`;
  const { streams } = await call("GET", `streams?${basin}`);
  const path = `streams/${encodeURIComponent(streams[0].name)}/records?${basin}`;
  const { headers, body } = (await call("GET", `${path}&tail_offset=2`)).records[0];
  await call("POST", path, { records: [{ headers, body: JSON.stringify({ ...JSON.parse(body), basin: undefined }) }] });
  await store.appendToStream("a", added(2));
  assert.deepEqual(await consume(store), [2]);
});

test("setUp adds a feed with the earlier events and infinite retention, and a consumer notices its replacement", async () => {
  const options = freshOptions();
  const store = getLeatEventStore(options);
  for (const basin of [options.basin, `${options.basin}-checkpoints`]) await call("POST", "basins", { basin });
  await store.appendToStream("a", added(1));
  await assert.rejects(consume(store), /no feed named "\$all"/);
  await store.setUp();
  assert.deepEqual(await consume(store), [1]);
  assert.deepEqual((await call("GET", `basins/${options.basin}/feed`)).retention_policy, { infinite: {} });
  await call("DELETE", `basins/${options.basin}/feed`);
  await store.setUp();
  await assert.rejects(consume(store), /belongs to a feed that was replaced/);
});

test("a feed without bodies delivers the events that were not deleted", async () => {
  const options = freshOptions();
  const store = getLeatEventStore(options);
  await call("POST", "basins", { basin: options.basin });
  await call("PUT", `basins/${options.basin}/feed`, { bodies: false, retention_policy: { infinite: {} } });
  await store.setUp();
  await store.appendToStream("deleted", added(1, 2));
  await store.appendToStream("kept", added(3));
  await call("DELETE", `streams/deleted?basin=${options.basin}`);
  await store.appendToStream("deleted", added(4));
  assert.deepEqual(await consume(store), [3, 4]);
});

test("expired and lost events stop a consumer", async (context) => {
  const { options } = await setUp(1, 2);
  const edits: ((text: string) => string)[] = [
    (text) => JSON.stringify({ records: JSON.parse(text).records.slice(2) }),
    (text) => text.replace('"record"', '"lost"'),
    (text) => text.replace('"leat-type","record"', '"leat-lost","true"'),
  ];
  for (const edit of edits) {
    const url = await proxy(context, [], async (forward) => {
      const response = await forward();
      return response.ok && response.url.includes("all/records")
        ? Response.json(JSON.parse(edit(await response.text())))
        : response;
    });
    const isExplained = (error: unknown) =>
      error instanceof MissingEventsError && error.message.includes("lastCheckpoint: 1n");
    await assert.rejects(consume(getLeatEventStore({ ...options, url })), isExplained);
  }
});

test("a read and a consumer get the same events for the records of other writers", async () => {
  const { options, store } = await setUp();
  const placed = {
    headers: [
      ["type", "placed"],
      ["command", "c1"],
      ["command", "c2"],
    ],
    body: '{"cents":3200}',
  };
  const records = [placed, { headers: [["", "fence"]] }, { body: '{"data":1}' }, { body: "text" }, { body: "[1]" }];
  await call("POST", `streams/s/records?basin=${options.basin}`, { records });
  await call("POST", `streams/s/events?basin=${options.basin}`, {
    events: [{ type: "paid", tags: ["a", "b"], id: "p1" }],
  });
  const event = (type: string, data: object, version: bigint, more = {}) => ({
    kind: "Event",
    type,
    data,
    metadata: { messageId: `s:${version - 1n}`, streamName: "s", streamPosition: version, ...more },
  });
  const expected = [
    event("placed", { cents: 3200 }, 1n, { command: "c1" }),
    event("LeatRecord", { data: 1 }, 3n),
    event("LeatRecord", { body: "text" }, 4n),
    event("LeatRecord", { body: "[1]" }, 5n),
    event("paid", {}, 6n, { tags: ["a", "b"], messageId: "p1" }),
  ];
  assert.deepEqual((await store.readStream("s")).events, expected);
  const seen: unknown[] = [];
  await consume(store, { eachMessage: (event: unknown) => void seen.push(event) });
  const inFeed = ({ metadata, ...rest }: ReturnType<typeof event>) => ({
    ...rest,
    metadata: { ...metadata, globalPosition: metadata.streamPosition, checkpoint: metadata.streamPosition },
  });
  assert.deepEqual(seen, expected.map(inFeed));
});

test("an in-memory projection continues in its database, and is built again in a new one", async () => {
  const { store } = await setUp(1, 2);
  const projection = inMemorySingleStreamProjection<{ sum: number }, Added>({
    collectionName: "sums",
    canHandle: ["Added"],
    evolve: (document: { sum: number } | null, { data }: Added) => ({ sum: (document?.sum ?? 0) + data.n }),
  });
  const project = async (database?: ReturnType<typeof getInMemoryDatabase>) => {
    const consumer = store.consumer<Added>();
    consumer.projector({ processorId: "sums", projection, connectionOptions: database && { database } });
    await consumer.catchUp();
    return (await database?.collection<{ sum: number }>("sums").findOne())?.sum;
  };
  await assert.rejects(project(), /give the projector connectionOptions/);
  const database = getInMemoryDatabase();
  assert.equal(await project(database), 3);
  await store.appendToStream("a", added(4));
  assert.deepEqual([await project(database), await project(getInMemoryDatabase())], [7, 7]);
});

test("connectionOptions replace neither the processingScope of a projector nor its checkpoint", async () => {
  const { store } = await setUp(1, 2);
  const seen: unknown[] = [];
  for (let run = 0; run < 2; run++) {
    const consumer = store.consumer<Added>();
    consumer.projector({
      processorId: "own",
      projection: { canHandle: ["Added"], handle: (events, { scope }) => void seen.push([scope, events[0]?.data.n]) },
      processingScope: async (handler) => handler({ scope: "own" }),
      connectionOptions: { database: getInMemoryDatabase() },
    });
    await consumer.catchUp();
  }
  assert.deepEqual(seen, [
    ["own", 1],
    ["own", 2],
  ]);
});

test("setUp warns about a feed that forgets", async (context) => {
  const { mock } = context.mock.method(process, "emitWarning", () => {});
  const { options, store } = await setUp();
  assert.equal(mock.callCount(), 0);
  await call("PUT", `basins/${options.basin}/feed`, { retention_policy: { age: 600 } });
  await store.setUp();
  assert.match(String(mock.calls[0]?.arguments[0]), /deletes events after 600 seconds.*PUT \/v1\/basins/);
});

for (const bodies of [true, false]) {
  test(`an erased event is an error, or is delivered or skipped on request, if the feed has bodies: ${bodies}`, async () => {
    const options = freshOptions();
    const [strict, skipping] = [getLeatEventStore(options), getLeatEventStore({ ...options, erased: "skip" })];
    await call("POST", "basins", { basin: options.basin });
    await call("PUT", `basins/${options.basin}/feed`, { bodies, retention_policy: { infinite: {} } });
    await strict.setUp();
    await strict.appendToStream("a", added(1, 2, 4, 8));
    assert.deepEqual(await consume(strict, { processorId: "before" }), [1, 2, 4, 8]);
    await call("POST", `streams/a/erase?basin=${options.basin}`, { positions: [1, 3] });
    await assert.rejects(strict.readStream("a"), /Version 2 of "a" was erased.*erased: "deliver"/);
    await assert.rejects(consume(strict), ErasedEventError);
    assert.deepEqual(await consume(skipping), [4]);
    const sum = await skipping.aggregateStream("a", {
      initialState: () => 0,
      evolve: (sum: number, { data }: Added) => sum + data.n,
    });
    assert.deepEqual(sum, { state: 5, currentStreamVersion: 4n, streamExists: true });
    await assert.rejects(strict.appendToStream("a", added(0), { expectedStreamVersion: 3n }), { current: "4" });

    await call("POST", `streams/a/events?basin=${options.basin}`, {
      events: [{ type: "Moved", tags: ["person:7"], data: { to: "Oslo" } }],
    });
    await call("POST", `streams/a/erase?basin=${options.basin}`, { query: [{ tags: ["person:7"] }] });
    const delivering = getLeatEventStore({ ...options, erased: "deliver" });
    const contentOf = (event: Added | ErasedEvent) =>
      event.type === "LeatErased" ? [event.data.type, ...event.data.tags] : event.data.n;
    const expected = [1, ["Added"], 4, ["Added"], ["Moved", "person:7"]];
    assert.deepEqual((await delivering.readStream<Added | ErasedEvent>("a")).events.map(contentOf), expected);
    const consumed: unknown[] = [];
    const consumer = delivering.consumer<Added | ErasedEvent>();
    consumer.reactor({
      processorId: "delivered",
      eachMessage: (event: Added | ErasedEvent) => void consumed.push(contentOf(event)),
    });
    await consumer.catchUp();
    assert.deepEqual(consumed, expected);
  });
}

const { LEAT_BINARY = "", LEAT_TEST_FOLDER: cwd, LEAT_TEST_FOLDER_URL = "" } = process.env;

test(
  "after a restore, a checkpoint is refused and a new processor gets all events",
  { skip: !cwd && "it needs the store" },
  async () => {
    const options = { ...freshOptions(), url: LEAT_TEST_FOLDER_URL };
    const store = getLeatEventStore(options);
    await store.setUp();
    await store.appendToStream("a", added(1, 2));
    const leat = (...parameters: string[]) =>
      promisify(execFile)(LEAT_BINARY, [...parameters, "--store", "./store", options.basin], { cwd, env: {} });
    await consume(store);
    await leat("backup", "--to", `./${options.basin}`);
    await call("DELETE", `basins/${options.basin}/feed`, undefined, options.url);
    await leat("restore", "--from", `./${options.basin}`, "--yes");
    await assert.rejects(consume(store), /If the basin was restored/);
    assert.deepEqual(await consume(store, { version: 2 }), [1, 2]);
    assert.deepEqual(await consume(store, { version: 2 }), []);
  },
);

test("the options of other stores are refused", () => {
  const options = freshOptions();
  assert.throws(() => getLeatEventStore({ ...options, ...{ projections: [] } }), /has no option "projections"/);
  // The compiler refuses options, but JavaScript does not.
  const consumerWith = getLeatEventStore(options).consumer as (options?: unknown) => LeatConsumer<Added>;
  for (const given of [undefined, null, {}, { from: undefined }]) consumerWith(given);
  const message = /but got from\..*all streams.*metadata\.streamName/;
  assert.throws(() => consumerWith({ from: { stream: "a" } }), { name: "TypeError", message });
  assert.throws(() => consumerWith({ consumerId: "mails", processors: [] }), /but got consumerId, processors\./);
});
