// Passing failures stop no view and drop no tables, and each wait has a limit.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import type { TestContext } from "node:test";
import { UnavailableError } from "leat-events";
import type { Db } from "leat-events/postgres";
import type { Db as SqliteDb } from "leat-events/sqlite";
import pg from "pg";
import { range } from "../support.js";
import { pool, sql } from "./places.js";
import { startPooler } from "./pooler.js";
import { Relay } from "./relay.js";
import { barrier, bytesIn, fastClock, follow, inEachPlace, names, PEOPLE, schemaOf, setUpView } from "./support.js";
import { test } from "./support.js";
import type { Definition } from "./support.js";

/** No limit of this size passes by itself during a test. */
const timeoutMs = 3_600_000;

/** Returns a function that lets the running limits of a view with `timeoutMs` pass. */
function mockLimits(context: TestContext): () => void {
  const { setTimeout: set, clearTimeout: clear } = globalThis;
  const running = new Map<unknown, () => void>();
  context.mock.method(globalThis, "setTimeout", (action: () => void, delayMs: number) => {
    const timer = set(action, delayMs);
    if (delayMs >= timeoutMs / 2) running.set(timer.unref(), action);
    return timer;
  });
  context.mock.method(globalThis, "clearTimeout", (timer: NodeJS.Timeout) => {
    running.delete(timer);
    clear(timer);
  });
  return () => [...running.values()].forEach((action) => action());
}

/** A view of bob and guests, whose functions run `hindrance.before` first. A guest is erased, and cy is new. */
async function setUpHindered(place: "folder" | "postgres", changes: Partial<Definition> = {}) {
  const hindrance: { before(db: unknown, name: "apply" | "erase"): unknown } = { before: () => undefined };
  const applied: string[] = [];
  const parts = await setUpView(place, {
    badEvents: "set-aside",
    async apply(db, event) {
      await hindrance.before(db, "apply");
      applied.push(event.data);
      return PEOPLE.apply(db, event);
    },
    async erase(db, event) {
      await hindrance.before(db, "erase");
      return PEOPLE.erase?.(db, event);
    },
    ...changes,
  });
  const { client, view, add, forget } = parts;
  const guests = range(11).map((number) => `g${number}`);
  await add(...guests, "bob");
  await names(client, view);
  await forget(guests.pop()!);
  await add("cy");
  /** Expects this error from both functions, and erases the next guest. */
  const failsWith = async (expected: object, work: (db: unknown) => unknown) => {
    for (const failing of ["erase", "apply"]) {
      hindrance.before = (db, name) => name === failing && work(db);
      await assert.rejects(names(client, view), expected);
    }
    await forget(guests.pop()!);
  };
  const recovers = async () => {
    hindrance.before = () => undefined;
    assert.deepEqual(await names(client, view), [...guests, "bob", "cy"]);
    assert.equal(applied.filter((name) => name === "bob").length, 1, "the view was built again");
  };
  return { ...parts, hindrance, failsWith, recovers };
}

async function poolBehindRelay(context: TestContext): Promise<{ relay: Relay; pool: pg.Pool }> {
  const relay = new Relay();
  context.after(() => relay.close());
  return { relay, pool: new pg.Pool({ ...(await relay.start()), allowExitOnIdle: true }).on("error", () => {}) };
}

/** Runs a statement on five connections of the pool, which are idle afterwards. */
async function onFiveConnections(pool: pg.Pool, statement: string): Promise<void> {
  for (const connection of await Promise.all(range(5).map(() => pool.connect()))) {
    await connection.query(statement);
    connection.release();
  }
}

inEachPlace(() => {
  test("an error of the user's code passes if it says so, or comes from the system", async () => {
    const { failsWith, recovers } = await setUpHindered("folder");
    const system = Object.assign(new Error("reset"), { syscall: "read" });
    // Node reports in this way that all addresses of a host have failed.
    const ofAll = new AggregateError([system]);
    for (const error of [new UnavailableError("later"), new Error("wrapped", { cause: system }), ofAll]) {
      await failsWith(error, () => Promise.reject(error));
    }
    await recovers();
  });

  test("an erasure reaches the files while a later event keeps failing with a passing error", async () => {
    const { client, view, folder, add, forget } = await setUpView("folder", {
      apply: (db, event) => (event.data === "bob" ? readFileSync("missing") : PEOPLE.apply(db, event)),
    });
    await add("ann's secret");
    await names(client, view);
    await add("bob");
    await forget("ann");
    await assert.rejects(names(client, view), { code: "ENOENT" });
    assert.ok(!bytesIn(folder).includes("secret"));
  });

  test("a full disk passes, also if the code hides it", async () => {
    const { failsWith, recovers } = await setUpHindered("folder");
    await failsWith({ message: /of a view has failed: database or disk is full/ }, (db) => {
      const fill = "PRAGMA max_page_count = 20; INSERT INTO people VALUES (9, zeroblob(1000000))";
      assert.throws(() => (db as SqliteDb).exec(fill));
    });
    await recovers();
  });

  test("a function that never returns fails its read, and holds no later one up", async (context) => {
    const expire = mockLimits(context);
    const { failsWith, recovers } = await setUpHindered("folder", { timeoutMs });
    const hang = () => new Promise(() => setImmediate(expire));
    await failsWith({ code: "timed_out", message: /apply or erase.*timeoutMs of the view/ }, hang);
    await recovers();
  });

  test("the reads in a queue do not each wait for the same outage", async (context) => {
    const pass = fastClock(context);
    const { client, view, hindrance, recovers } = await setUpHindered("folder");
    let attempts = 0;
    hindrance.before = () => {
      attempts++;
      pass(15_000);
      throw new UnavailableError("later");
    };
    await Promise.all(range(5).map(() => assert.rejects(names(client, view), /later/)));
    assert.equal(attempts, 1);
    await recovers();
  });
}, ["folder"]);

