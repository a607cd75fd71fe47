// A view in PostgreSQL can be published under a name.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import pg from "pg";
import { ANN, ask, putClockForward, setUpAnalyst } from "./analyst.js";
import { pool } from "./places.js";
import { setUpReports, UNBUILT, until, whileRead, withColumns } from "./reports.js";
import { barrier, follow, names, pagesOf, PEOPLE, schemaOf, setUpView, test } from "./support.js";
import type { Definition } from "./support.js";

test("grants and dependent objects survive new versions, rebuilds and erasures, and the last call wins", async (context) => {
  const { client, open, define, analyst, name, reports, read, warnings } = await setUpReports(context);
  await ask(`CREATE VIEW ${analyst}.total AS SELECT count(name)::integer FROM ${reports}.people`);
  const second = define({ ...withColumns(2, "extra DATE, name TEXT, at INTEGER"), erase: undefined });
  const third = define(withColumns(3, "at INTEGER, name TEXT, extra DATE"));
  await client.publishView(second, name);
  const { fields } = await pool!.query(`TABLE ${reports}.people`);
  assert.deepEqual(fields.map((field) => field.name).join(), "at,name,extra");
  await client.publishView(third, name);
  await client.rebuild(second);
  assert.deepEqual(await read(), ["ann3", "bob3"]);
  await client.publishView(second, name);
  await open().rebuild(second);
  assert.deepEqual(await read(), ["ann2", "bob2"]);
  await open().erase(ANN, { views: [second] });
  assert.deepEqual([await read(), await ask(`TABLE ${analyst}.total`), warnings()], [["bob2"], [1], ""]);
  await assert.rejects(ask(`DELETE FROM ${reports}.people`), /cannot delete from view/);
});

test("a lost column or table keeps the grants, but is refused while an object uses it", async (context) => {
  const first = withColumns(1, "at INTEGER, name TEXT, extra DATE", "CREATE TABLE more ();");
  const { client, define, analyst, name, reports, read, poolOfRole } = await setUpReports(context, first);
  const second = define(withColumns(2, "at BIGINT, name TEXT"));
  await ask(`REVOKE ALL ON ${reports}.people FROM ${analyst};
    GRANT SELECT (at, name, extra) ON ${reports}.people TO ${analyst};
    GRANT TRIGGER ON ${reports}.people TO ${analyst} WITH GRANT OPTION;
    ALTER DEFAULT PRIVILEGES IN SCHEMA ${reports} GRANT SELECT ON TABLES TO PUBLIC`);
  const grants = () => ask(`SELECT relacl::text FROM pg_class WHERE oid = '${reports}.people'::regclass`);
  const before = await grants();
  for (const [table, used] of Object.entries({ more: "*", people: "extra" })) {
    await ask(`CREATE VIEW ${analyst}.total AS SELECT count(${used}) FROM ${reports}.${table}`);
    const message = new RegExp(`${table}.* is gone.*view ${analyst}.total`);
    await assert.rejects(client.publishView(second, name), { code: "publish_refused", message });
    assert.deepEqual(await read(), ["ann1", "bob1"]);
    await ask(`DROP VIEW ${analyst}.total`);
  }
  await client.publishView(second, name);
  assert.deepEqual([await read(), await grants()], [["ann2", "bob2"], before]);
  await assert.rejects(poolOfRole.query(`TABLE ${reports}.more`), UNBUILT);
});

test("own types are published as text, others keep their modifiers, and indexes are used", async (context) => {
  const columns = `at NUMERIC(9, 2) PRIMARY KEY, name VARCHAR(9) COLLATE "C" UNIQUE,
    felt mood DEFAULT 'glad', feels mood[]`;
  const changes = withColumns(1, columns, "CREATE TYPE mood AS ENUM ('glad');");
  const { client, view, reports, read, warnings } = await setUpReports(context, changes);
  await client.rebuild(view);
  const types = await ask(`SELECT format_type(atttypid, atttypmod) FROM pg_attribute
    WHERE attrelid = '${reports}.people'::regclass ORDER BY attnum`);
  assert.deepEqual(types, ["numeric(9,2)", "character varying(9)", "text", "text[]"]);
  assert.deepEqual([await read("WHERE felt = 'glad' AND at = 1"), warnings()], [["bob1"], ""]);
  for (const filter of ["at = 1", "name = 'bob1'"]) {
    const plan = await ask(`EXPLAIN SELECT * FROM ${reports}.people WHERE ${filter}`);
    assert.match(plan.join(), /One-Time Filter.*Index Cond/);
  }
});

