// Reads and appends, also with lost requests and responses.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { CommandHandler, ExpectedVersionConflictError, getInMemoryEventStore } from "@event-driven-io/emmett";
import { NO_CONCURRENCY_CHECK, STREAM_DOES_NOT_EXIST, STREAM_EXISTS } from "@event-driven-io/emmett";
import type { Event, EventStore } from "@event-driven-io/emmett";
import { getLeatEventStore, MissingEventsError, UnknownOutcomeError } from "leat-emmett";
import { added, call, freshOptions, loseRequest, loseResponse, numbersOf, proxy, range, redirect } from "./support.js";
import type { Added, Fault } from "./support.js";

const options = freshOptions();
const { basin } = options;
const store = getLeatEventStore(options);
await call("POST", "basins", { basin, config: { create_stream_on_append: true } });
// This expires while the other tests run.
await call("POST", `streams?basin=${basin}`, { stream: "short", config: { retention_policy: { age: 1 } } });
await store.appendToStream("short", added(1));
const sum = { initialState: () => 0, evolve: (state: number, { data }: Added) => state + data.n };

test("versions, ranges and conflicts are those of the in-memory store of Emmett", async () => {
  const conflict = (error: unknown) =>
    error instanceof ExpectedVersionConflictError ? error.message : Promise.reject(error);
  const observe = async (store: EventStore) => {
    const seen: unknown[] = [await store.readStream("same"), await store.aggregateStream("same", sum)];
    const versions = [
      STREAM_EXISTS,
      1n,
      STREAM_DOES_NOT_EXIST,
      STREAM_DOES_NOT_EXIST,
      0n,
      2n,
      3n,
      9n,
      STREAM_EXISTS,
      NO_CONCURRENCY_CHECK,
      undefined,
    ];
    for (const [n, expectedStreamVersion] of versions.entries()) {
      seen.push(
        await store.appendToStream("same", added(n, n + 100), { expectedStreamVersion }).catch(conflict),
        await store.streamExists("same"),
      );
    }
    const reads = [
      {},
      { from: 3n },
      { to: 4n },
      { from: 2n, to: 2n },
      { from: 1n, maxCount: 2n },
      { from: 50n },
      { to: 50n },
    ];
    for (const read of [...reads, { to: 1n, expectedStreamVersion: 10n }, { expectedStreamVersion: 9n }]) {
      try {
        const { events, ...rest } = await store.readStream("same", read);
        seen.push(
          rest,
          events.map((event) => ({ ...event, metadata: [event.metadata.streamName, event.metadata.streamPosition] })),
        );
      } catch (error) {
        seen.push(await conflict(error));
      }
    }
    return [
      ...seen,
      await store.aggregateStream("same", sum),
      await store.aggregateStream("same", { ...sum, read: { to: 3n } }),
    ];
  };
  assert.deepEqual(await observe(store), await observe(getInMemoryEventStore()));
});

test("a stream that is longer than one read is read completely", async () => {
  await store.appendToStream("long", added(...range(1_000)));
  await store.appendToStream("long", added(1_000, 1_001));
  assert.deepEqual(await numbersOf(store, "long"), range(1_002));
  const rest = await store.aggregateStream("long", { ...sum, read: { from: 1_001n } });
  assert.deepEqual(rest, { state: 1_001, currentStreamVersion: 1_002n, streamExists: true });
});

test("an empty batch and one that is too large store nothing", async () => {
  assert.deepEqual(await store.appendToStream("none", []), { nextExpectedStreamVersion: 0n, createdNewStream: false });
  await assert.rejects(store.appendToStream("none", [], { expectedStreamVersion: 1n }), ExpectedVersionConflictError);
  await assert.rejects(store.appendToStream("none", added(...range(1_001))), /more than 1000/);
  assert.equal(await store.streamExists("none"), false);
});

