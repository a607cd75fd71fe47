// Other people's objects on the tables of a view survive its rebuilds and erasures.

import assert from "node:assert/strict";
import pg from "pg";
import { ANN, ask, putClockForward, setUpAnalyst } from "./analyst.js";
import { sql } from "./places.js";
import { names, PEOPLE, schemaOf, test } from "./support.js";

const KEYED = "CREATE TYPE mood AS ENUM ('glad'); CREATE TABLE people (at INTEGER PRIMARY KEY, name TEXT)";
const retiredIn = (warnings: string) => /retired_\w+/.exec(warnings)?.[0] ?? assert.fail(warnings);

test("a rebuild keeps each kind of object, empties the former tables, and warns", async (context) => {
  const { client, view, analyst, warnings } = await setUpAnalyst(context, {
    schema: `${KEYED}; CREATE TABLE parts (id INTEGER PRIMARY KEY) PARTITION BY LIST (id)`,
  });
  const objects = {
    "view %.by_name": "CREATE VIEW %.by_name AS SELECT name FROM @.people",
    "column felt of table %.days": "CREATE TABLE %.days (felt @.mood)",
    "function %.total": "CREATE FUNCTION %.total() RETURNS bigint RETURN (SELECT count(*) FROM @.people)",
    "table %.child": "CREATE TABLE %.child () INHERITS (@.people)",
    "table %.late": "CREATE TABLE %.late PARTITION OF @.parts DEFAULT",
    "publication %": "CREATE PUBLICATION % FOR TABLE @.people",
    "view inner_one": "CREATE VIEW @.inner_one AS TABLE @.people",
    "trigger audit": `CREATE TRIGGER audit BEFORE UPDATE ON @.people
      FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()`,
    "table notes": "CREATE TABLE @.notes ()",
    "index by_name": "CREATE INDEX by_name ON @.people (name)",
    "policy nobody": "CREATE POLICY nobody ON @.people USING (false)",
    "sequence tickets": "CREATE SEQUENCE @.tickets",
    "type size": "CREATE TYPE @.size AS ENUM ()",
  };
  await names(client, view);
  const schema = await schemaOf(client, view);
  for (const [object, statement] of Object.entries(objects)) {
    await ask(statement.replaceAll("%", analyst).replaceAll("@", schema));
    await client.rebuild(view);
    const warning = warnings().split("\n").at(-1)!;
    assert.ok(warning.includes(object.replace("%", analyst)), warning);
    assert.deepEqual(await ask(`TABLE ${retiredIn(warning)}.people`), []);
    assert.deepEqual(await ask(`TABLE ${retiredIn(warning)}.leat_view`), []);
    assert.deepEqual(await names(client, view), ["ann", "bob"]);
  }
  assert.deepEqual(await ask(`SELECT ${analyst}.total() FROM ${analyst}.by_name, ${analyst}.days`), []);
});

test("the view's own objects, also those from apply, are dropped without a warning", async (context) => {
  const schema = `${KEYED}; CREATE VIEW named AS TABLE people; CREATE MATERIALIZED VIEW kept AS TABLE named;
    CREATE TABLE parts (id SERIAL PRIMARY KEY, at INTEGER REFERENCES people, felt mood[]) PARTITION BY LIST (id);
    CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER same BEFORE INSERT ON parts FOR EACH ROW EXECUTE FUNCTION same();
    CREATE TYPE span AS RANGE (subtype = float8); CREATE EXTENSION hstore`;
  const { client, view, warnings } = await setUpAnalyst(context, {
    schema,
    async apply(db, event) {
      await sql(db, `CREATE TABLE part_${event.position} PARTITION OF parts FOR VALUES IN (${event.position})`);
      await sql(db, `CREATE TABLE IF NOT EXISTS later (id SERIAL PRIMARY KEY, name TEXT)`);
      await sql(db, `CREATE INDEX IF NOT EXISTS later_by_name ON later (name)`);
      await PEOPLE.apply(db, event);
    },
    erase: undefined,
  });
  await names(client, view);
  await client.erase(ANN, { views: [view] });
  assert.deepEqual([await names(client, view), warnings()], [["bob"], ""]);
});