test("own domains are published as their base types", async (context) => {
  const types = `CREATE DOMAIN amount AS NUMERIC(9, 2); CREATE DOMAIN price AS amount; CREATE DOMAIN list AS price[];
    CREATE TYPE mood AS ENUM ('glad'); CREATE DOMAIN feeling AS mood; CREATE DOMAIN code AS VARCHAR(9) COLLATE "C";`;
  const changes = withColumns(1, "at price, name code, a amount[], b list, c feeling, d feeling[], e list[]", types);
  const { client, view, read, columns, warnings } = await setUpReports(context, changes);
  await client.rebuild(view);
  const expected = "at numeric(9,2), name character varying(9), a numeric(9,2)[], b numeric(9,2)[], c text, d text[]";
  assert.deepEqual([await columns(), await read(), warnings()], [`${expected}, e text[]`, ["ann1", "bob1"], ""]);
});

test("a reader gets no half table, not even with an old snapshot", async (context) => {
  const { open, view, reports, read, status, poolOfRole } = await setUpReports(context);
  const released = barrier();
  const slow = open(
    pagesOf(1, async (url, forward) => {
      if (url.searchParams.get("after") === "0") await released.opened;
      return forward();
    }),
  );
  const old = await poolOfRole.connect();
  const rebuilding = slow.rebuild(view);
  try {
    await Promise.race([rebuilding, until(async () => (await slow.viewStatus(view)).position === 0)]);
    await old.query("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1");
    for (const rest of ["", "WHERE name = 'ann'", "WHERE at IS NOT NULL LIMIT 1"]) {
      await assert.rejects(read(rest), UNBUILT);
    }
    assert.deepEqual(await status(), { position: null, caught_up_at: null });
    released.open();
    await rebuilding;
    await assert.rejects(old.query(`TABLE ${reports}.people`), UNBUILT);
  } finally {
    old.release(true);
  }
  assert.deepEqual(await read(), ["ann", "bob"]);
});

test("an erasure drops a published former version and warns, and any process restores it", async (context) => {
  const { client, open, view, define, name, read, warnings } = await setUpReports(context);
  await client.erase(ANN, { views: [define({ version: 2 })] });
  await assert.rejects(read(), UNBUILT);
  assert.equal(
    warnings(),
    `The events are erased, but the schema ${name} fails all queries until its version is read or published.`,
  );
  await names(open(), view);
  assert.deepEqual(await read(), ["bob"]);
});

test("an erasure warns if its rebuild stops", async (context) => {
  const apply: Definition["apply"] = (db, event) => (event.data === "bad" ? assert.fail() : PEOPLE.apply(db, event));
  const { client, view, add, read, warnings } = await setUpReports(context, { apply, erase: undefined });
  await add("bad");
  await client.erase(ANN, { views: [view] });
  await assert.rejects(read(), UNBUILT);
  assert.match(warnings(), /fails all queries/);
});

test("a materialized view on published tables fails an erasure unless that lists it", async (context) => {
  for (const changes of [{}, { erase: undefined }, { version: 2 }]) {
    const { client, view: published, define, analyst, reports } = await setUpReports(context, changes);
    const view = "version" in changes ? define({ version: 3 }) : published;
    await ask(`CREATE MATERIALIZED VIEW ${analyst}.yesterday AS SELECT name FROM ${reports}.people`);
    const refusal = { code: "erasure_incomplete", message: /analyst_\w+\.yesterday.*materializedViews/ };
    await assert.rejects(client.erase(ANN, { views: [view] }), refusal);
    await ask(`VACUUM FULL ${analyst}.yesterday`);
    await assert.rejects(client.erase(ANN, { views: [view] }), refusal);
    await client.erase(ANN, { views: [view], materializedViews: [`${analyst}.yesterday`] });
  }
});

test("the cleanup spares published tables, unless they have missed an erasure", async (context) => {
  const { open, define, forget, read, warnings } = await setUpReports(context);
  putClockForward(context, 31);
  await names(open(), define({ version: 2 }));
  assert.deepEqual(await read(), ["ann", "bob"]);
  await forget("ann");
  await names(open(), define({ version: 2 }));
  await assert.rejects(read(), UNBUILT);
  assert.match(warnings(), /published as Reports.* were dropped/);
});

