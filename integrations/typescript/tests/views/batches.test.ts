// A view in PostgreSQL can apply its events in batches.

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { BadEventError } from "leat-events";
import type { View } from "leat-events";
import * as postgres from "leat-events/postgres";
import * as sqlite from "leat-events/sqlite";
import { pool } from "./places.js";
import { fastClock, names, PEOPLE, setUpView, test } from "./support.js";
import type { Joined } from "./support.js";

/** `calls` shows the batches and erasures. The table refuses the name "bad". */
function inBatches(changes: Partial<postgres.PostgresBatchViewDefinition<Joined>> = {}) {
  const calls: string[] = [];
  const view = postgres.view<Joined>({
    name: "people",
    version: 1,
    query: PEOPLE.query,
    pool: pool!,
    schema: "CREATE TABLE people (at INTEGER, name TEXT CHECK (name != 'bad'))",
    async applyBatch(db, events) {
      const columns = [events.map(({ position }) => position), events.map(({ data }) => data)];
      calls.push(columns[1]!.join());
      for (const event of events.splice(0)) event.data = "changed by applyBatch";
      await db.query("INSERT INTO people SELECT * FROM unnest($1::integer[], $2::text[])", columns);
      if (columns[1]!.includes("refused" as never)) throw new BadEventError();
    },
    erase(db, event) {
      calls.push(`erase ${event.position}`);
      return PEOPLE.erase?.(db, event);
    },
    ...changes,
  });
  return { view: view as View<Joined, unknown>, calls };
}

test("a page is one batch, which only erased events divide", async () => {
  const { client, add, forget } = await setUpView("postgres");
  const { view, calls } = inBatches();
  await add("ann", "bob", "cy", "dan", "eve");
  await names(client, view);
  await forget("cy");
  assert.deepEqual(await names(client, view), ["ann", "bob", "dan", "eve"]);
  await client.checkView(view);
  assert.deepEqual(calls, [
    "ann,bob,cy,dan,eve",
    "erase 2",
    "ann,bob",
    "erase 2",
    "dan,eve",
    "ann",
    "bob",
    "erase 2",
    "dan",
    "eve",
  ]);
});

test("a view stops at the bad event of a batch, or sets only that aside", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  const { client, add, forget } = await setUpView("postgres");
  await add("ann", "refused", "old", "bob", "cy", "bad", "dan", "bad");
  await forget("old");
  const stopping = inBatches().view;
  await assert.rejects(names(client, stopping), { code: "view_stopped", position: 5, message: /applyBatch.*check/ });
  assert.equal((await client.viewStatus(stopping)).position, 4);
  const { view } = inBatches({ version: 2, badEvents: "set-aside" });
  assert.deepEqual(await names(client, view), ["ann", "bob", "cy", "dan"]);
  const { events } = (await client.viewStatus(view)).setAside;
  assert.deepEqual(events.map(({ position }) => position).join(), "1,5,7");
  assert.doesNotMatch(warn.mock.calls.map((call) => call.arguments).join(), /is slow/);
});

test("checkView finds tables that depend on the batches", async () => {
  const { client, add } = await setUpView("postgres");
  const { view } = inBatches({
    applyBatch: (db, events) => db.query("INSERT INTO people VALUES ($1)", [events.length]),
  });
  await add("ann", "bob");
  await assert.rejects(client.checkView(view), { code: "view_differs", message: /from single events/ });
  const { view: other } = inBatches({
    version: 2,
    applyBatch: (db, events) => db.query("INSERT INTO people VALUES ($1)", [events.length]),
  });
  const fresh = await setUpView("postgres");
  for (const name of ["ann", "bob"]) await fresh.add(name).then(() => names(fresh.client, other));
  await assert.rejects(fresh.client.checkView(other), { code: "view_differs", message: /from a new build:/ });
});

/** Runs `fail` first in each batch of more than two events. `sizes` has those of all calls. */
async function setUpLimited(context: TestContext, fail: (db: postgres.Db) => unknown, timeoutMs?: number) {
  const warn = context.mock.method(console, "warn", () => {});
  const setup = await setUpView("postgres");
  const sizes: number[] = [];
  const { view } = inBatches({
    badEvents: "set-aside",
    timeoutMs,
    async applyBatch(db, events) {
      sizes.push(events.length);
      if (events.length > 2) await fail(db);
      for (const event of events) await PEOPLE.apply(db, event);
    },
  });
  await setup.add(..."abcdefgh");
  const warnings = () => warn.mock.calls.map((call) => String(call.arguments[0]));
  return { ...setup, view, sizes, warnings };
}