test("metadata is kept, events are cast down and up, and the hook gets what a reader gets", async () => {
  type Dated = Event<"Größe", { at: Date }, { user: string }>;
  type Stored = Event<"Größe", { ms: number }, { user: string }>;
  const downcast = (event: Dated): Stored => ({ ...event, data: { ms: event.data.at.getTime() } });
  const upcast = (event: Stored): Dated => ({ ...event, data: { at: new Date(event.data.ms) } });
  const published: unknown[] = [];
  const hooked = getLeatEventStore({
    ...options,
    hooks: { onAfterCommit: (events) => void published.push(...events) },
  });
  const event: Dated = { type: "Größe", data: { at: new Date(5) }, metadata: { user: "Zoë" } };
  await hooked.appendToStream("cast", [event], { schema: { versioning: { downcast } } });
  const { events } = await store.readStream("cast", { schema: { versioning: { upcast } } });
  assert.deepEqual(
    events.map(({ data, metadata }) => [data, metadata.user]),
    [[event.data, "Zoë"]],
  );
  assert.deepEqual(published, events);
});

test("simultaneous commands see each other, and appends without a version all succeed", async () => {
  const handle = CommandHandler<number, Added>({ ...sum, retry: { onVersionConflict: true } });
  await Promise.all(range(3).map(() => handle(store, "commands", (state) => added(state + 1))));
  assert.deepEqual(await numbersOf(store, "commands"), [1, 2, 4]);
  await Promise.all(range(3).map((n) => store.appendToStream("any", added(n))));
  assert.deepEqual((await numbersOf(store, "any")).sort(), range(3));
});

test("streams get infinite retention, however the basin creates them", async () => {
  for (const config of [{}, { create_stream_on_append: true }, { create_stream_on_read: true }]) {
    const other = freshOptions();
    await call("POST", "basins", { basin: other.basin, config });
    await assert.rejects(
      getLeatEventStore(other).appendToStream("t", added(1), { expectedStreamVersion: 1n }),
      ExpectedVersionConflictError,
    );
    await getLeatEventStore(other).appendToStream("s", added(1));
    assert.deepEqual((await call("GET", `streams/s?basin=${other.basin}`)).retention_policy, { infinite: {} });
  }
});

test("no error quotes a token or a password", async () => {
  const urls = ["http://a:secret@b", "http://a:secret/1@b", "http://b/?link=secret"].map((url) => ({ url }));
  const wrong = [{ accessToken: "secret-1\nsecret-2\n" }, { accessToken: "secret€" }, ...urls];
  for (const setting of wrong) {
    const isNamed = (error: Error) => error.message.startsWith(`${Object.keys(setting)} must`);
    assert.throws(
      () => getLeatEventStore({ ...options, ...setting }),
      (error: Error) => isNamed(error) && !inspect(error).includes("secret"),
    );
  }
  const padded = getLeatEventStore({ ...options, accessToken: `\n ${options.accessToken}\r\n` });
  assert.equal(await padded.streamExists("missing"), false);
});

test("wrong settings are named", async () => {
  assert.throws(() => getLeatEventStore({ ...options, url: "" }), /url must begin/);
  assert.throws(() => getLeatEventStore({ ...options, checkpointBasin: basin }), /must differ/);
  assert.throws(() => getLeatEventStore({ ...options, erased: "yes" as never }), /erased must be/);
  await assert.rejects(store.readStream(".."), /cannot be the name/);
  for (const name of ["ü".repeat(257), "a\0b", "😀".slice(0, 1)]) {
    await assert.rejects(store.appendToStream(name, added(1), { expectedStreamVersion: 0n }), /up to 512 bytes/);
  }
  assert.equal(await store.streamExists("😀".repeat(128)), false);
  await assert.rejects(getLeatEventStore(freshOptions()).readStream("s"), { code: "basin_not_found" });
  const stranger = getLeatEventStore({ ...options, accessToken: "wrong" });
  await assert.rejects(stranger.appendToStream("s", added(1), { expectedStreamVersion: 0n }), { status: 401 });
});

const refuse = (status: number, code: string) => async () => Response.json({ code, message: code }, { status });
let delayed: () => Promise<Response>;
const FAULTS: Record<string, Fault[]> = {
  "its response is lost": [loseResponse],
  "its request is lost, and then a response": [loseRequest, loseResponse],
  "it is stored and answered with 500": [(forward) => forward().then(refuse(500, "storage"))],
  "a proxy sends it twice": [(forward) => forward().then(forward)],
  "it arrives just before its repetition": [
    async (forward) => void (delayed = forward),
    (forward) => delayed().then(forward),
  ],
  "Leat is busy": [refuse(429, "rate_limited")],
};
for (const [index, [what, faults]] of Object.entries(FAULTS).entries()) {
  test(`an append succeeds once if ${what}`, async (context) => {
    for (const [n, expectedStreamVersion] of [STREAM_DOES_NOT_EXIST, undefined].entries()) {
      const faulty = getLeatEventStore({ ...options, url: await proxy(context, faults) });
      const result = await faulty.appendToStream(`fault-${index}`, added(n), { expectedStreamVersion });
      assert.deepEqual(result, { nextExpectedStreamVersion: BigInt(n + 1), createdNewStream: n === 0 });
    }
    assert.deepEqual(await numbersOf(store, `fault-${index}`), [0, 1]);
  });
}