test("a follower that began earlier keeps the status current, also without new events", async (context) => {
  const { client, open, view, add, analyst } = await setUpAnalyst(context);
  const withShortPolls = open((url, forward) => {
    if (url.searchParams.has("wait")) url.searchParams.set("wait", "1");
    return forward();
  });
  const follower = follow(withShortPolls, view);
  await client.publishView(view, analyst);
  const shows = (condition: string) => async () =>
    (await ask(`SELECT 1 FROM ${analyst}.leat_status WHERE ${condition}`)).length > 0;
  await add("cy");
  for (let round = 0; round < 2; round++) {
    const [now] = await ask("SELECT now()::text");
    await follower.until(until(shows(`position = 2 AND caught_up_at > '${now}'`)));
  }
  await follower.stop();
});

test("the view of an empty stream has empty tables", async (context) => {
  const { analyst } = await setUpAnalyst(context);
  const { client, view } = await setUpView("postgres");
  await client.publishView(view, analyst);
  await client.rebuild(view);
  assert.deepEqual(await ask(`TABLE ${analyst}.people`), []);
});

test("a rebuild outlasts a deadlock with a report", async (context) => {
  const schema = `${PEOPLE.schema}; CREATE TABLE more ()`;
  const { client, view, reports, read } = await setUpReports(context, { schema });
  const report = await pool!.connect();
  try {
    await report.query(`BEGIN; SET LOCAL deadlock_timeout = '1h'; TABLE ${reports}.people`);
    const rebuilding = client.rebuild(view);
    const waiting = `SELECT FROM pg_locks WHERE relation = '${reports}.people'::regclass AND NOT granted`;
    await until(async () => (await ask(waiting)).length > 0);
    await report.query(`TABLE ${reports}.more; COMMIT`);
    await rebuilding;
  } finally {
    report.release(true);
  }
  assert.deepEqual(await read(), ["ann", "bob"]);
});

test("a schema with other content, a wrong name and a view in SQLite are refused", async (context) => {
  const { client, view, define, analyst, name } = await setUpReports(context);
  const refusal = { code: "publish_refused", message: /another view or stream/ };
  await assert.rejects(client.publishView(define({ name: "others" }), name), refusal);
  const other = await setUpView("postgres");
  await assert.rejects(other.client.publishView(other.view, name), refusal);
  await ask(`CREATE TABLE ${analyst}.people ()`);
  await assert.rejects(client.publishView(view, analyst), {
    ...refusal,
    message: /it has the table analyst_\w+\.people/,
  });
  for (const wrong of ["", "é".repeat(32), "pg_a", "leat_a", undefined as never]) {
    await assert.rejects(client.publishView(view, wrong), /name of a published schema/);
  }
  const inSqlite = await setUpView("temporary");
  await assert.rejects(inSqlite.client.publishView(inSqlite.view, name), /is in SQLite/);
});

test("other code with the same version takes a publication over when its tables are abandoned or gone", async (context) => {
  const { client, open, view, define, add, name, reports, read, age, warnings } = await setUpReports(context);
  const bundled = define({ apply: withColumns(1, "").apply });
  await client.publishView(view, name, { maxAgeMs: 3_600_000 });
  await age("50 seconds");
  await names(open(), bundled);
  assert.deepEqual(await read(), ["ann", "bob"]);
  await age("61 seconds");
  await names(open(), define({ version: 2 }));
  await whileRead(`${reports}.people`, () => names(open(), bundled));
  assert.deepEqual(await read(), ["ann", "bob"]);
  await add("cy");
  const server = open();
  await names(server, bundled);
  assert.deepEqual(await read(), ["ann1", "bob1", "cy1"]);
  await client.erase(ANN, { views: [view] });
  assert.deepEqual([await read(), warnings().replace(/.*code has changed.*\n?/g, "")], [["bob", "cy"], ""]);
  await age("2 hours");
  await assert.rejects(read(), /no catch-up/);
  await ask(`DROP SCHEMA ${await schemaOf(client, view)} CASCADE`);
  await names(open(), bundled);
  assert.deepEqual(await ask(`SELECT name FROM ${reports}.people`), ["bob1", "cy1"]);
});

test("other tables, columns or types take no publication over", async (context) => {
  const { open, define, read, age, warnings } = await setUpReports(context);
  await age("2 minutes");
  const others = [
    withColumns(1, "at BIGINT, name TEXT"),
    withColumns(1, "at INTEGER, name TEXT, extra DATE"),
    withColumns(1, "at INTEGER, name TEXT", "CREATE TABLE more ();"),
  ];
  for (const changes of others) await names(open(), define(changes));
  assert.deepEqual([await read(), warnings().match(/differs.*Call publishView/g)?.length], [["ann", "bob"], 3]);
});