test("a batch with too many parameters or a statement timeout is halved until a catch-up succeeds", async (context) => {
  const failures = {
    "65536 parameters": (db: postgres.Db) => db.query("SELECT $1", Array(65_536).fill(1)),
    "statement timeout": (db: postgres.Db) => db.query("SET LOCAL statement_timeout = 1; SELECT pg_sleep(100)"),
  };
  for (const [cause, fail] of Object.entries(failures)) {
    const { client, view, add, sizes, warnings } = await setUpLimited(context, fail);
    assert.deepEqual([await names(client, view), sizes.splice(0)], [[..."abcdefgh"], [8, 4, 2, 2, 2, 2]]);
    await add(..."ijk");
    await names(client, view);
    assert.deepEqual([sizes, warnings().length], [[3, 2, 1], 1]);
    assert.match(warnings()[0]!, new RegExp(`parts have all succeeded.*${cause}`));
  }
});

test("after a timeout of the client, the read fails, and the next one takes half", async (context) => {
  const timeoutMs = 3_600_000;
  const setTimer = globalThis.setTimeout;
  const hang = () => {
    // The limit of the call is the next timer.
    const { mock } = context.mock.method(globalThis, "setTimeout", (action: () => void) => {
      mock.restore();
      return setTimer(action);
    });
    return new Promise(() => {});
  };
  const { client, view, sizes } = await setUpLimited(context, hang, timeoutMs);
  for (let read = 0; read < 2; read++) await assert.rejects(names(client, view), { code: "timed_out" });
  assert.deepEqual([await names(client, view), sizes], [[..."abcdefgh"], [8, 4, 2, 2, 2, 2]]);
});

test("the client's timeout also fails the read if the server reports it first", async (context) => {
  const pass = fastClock(context);
  const timeOut = (db: postgres.Db) => {
    pass(30_000);
    return db.query("SET LOCAL statement_timeout = 1; SELECT pg_sleep(100)");
  };
  const { client, view, sizes } = await setUpLimited(context, timeOut, 30_000);
  for (let read = 0; read < 2; read++) await assert.rejects(names(client, view), { code: "57014" });
  assert.deepEqual([await names(client, view), sizes], [[..."abcdefgh"], [8, 4, 2, 2, 2, 2]]);
});

test("a timeout of a single event fails the read, but sets nothing aside", async () => {
  const { client, add } = await setUpView("postgres");
  const applyBatch = (db: postgres.Db) => db.query("SET LOCAL statement_timeout = 1; SELECT pg_sleep(100)");
  const { view } = inBatches({ applyBatch, badEvents: "set-aside" });
  await add("ann", "bob");
  await assert.rejects(names(client, view), { code: "57014" });
  const { failure, setAside } = await client.viewStatus(view);
  assert.deepEqual([failure, setAside.count], [null, 0]);
});

test("a batch whose parts all succeed causes one warning with its error", async (context) => {
  const { client, view, warnings } = await setUpLimited(context, (db) => db.query("SELECT 1 / 0"));
  assert.deepEqual([await names(client, view), warnings().length], [[..."abcdefgh"], 1]);
  assert.match(warnings()[0]!, /parts have all succeeded: division by zero/);
});

test("lazy statements in an array run once and in order, and a generator stops the view", async () => {
  const { client, add } = await setUpView("postgres");
  const lazy = (run: () => unknown) => ({ then: (...then: []) => Promise.resolve(run()).then(...then) });
  const lazily: postgres.PostgresBatchViewDefinition<Joined>["applyBatch"] = (db, events) =>
    events.map((event) => [lazy(() => PEOPLE.apply(db, event))]);
  await add("ann", "bob");
  const later: typeof lazily = async (db, events) => lazily(db, events);
  for (const [version, applyBatch] of [lazily, later].entries()) {
    const { rows } = await client.select(inBatches({ version, applyBatch }).view, (db) =>
      (db as postgres.Db).query("TABLE people"),
    );
    assert.deepEqual(
      rows.map(({ name }) => name),
      ["ann", "bob"],
    );
  }
  const generators = [() => (function* () {})(), async () => [(async function* () {})()]];
  for (const [index, applyBatch] of generators.entries()) {
    const { view } = inBatches({ version: 2 + index, applyBatch, badEvents: "set-aside" });
    await assert.rejects(names(client, view), { code: "view_stopped", position: 0, message: /returned a generator/ });
  }
});

test("a view has either apply or applyBatch, and the latter only in PostgreSQL", () => {
  assert.throws(() => inBatches({ apply: PEOPLE.apply as never }), /applyBatch replaces apply/);
  assert.throws(() => inBatches({ applyBatch: undefined }), /apply must be a function/);
  assert.throws(() => sqlite.view({ ...PEOPLE, applyBatch() {} } as never), /applyBatch/);
});