test("after a lost request, an equal event of another writer is a conflict", async (context) => {
  const url = await proxy(context, [async () => void (await store.appendToStream("rival", added(1)))]);
  const append = getLeatEventStore({ ...options, url }).appendToStream("rival", added(1), {
    expectedStreamVersion: 0n,
  });
  await assert.rejects(append, ExpectedVersionConflictError);
  assert.deepEqual(await numbersOf(store, "rival"), [1]);
});

test("after a lost response, a later event of another writer is no conflict", async (context) => {
  const url = await proxy(context, [
    async (forward) => void (await forward().then(() => store.appendToStream("later", added(2)))),
  ]);
  const result = await getLeatEventStore({ ...options, url }).appendToStream("later", added(1), {
    expectedStreamVersion: 0n,
  });
  assert.equal(result.nextExpectedStreamVersion, 1n);
  assert.deepEqual(await numbersOf(store, "later"), [1, 2]);
});

test("an outcome that cannot be read is unknown, and a refusal is not", async (context) => {
  const append = async (faults: Fault[], others: Fault, timeoutMs?: number) => {
    const url = await proxy(context, faults, others);
    return getLeatEventStore({ ...options, url, timeoutMs }).appendToStream("unknown", added(1), {
      expectedStreamVersion: 0n,
    });
  };
  const denied = refuse(403, "permission_denied");
  await assert.rejects(append([], loseRequest, 100), UnknownOutcomeError);
  await assert.rejects(
    append([], () => new Promise(() => {}), 100),
    UnknownOutcomeError,
  );
  await assert.rejects(append([refuse(429, "rate_limited")], denied), { status: 403 });
  await assert.rejects(append([loseResponse], denied), UnknownOutcomeError);
  assert.deepEqual(await numbersOf(store, "unknown"), [1]);
});

test("expired and lost events are errors, not a wrong state", async () => {
  await assert.rejects(async () => {
    while ((await store.aggregateStream("short", sum)).state === 1) await sleep(200);
  }, MissingEventsError);
  await store.appendToStream("short", added(2));
  await assert.rejects(store.readStream("short"), MissingEventsError);
  await assert.rejects(store.readStream("short"), /Check the retention.*--untrim/);
  await call("POST", `streams/repaired/records?basin=${basin}`, { records: [{ headers: [["leat-lost", "true"]] }] });
  await assert.rejects(store.readStream("repaired"), MissingEventsError);
});

test("an append follows a redirect only if that keeps its method", async (context) => {
  const behind = async (...faults: Fault[]) => getLeatEventStore({ ...options, url: await proxy(context, faults) });
  const moved = await behind(redirect(301));
  await assert.rejects(moved.appendToStream("moved", added(1)), { code: "redirect", message: /301, a redirect/ });
  await (await behind(redirect(308), redirect(308))).appendToStream("moved", added(2));
  assert.deepEqual(await numbersOf(store, "moved"), [2]);
});

test("no cache may keep an answer, and the error with which Next.js leaves a static page passes", async (context) => {
  await store.appendToStream("uncached", added(1));
  const dynamic = Object.assign(new Error("Dynamic server usage"), { digest: "DYNAMIC_SERVER_USAGE" });
  const { mock } = context.mock.method(globalThis, "fetch", () => Promise.reject(dynamic));
  await assert.rejects(store.readStream("uncached"), (error) => error === dynamic);
  const append = store.appendToStream("uncached", added(2), { expectedStreamVersion: 0n });
  await assert.rejects(append, (error) => error === dynamic);
  assert.deepEqual(
    mock.calls.map((call) => Reflect.get(call.arguments[1] ?? {}, "cache")),
    ["no-store", "no-store"],
  );
});