test("old tables fail their reports, but not their status or the restore of a dump", async (context) => {
  const { client, open, view, analyst, name, reports, read, status, age } = await setUpReports(context);
  await ask(`CREATE MATERIALIZED VIEW ${analyst}.kept AS TABLE ${reports}.people`);
  await age("25 hours");
  assert.deepEqual(await read(), ["ann", "bob"]);
  await age("27 hours");
  await assert.rejects(read(), { code: "55000", message: /no catch-up since \d{4}-.*Read or follow/ });
  assert.equal((await status()).position, "1");
  const schemas = [await schemaOf(client, view), reports, analyst].map((schema) => `--schema=${schema}`);
  const input = execFileSync("pg_dump", ["--format=custom", ...schemas]);
  await ask(`CREATE DATABASE ${analyst}`);
  execFileSync("pg_restore", ["--exit-on-error", `--dbname=${analyst}`], { input, stdio: "pipe" });
  assert.equal(String(execFileSync("psql", ["-XAtc", `SELECT count(*) FROM ${analyst}.kept`, analyst])), "2\n");
  await names(open(), view);
  assert.deepEqual(await read(), ["ann", "bob"]);
  await client.publishView(view, name, { maxAgeMs: Infinity });
  await client.rebuild(view);
  await age("10 years");
  assert.deepEqual(await read(), ["ann", "bob"]);
  for (const maxAgeMs of [0, -1, NaN, "1" as never]) {
    await assert.rejects(client.publishView(view, name, { maxAgeMs }), /maxAgeMs must be/);
  }
});

test("an open report delays only a change, which lets readers through and names that report", async (context) => {
  const { client, open, view, define, name, reports, read } = await setUpReports(context);
  const impatient = new pg.Pool({ lock_timeout: 250, allowExitOnIdle: true });
  const second = withColumns(2, "at INTEGER, name TEXT");
  let publishing: Promise<void> | undefined;
  await whileRead(`${reports}.people`, async (processId) => {
    await client.publishView(view, name, { maxAgeMs: 60_000 });
    const failure = { name: "LeatError", code: "timed_out", message: new RegExp(`locked: ${processId}\\.`) };
    await assert.rejects(open().publishView(define({ ...second, pool: impatient }), name), failure);
    await assert.rejects(open().rebuild(define({ pool: impatient })), failure);
    publishing = client.publishView(define(second), name);
    const waiting = `SELECT FROM pg_locks WHERE relation = '${reports}.people'::regclass AND NOT granted`;
    await until(async () => (await ask(waiting)).length > 0);
    assert.deepEqual(await read(), ["ann", "bob"]);
  });
  await publishing;
  assert.deepEqual(await read(), ["ann2", "bob2"]);
});

test("a column that no object uses stays as a placeholder, and gets its name and grants back", async (context) => {
  const first = withColumns(1, `at INTEGER, name TEXT, "it's \\" DATE`);
  const { client, open, view, define, analyst, name, reports, read, columns, age } = await setUpReports(context, first);
  await ask(`CREATE VIEW ${analyst}.total AS SELECT count(name)::integer FROM ${reports}.people;
    REVOKE ALL ON ${reports}.people FROM ${analyst}; GRANT SELECT (at, name) ON ${reports}.people TO ${analyst}`);
  const second = define(withColumns(2, "at BIGINT, name TEXT"));
  await client.publishView(second, name);
  await client.rebuild(second);
  await age("2 minutes", second);
  await names(open(), define({ ...withColumns(2, "at BIGINT, name TEXT"), apply: PEOPLE.apply }));
  assert.equal(await columns(), "leat_gone_1 integer, name text, leat_gone_2 date, at bigint");
  assert.deepEqual([await read(), await ask(`TABLE ${analyst}.total`)], [["ann", "bob"], [2]]);
  await ask(`REVOKE SELECT (at) ON ${reports}.people FROM ${analyst}`);
  await client.publishView(view, name);
  assert.equal(await columns(), "at integer, name text, it's \\ date, leat_gone_3 bigint");
  await assert.rejects(read(), /permission denied/);
  assert.deepEqual(await read("ORDER BY name"), ["ann1", "bob1"]);
  await ask(`DROP VIEW ${analyst}.total`);
  await client.publishView(second, name);
  assert.equal(await columns(), "at bigint, name text");
});

