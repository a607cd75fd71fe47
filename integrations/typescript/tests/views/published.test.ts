// A view in PostgreSQL can be published under a name.

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { ANN, ask, putClockForward, setUpAnalyst } from "./analyst.js";
import { pool, sql } from "./places.js";
import { barrier, follow, names, pagesOf, PEOPLE, setUpView, test } from "./support.js";
import type { Definition } from "./support.js";

const UNBUILT = { code: "55000", message: /being built again, or were dropped/ };

/** Publishes the view, and lets the analyst's role read it. */
async function setUpReports(context: TestContext, changes: Partial<Definition> = {}) {
  const setup = await setUpAnalyst(context, changes);
  const { client, view, analyst, poolOfRole } = setup;
  const name = `Reports "$1" %s? of ${analyst}`;
  const reports = `"${name.replaceAll('"', '""')}"`;
  await client.publishView(view, name);
  await ask(
    `GRANT USAGE ON SCHEMA ${reports} TO ${analyst}; GRANT SELECT ON ALL TABLES IN SCHEMA ${reports} TO ${analyst}`,
  );
  const read = async (rest = "ORDER BY at") => {
    const { rows } = await poolOfRole.query(`SELECT name FROM ${reports}.people ${rest}`);
    return rows.map((row) => row.name);
  };
  const status = async () => (await poolOfRole.query(`TABLE ${reports}.leat_status`)).rows[0];
  return { ...setup, name, reports, read, status };
}

function withColumns(version: number, columns: string, before = ""): Partial<Definition> {
  return {
    version,
    schema: `${before} CREATE TABLE people (${columns})`,
    apply: (db, { position, data }) =>
      sql(db, "INSERT INTO people (at, name) VALUES ($1, $2)", position, data + version),
  };
}

async function until(condition: () => Promise<boolean>): Promise<void> {
  while (!(await condition())) await new Promise((resolve) => setTimeout(resolve, 10));
}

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

test("a lost column or table keeps the grants, but is refused while an object depends on it", async (context) => {
  const first = withColumns(1, "at INTEGER, name TEXT, extra DATE", "CREATE TABLE more ();");
  const { client, define, analyst, name, reports, read, poolOfRole } = await setUpReports(context, first);
  const second = define(withColumns(2, "at BIGINT, name TEXT"));
  await ask(`REVOKE ALL ON ${reports}.people FROM ${analyst};
    GRANT SELECT (at, name, extra) ON ${reports}.people TO ${analyst};
    GRANT TRIGGER ON ${reports}.people TO ${analyst} WITH GRANT OPTION;
    ALTER DEFAULT PRIVILEGES IN SCHEMA ${reports} GRANT SELECT ON TABLES TO PUBLIC`);
  const grants = () => ask(`SELECT relacl::text FROM pg_class WHERE oid = '${reports}.people'::regclass`);
  const before = await grants();
  for (const table of ["more", "people"]) {
    await ask(`CREATE VIEW ${analyst}.total AS SELECT count(*) FROM ${reports}.${table}`);
    const message = new RegExp(`${table}.* is gone.*view ${analyst}.total`);
    await assert.rejects(client.publishView(second, name), { code: "publish_refused", message });
    assert.deepEqual(await read(), ["ann1", "bob1"]);
    await ask(`DROP VIEW ${analyst}.total`);
  }
  await client.publishView(second, name);
  assert.deepEqual([await read(), await grants()], [["ann2", "bob2"], before]);
  await assert.rejects(poolOfRole.query(`TABLE ${reports}.more`), /does not exist/);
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

test("a materialized view on published tables fails an erasure until it is refreshed", async (context) => {
  for (const changes of [{}, { erase: undefined }, { version: 2 }]) {
    const { client, view: published, define, analyst, name, reports } = await setUpReports(context, changes);
    const view = "version" in changes ? define({ version: 3 }) : published;
    await ask(`CREATE MATERIALIZED VIEW ${analyst}.yesterday AS SELECT name FROM ${reports}.people`);
    const refusal = { code: "erasure_incomplete", message: /materialized view analyst_\w+\.yesterday/ };
    await assert.rejects(client.erase(ANN, { views: [view] }), refusal);
    await assert.rejects(client.erase(ANN, { views: [view] }), refusal);
    await client.publishView(view, name);
    await ask(`REFRESH MATERIALIZED VIEW ${analyst}.yesterday`);
    await client.erase(ANN, { views: [view] });
    assert.deepEqual(await ask(`TABLE ${analyst}.yesterday`), ["bob"]);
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