inEachPlace(() => {
  const raise = (state: string) => `DO $$ BEGIN RAISE USING ERRCODE = '${state}'; END $$`;

  test("the errors of a server that is busy, locked or a standby pass, also if the code hides them", async () => {
    const { failsWith, recovers } = await setUpHindered("postgres");
    for (const code of ["08P01", "25006", "40001", "42501", "53300", "55P03", "57014", "72000", "XX000"]) {
      await failsWith({ code }, async (db) => {
        await sql(db, "SAVEPOINT attempt");
        await Promise.resolve(sql(db, raise(code))).catch(() => sql(db, "ROLLBACK TO attempt"));
      });
    }
    await recovers();
  });

  test("wrong data and wrong statements are no outage", async () => {
    const circle: Record<string, unknown> = {};
    circle.self = circle;
    const statements: [string, unknown[]?][] = [
      ...["22021", "23505", "42703", "54000", "P0001"].map((state): [string] => [raise(state)]),
      ["SELECT $1::text", ["\0"]],
      ["SELECT $1::json", [{ large: 1n }]],
      ["SELECT $1::json", [circle]],
    ];
    const { client, view, add } = await setUpView("postgres", {
      badEvents: "stop",
      apply: (db) => (db as Db).query(...statements[0]!),
    });
    await add("ann");
    for (; statements.length > 0; statements.shift()) {
      await assert.rejects(names(client, view), { code: "view_stopped" });
    }
  });

  test("the time limit of pg passes, and a follower outlasts it", async (context) => {
    const [warned, advanced] = [barrier(), barrier()];
    let onProgress = () => {};
    const changes = { onProgress: () => onProgress() };
    const { client, view, hindrance, failsWith, recovers } = await setUpHindered("postgres", changes);
    const slow = (db: unknown) => (db as pg.PoolClient).query({ text: "SELECT 1", query_timeout: 1 } as never);
    const setTimer = globalThis.setTimeout;
    // The limit passes before any answer can come.
    context.mock.method(globalThis, "setTimeout", (action: () => void, delayMs: number) =>
      delayMs === 1 ? queueMicrotask(action) : setTimer(action, delayMs),
    );
    await failsWith({ message: "Query read timeout" }, slow);
    context.mock.method(console, "warn", warned.open);
    onProgress = advanced.open;
    const follower = follow(client, view);
    await follower.until(warned.opened);
    hindrance.before = () => undefined;
    await follower.until(advanced.opened);
    await follower.stop();
    await recovers();
  });

  test("a connection that has died in the pool is replaced, and fails no read", async (context) => {
    const expire = mockLimits(context);
    const { relay, pool } = await poolBehindRelay(context);
    const { recovers } = await setUpHindered("postgres", { pool, timeoutMs });
    void relay.failAt("silence", "BEGIN").then(expire);
    await recovers();
  });

  test("idle connections that have died together fail no read", async (context) => {
    const expire = mockLimits(context);
    const { relay, pool } = await poolBehindRelay(context);
    const { recovers } = await setUpHindered("postgres", { pool, timeoutMs });
    await onFiveConnections(pool, "SELECT 1");
    relay.silenceAll((message) => message.includes("BEGIN") && expire());
    await recovers();
  });

  test("the connections to a former primary leave the pool after one failed read", async () => {
    const pool = new pg.Pool({ idleTimeoutMillis: 0, allowExitOnIdle: true });
    const { client, view, recovers } = await setUpHindered("postgres", { pool });
    await onFiveConnections(pool, "SET default_transaction_read_only = on");
    await assert.rejects(names(client, view), { code: "25006" });
    await recovers();
  });

  test("a server that closes the idle connections of a pool without a listener ends no process", async (context) => {
    const warned = barrier();
    const warn = context.mock.method(console, "warn", warned.open);
    // Only the idle connection keeps the process alive until the warning, so `allowExitOnIdle` would cancel the test.
    const own = new pg.Pool({ application_name: "restarted", max: 1, idleTimeoutMillis: 0 });
    context.after(() => own.end());
    const { define, recovers } = await setUpHindered("postgres", { pool: own });
    define({ version: 2 });
    await pool!.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'restarted'");
    await warned.opened;
    await recovers();
    assert.equal(warn.mock.callCount(), 1);
    assert.match(String(warn.mock.calls[0]?.arguments), /lost an idle connection.*administrator command/);
  });

  test("a connection that is cut or falls silent in a transaction fails only its read", async (context) => {
    const expire = mockLimits(context);
    const { relay, pool } = await poolBehindRelay(context);
    const { client, view, recovers } = await setUpHindered("postgres", { pool, timeoutMs });
    for (const statement of ["DELETE FROM people", "pg_locks", "FROM leat_erased"]) {
      void relay.failAt("silence", statement).then(expire);
      await assert.rejects(names(client, view), { code: "timed_out" });
      relay.cutAll();
      void relay.failAt("cut", statement);
      await assert.rejects(names(client, view), /Connection terminated|ECONNRESET/);
    }
    await recovers();
  });

  test("the wait for a connection ends, and the pool gets that connection back", async (context) => {
    const expire = mockLimits(context);
    const pool = new pg.Pool({ max: 1, allowExitOnIdle: true });
    const { client, view, recovers } = await setUpHindered("postgres", { pool, timeoutMs });
    const taken = await pool.connect();
    setImmediate(expire);
    await assert
      .rejects(names(client, view), { code: "timed_out", message: /wait for a connection/ })
      .finally(() => taken.release());
    await recovers();
  });

  test("the server limits locks, statements and idling, unless the pool has limits of its own", async () => {
    const { client, define } = await setUpView("postgres");
    const settings = `SELECT current_setting('lock_timeout') AS lock, current_setting('statement_timeout') AS statement,
      current_setting('idle_in_transaction_session_timeout') AS idle`;
    const read = (changes: Partial<Definition>) => client.select(define(changes), (db) => sql(db, settings));
    assert.deepEqual(await read({}), [{ lock: "15s", statement: "5min", idle: "5min" }]);
    const pool = new pg.Pool({ lock_timeout: 7_000, allowExitOnIdle: true });
    assert.deepEqual(await read({ version: 2, pool, timeoutMs }), [{ lock: "7s", statement: "10h", idle: "10h" }]);
  });

  test("a new build that a backup blocks fails with that cause, and keeps the erased row from readers", async (context) => {
    const impatient = new pg.Pool({ lock_timeout: 1, allowExitOnIdle: true });
    const { client, open, view, define, add, forget } = await setUpView("postgres", { erase: undefined });
    await add("ann", "bob");
    await names(client, view);
    const backup = await pool!.connect();
    context.after(() => backup.release(true));
    await backup.query(`BEGIN; LOCK TABLE ${await schemaOf(client, view)}.people IN ACCESS SHARE MODE`);
    await forget("ann");
    await assert.rejects(names(open(), define({ pool: impatient })), { code: "55P03", message: /as a backup does/ });
    await backup.query("COMMIT");
    assert.deepEqual(await names(client, view), ["bob"]);
  });

  test("named statements work behind PgBouncer, and their failure applies no event twice", async () => {
    const address = await startPooler(1);
    const named = (db: unknown, text: string, ...values: unknown[]) => (db as Db).query({ name: text, text, values });
    const { open, define, add, forget } = await setUpView("postgres", {
      async apply(db, event) {
        const { data } = event;
        event.data = "changed by apply";
        await named(db, "INSERT INTO people VALUES ($1, $2)", event.position, data);
      },
      erase: (db, { position }) => named(db, "DELETE FROM people WHERE at = $1", position),
    });
    const readInNewProcess = async () => {
      const view = define({ pool: new pg.Pool({ ...address, allowExitOnIdle: true }) });
      const { rows } = await open().select(view, (db) => named(db, "SELECT name FROM people ORDER BY at"));
      return rows.map(({ name }) => name);
    };
    await add("ann", "bob", "cy");
    await readInNewProcess();
    assert.deepEqual(await readInNewProcess(), ["ann", "bob", "cy"]);
    await add("dan");
    assert.deepEqual(await readInNewProcess(), ["ann", "bob", "cy", "dan"]);
    for (const name of ["ann", "bob"]) {
      await forget(name);
      assert.ok(!(await readInNewProcess()).includes(name));
    }
  });
}, ["postgres"]);