test("a table that is gone keeps its revocations, and hinders no takeover", async (context) => {
  const first = withColumns(1, "at INTEGER, name TEXT", "CREATE TABLE more ();");
  const { client, open, view, define, analyst, name, reports, read, age, poolOfRole } = await setUpReports(
    context,
    first,
  );
  await ask(`ALTER DEFAULT PRIVILEGES IN SCHEMA ${reports} GRANT SELECT ON TABLES TO ${analyst};
    REVOKE ALL ON ${reports}.more FROM ${analyst}`);
  const second = define(withColumns(2, "at INTEGER, name TEXT"));
  await client.publishView(second, name);
  await age("2 minutes", second);
  await names(open(), define({ ...PEOPLE, version: 2 }));
  assert.deepEqual(await read(), ["ann", "bob"]);
  await client.publishView(view, name);
  assert.deepEqual(await ask(`TABLE ${reports}.more`), []);
  await assert.rejects(poolOfRole.query(`TABLE ${reports}.more`), /permission denied/);
});

test("row security, and a role that does not own the tables, are refused", async (context) => {
  const { client, open, define, forget, analyst, poolOfRole } = await setUpAnalyst(context, { erase: undefined });
  const name = `${analyst}_reports`;
  const secured = define({ version: 2, schema: `${PEOPLE.schema}; ALTER TABLE people ENABLE ROW LEVEL SECURITY` });
  await assert.rejects(client.publishView(secured, name), { code: "publish_refused", message: /row security/ });
  await ask(`GRANT CREATE ON DATABASE "${await ask("SELECT current_database()")}" TO ${analyst}`);
  const own = define({ pool: poolOfRole });
  await names(client, own);
  // A catch-up would now rebuild the tables with the other role.
  await forget("ann");
  await assert.rejects(open().publishView(define(), name), { code: "publish_refused", message: new RegExp(analyst) });
  await client.publishView(own, name);
  // Other code has tables of its own, which the publication's role could not read.
  const administered = define({ version: 3 });
  await assert.rejects(open().publishView(administered, name), { code: "publish_refused", message: /another role/ });
  assert.deepEqual(await ask(`SELECT name FROM ${name}.people`), ["bob"]);
});

test("the function of a publication reads no object that another role has put in place of its tables", async (context) => {
  const { client, view, define, analyst, reports, poolOfRole } = await setUpReports(context);
  const schema = await schemaOf(client, view);
  await client.erase(ANN, { views: [define({ version: 2 })] });
  await ask(`CREATE SCHEMA ${schema} AUTHORIZATION ${analyst}`);
  await poolOfRole.query(`CREATE VIEW ${schema}.leat_caught_up AS SELECT now() AS at`);
  await assert.rejects(poolOfRole.query(`SELECT ${reports}.leat_require_tables(true)`), UNBUILT);
  await ask(`DROP SCHEMA ${schema} CASCADE`);
});

test("a publication from 0.3.0 is rebuilt and taken over with its text, until the next call", async (context) => {
  const changes = withColumns(1, "at amount, name TEXT", "CREATE DOMAIN amount AS NUMERIC;");
  const { client, open, view, define, analyst, name, reports, columns, status, age } = await setUpReports(
    context,
    changes,
  );
  const schema = await schemaOf(client, view);
  const [marker] = await ask(`SELECT substring(prosrc FROM 'Leat view .* in schema ${schema}') FROM pg_proc
    WHERE prosrc ~ '${schema}'`);
  const asReleased = `DROP VIEW ${reports}.people;
    CREATE OR REPLACE FUNCTION ${reports}.leat_require_tables(are_built boolean) RETURNS boolean LANGUAGE plpgsql
      AS $$ BEGIN /* ${marker} */ RETURN true; END $$;
    CREATE VIEW ${reports}.people AS SELECT at::text, name FROM ${schema}.people
      WHERE ${reports}.leat_require_tables(true);
    CREATE OR REPLACE VIEW ${reports}.leat_status AS SELECT 1::bigint AS position, at AS caught_up_at
      FROM ${schema}.leat_caught_up WHERE ${reports}.leat_require_tables(true)`;
  await ask(asReleased);
  await client.publishView(view, name);
  await age("27 hours");
  assert.deepEqual([await columns(), (await status()).position], ["at numeric, name text", "1"]);
  await ask(asReleased);
  await ask(`CREATE VIEW ${analyst}.everybody AS SELECT at, name FROM ${reports}.people`);
  const bundled = define({ apply: PEOPLE.apply });
  const server = open();
  await names(server, bundled);
  await server.rebuild(bundled);
  assert.deepEqual(await ask(`SELECT at || name FROM ${analyst}.everybody`), ["0ann", "1bob"]);
  assert.equal(await columns(), "at text, name text");
});