test("a table in the schema keeps its rows, unless the view writes to it", async (context) => {
  const { client, view, add, warnings } = await setUpAnalyst(context, {
    apply: (db, event) => (event.data === "cy" ? sql(db, "INSERT INTO later VALUES ('cy')") : PEOPLE.apply(db, event)),
  });
  await names(client, view);
  const schema = await schemaOf(client, view);
  await ask(`CREATE TABLE ${schema}.notes AS SELECT 'mine'; CREATE TABLE ${schema}.later (name TEXT)`);
  await add("cy");
  await names(client, view);
  await assert.rejects(client.rebuild(view), { code: "view_stopped" });
  const retired = retiredIn(warnings());
  assert.deepEqual([await ask(`TABLE ${retired}.notes`), await ask(`TABLE ${retired}.later`)], [["mine"], []]);
});

test("a schema without a list of its objects keeps those of another role", async (context) => {
  const { client, view, analyst, warnings } = await setUpAnalyst(context);
  await names(client, view);
  const schema = await schemaOf(client, view);
  await ask(`COMMENT ON TABLE ${schema}.leat_view IS NULL;
    CREATE TABLE ${schema}.notes AS SELECT 'mine'; ALTER TABLE ${schema}.notes OWNER TO ${analyst}`);
  await client.rebuild(view);
  const retired = retiredIn(warnings());
  assert.deepEqual([await ask(`TABLE ${retired}.notes`), await ask(`TABLE ${retired}.people`)], [["mine"], []]);
});

test("an erasure does its work, and fails for each populated materialized view that it does not list", async (context) => {
  const { client, view, analyst } = await setUpAnalyst(context);
  await names(client, view);
  const people = `${await schemaOf(client, view)}.people`;
  await ask(`CREATE MATERIALIZED VIEW ${analyst}.one AS TABLE ${people};
    CREATE MATERIALIZED VIEW ${analyst}."Two" AS TABLE ${analyst}.one;
    CREATE MATERIALIZED VIEW ${analyst}.empty AS TABLE ${people} WITH NO DATA`);
  const erase = (...listed: string[]) =>
    client.erase(ANN, { views: [view], materializedViews: listed.map((name) => `${analyst}.${name}`) });
  await assert.rejects(client.erase(ANN, { materializedViews: "a.b" as never }), /must be an array/);
  await assert.rejects(erase(), { code: "erasure_incomplete", message: /rows: \w+\."Two", \w+\.one\. / });
  assert.deepEqual(await ask(`SELECT name FROM ${people}`), ["bob"]);
  await ask(`REFRESH MATERIALIZED VIEW ${analyst}.one; REFRESH MATERIALIZED VIEW ${analyst}."Two"`);
  await assert.rejects(erase("one"), { code: "erasure_incomplete", message: /rows: \w+\."Two"\. / });
  await erase("one", '"Two"');
  await erase("one", "Two");
});

test("logical replication stops no view, and only then are the tables from 0.3.0 altered", async (context) => {
  // The publication would also cover the tables of the other tests.
  const { open, define, add, analyst } = await setUpAnalyst(context, { schema: KEYED });
  await ask(`CREATE DATABASE ${analyst}`);
  const pool = new pg.Pool({ database: analyst, allowExitOnIdle: true });
  const [client, view] = [open(), define({ pool })];
  await client.publishView(view, "reports");
  const schema = await schemaOf(client, view);
  const lacking = "SELECT FROM pg_class WHERE relname ~ '^leat_' AND relkind = 'r' AND relreplident != 'f'";
  assert.equal((await pool.query(lacking)).rowCount, 0);
  const asReleased = (table: string) => pool.query(`ALTER TABLE ${schema}.${table} REPLICA IDENTITY DEFAULT`);
  await asReleased("leat_view");
  await add("cy");
  await names(client, view);
  assert.equal((await pool.query(lacking)).rowCount, 1);
  await pool.query("CREATE PUBLICATION everything FOR ALL TABLES");
  await client.erase(ANN, { views: [view] });
  assert.deepEqual(await names(client, view), ["bob", "cy"]);
  await asReleased("leat_caught_up");
  await names(open(), define({ pool }));
  assert.equal((await pool.query(lacking)).rowCount, 0);
});

test("a view may advance a sequence in another schema, but not change it", async (context) => {
  const { client, define, analyst } = await setUpAnalyst(context);
  await ask(`CREATE SEQUENCE ${analyst}.revision`);
  const advancing = `SELECT nextval('${analyst}.revision')`;
  const view = define({ schema: `${PEOPLE.schema}; ${advancing}`, apply: (db) => sql(db, advancing) });
  await names(client, view);
  assert.deepEqual(await ask(advancing), ["4"]);
  const changing = define({ version: 2, apply: (db) => sql(db, `ALTER SEQUENCE ${analyst}.revision RESTART`) });
  await assert.rejects(names(client, changing), /outside its own schema/);
});

test("an erasure and the cleanup keep an SQL view on a former version", async (context) => {
  const { client, open, view, define, analyst, warnings } = await setUpAnalyst(context);
  for (const former of [view, define({ name: "unused" })]) {
    await names(client, former);
    await ask(`CREATE VIEW ${analyst}.${former.name} AS SELECT name FROM ${await schemaOf(client, former)}.people`);
  }
  const next = define({ version: 2 });
  await client.erase(ANN, { views: [next] });
  assert.deepEqual(await ask(`TABLE ${analyst}.people`), []);
  putClockForward(context, 31);
  await names(open(), next);
  assert.deepEqual(await ask(`TABLE ${analyst}.unused`), []);
  assert.match(warnings(), /analyst_\w+\.people.*\n.*analyst_\w+\.unused/);
});

test("a materialized view on retired tables fails each erasure of its view that does not list it", async (context) => {
  const { client, view, define, analyst, warnings } = await setUpAnalyst(context, { erase: undefined });
  await names(client, view);
  await ask(`CREATE VIEW ${analyst}.between AS TABLE ${await schemaOf(client, view)}.people;
    CREATE MATERIALIZED VIEW ${analyst}.yesterday AS TABLE ${analyst}.between`);
  const refusal = { code: "erasure_incomplete", message: new RegExp(`${analyst}.yesterday`) };
  await assert.rejects(client.erase(ANN, { views: [view] }), refusal);
  await assert.rejects(client.erase(ANN, { views: [define({ version: 2 })] }), refusal);
  assert.deepEqual(await names(client, view), ["bob"]);
  await client.erase(ANN, { views: [define({ name: "people_by_day" })] });
  await client.erase(ANN, { views: [view], materializedViews: [`${analyst}.yesterday`] });
  await ask(`DROP SCHEMA ${analyst} CASCADE`);
  await client.erase(ANN, { views: [view] });
  assert.deepEqual(await ask(`SELECT to_regnamespace('${retiredIn(warnings())}')`), [null]);
});

test("a foreign key keeps its definition and its rows, but no erased row", async (context) => {
  const { client, view, analyst, warnings } = await setUpAnalyst(context, { schema: KEYED, erase: undefined });
  await names(client, view);
  await ask(`CREATE TABLE ${analyst}.notes (at INTEGER
    REFERENCES ${await schemaOf(client, view)}.people ON DELETE CASCADE);
    INSERT INTO ${analyst}.notes VALUES (0)`);
  await client.erase(ANN, { views: [view] });
  const retired = retiredIn(warnings());
  assert.deepEqual([await ask(`TABLE ${analyst}.notes`), await ask(`TABLE ${retired}.people`)], [[0], []]);
  const keys = await ask(`SELECT confrelid::regclass FROM pg_constraint WHERE conrelid = '${analyst}.notes'::regclass`);
  assert.deepEqual([keys, await names(client, view)], [[`${retired}.people`], ["bob"]]);
});

test("a foreign key of another role stops no read, but fails erasures until it is gone", async (context) => {
  const { client, define, analyst, poolOfRole, warnings } = await setUpAnalyst(context);
  const [database] = await ask("SELECT current_database()");
  await ask(`GRANT CREATE ON DATABASE "${database}" TO ${analyst}`);
  const view = define({ schema: KEYED, erase: undefined, pool: poolOfRole });
  await names(client, view);
  await ask(`CREATE VIEW ${analyst}.everybody AS TABLE ${await schemaOf(client, view)}.people;
    CREATE TABLE ${analyst}.notes (at INTEGER REFERENCES ${await schemaOf(client, view)}.people)`);
  await assert.rejects(client.erase(ANN, { views: [view] }), { code: "erasure_incomplete", message: /notes_at_fkey/ });
  assert.match(warnings(), /a foreign key keeps its rows/);
  assert.deepEqual(await names(client, view), ["bob"]);
  await ask(`DROP TABLE ${analyst}.notes`);
  await client.erase(ANN, { views: [view] });
  assert.deepEqual(await ask(`TABLE ${analyst}.everybody`), []);
});
