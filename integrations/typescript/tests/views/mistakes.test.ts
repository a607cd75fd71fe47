// The mistakes that a client notices in views.

import assert from "node:assert/strict";
import type { View } from "leat-events";
import { view as postgresView } from "leat-events/postgres";
import type { Db } from "leat-events/postgres";
import pg from "pg";
import { pool, sql } from "./places.js";
import { barrier, inEachPlace, names, PEOPLE, setUpView, test } from "./support.js";
import type { Definition, Joined } from "./support.js";

inEachPlace(
  (place) => {
    test("a wrong definition or call names its cause", async () => {
      const { client, view, define } = await setUpView(place);
      const wrong: [object, RegExp][] = [
        [{ name: "" }, /name of a view/],
        [{ version: undefined }, /version must be/],
        [{ query: undefined }, /query must be/],
        [{ schema: undefined }, /schema must be/],
        [{ schema: "BEGIN; CREATE TABLE a (b TEXT); COMMIT" }, /cannot have BEGIN/],
        [{ apply: function* () {} }, /no generator/],
        [{ from: "end" }, /from must be/],
        [{ badEvents: "skip" }, /badEvents must be/],
        [{ hashCode: "no" }, /hashCode must be/],
        [{ timeoutMs: 0 }, /timeoutMs must be/],
        [{ onErase() {} }, /no option "onErase"/],
      ];
      for (const [change, message] of wrong) assert.throws(() => define(change), { name: "TypeError", message });
      await assert.rejects(names(client, PEOPLE as never), /needs the result of view\(\)/);
      await assert.rejects(names(client, view, { maxAge: 1 }), /no option "maxAge"/);
      await assert.rejects(
        names(client, define({ name: "a", schema: "CREATE TABEL a" })),
        /"a" has a schema that fails/,
      );
      await names(client, view);
      await assert.rejects(names(client, define()), /Two views have the name "people" and the version 1/);
    });

    test("apply cannot end the transaction, but can use savepoints and such words", async () => {
      let statement = "";
      const apply: Definition["apply"] = async (db, event) => {
        await PEOPLE.apply(db, event);
        await sql(db, "SAVEPOINT a");
        await sql(db, statement);
      };
      const { client, view, add } = await setUpView(place, { apply });
      await add("ann");
      for (statement of ["COMMIT", " /* a */ rollback", "SELECT ';'; -- b\nEND", "BEGIN"]) {
        await assert.rejects(names(client, view), { code: "view_stopped", message: /owns its transaction/ });
      }
      statement = "ROLLBACK TO a";
      await names(client, view);
      await add("bob");
      statement = "SELECT CASE WHEN 1 = 1 THEN 'it''s; COMMIT' END";
      assert.deepEqual(await names(client, view), ["ann", "bob"]);
    });

    test("select cannot write, and its db ends with it", async () => {
      const { client, view, add } = await setUpView(place);
      await add("ann");
      await assert.rejects(
        client.select(view, (db) => sql(db, "DELETE FROM people")),
        /read-?only/,
      );
      const { db } = await client.select(view, (db) => ({ db }));
      assert.throws(() => sql(db, "SELECT 1"), /after select had returned/);
      assert.deepEqual(await names(client, view), ["ann"]);
    });

    test("work that apply does not await commits nothing", async () => {
      let isAwaited = false;
      const apply: Definition["apply"] = (db, event) => {
        const work = Promise.resolve().then(() => PEOPLE.apply(db, event));
        return isAwaited ? work : void work.catch(() => {});
      };
      const { client, view, add } = await setUpView(place, { apply });
      await add("ann");
      await assert.rejects(names(client, view), /after apply had returned/);
      isAwaited = true;
      assert.deepEqual(await names(client, view), ["ann"]);
    });

    test("a deferred constraint stops the view, which still takes erasures", async () => {
      const schema = `CREATE TABLE allowed (name TEXT PRIMARY KEY); INSERT INTO allowed VALUES ('ann');
        CREATE TABLE people (at INTEGER, name TEXT REFERENCES allowed DEFERRABLE INITIALLY DEFERRED)`;
      const { client, view, add, forget } = await setUpView(place, { schema });
      await add("ann");
      await names(client, view);
      await add("bob");
      await forget("ann");
      await assert.rejects(names(client, view), { code: "view_stopped", position: 1, message: /foreign key/i });
      assert.deepEqual(await names(client, view, { maxAgeMs: 3_600_000 }), []);
    });

    test("a misspelt request for a new build does not count as an erasure", async () => {
      const { client, view, add, forget } = await setUpView(place, { erase: () => "Rebuild" });
      await add("ann", "bob");
      await names(client, view);
      await forget("ann");
      await assert.rejects(names(client, view), { code: "view_stopped", message: /has returned "Rebuild"/ });
      assert.deepEqual(await names(client, view), ["bob"]);
    });

    test("select and commands cannot be nested", async () => {
      let nested = async (): Promise<unknown> => undefined;
      const { client, view, add } = await setUpView(place, { apply: () => Promise.resolve().then(nested) });
      await add("ann");
      const calls = [() => names(client, view), () => client.decide([], () => []), () => add("bob")];
      for (nested of calls) await assert.rejects(names(client, view), /cannot be called inside apply/);
      nested = async () => undefined;
      await assert.rejects(
        client.select(view, () => names(client, view)),
        /select cannot be called inside select/,
      );
    });
  },
  ["folder", "postgres"],
);

inEachPlace(() => {
  test("a single connection is refused, and a pool of one works", async () => {
    const { client, add, forget } = await setUpView("postgres");
    assert.throws(() => postgresView({ ...PEOPLE, pool: new pg.Client() as never }), /must be a Pool/);
    const view = postgresView<Joined, pg.PoolClient>({
      ...PEOPLE,
      pool: new pg.Pool({ max: 1, allowExitOnIdle: true }),
    });
    await add("ann", "bob");
    await Promise.all([names(client, view), names(client, view), client.checkView(view)]);
    await forget("ann");
    assert.deepEqual(await names(client, view), ["bob"]);
  });

  test("a failed statement stops the view, also if apply hides it", async () => {
    const { client, view, add } = await setUpView("postgres", {
      apply: (db, { data }) => void Promise.resolve(sql(db, "SELECT $1::int", data)).catch(() => {}),
    });
    await add("1", "two", "3");
    await assert.rejects(names(client, view), { code: "view_stopped", position: 1 });
  });

  test("a connection that breaks in erase starts no build", async () => {
    let isBroken = true;
    const erase: Definition["erase"] = (db, event) =>
      isBroken ? sql(db, "SELECT pg_terminate_backend(pg_backend_pid())") : PEOPLE.erase?.(db, event);
    const { client, view, add, forget, applied } = await setUpView("postgres", { erase });
    await add("ann", "bob");
    await names(client, view);
    await forget("ann");
    await assert.rejects(names(client, view), { code: "57P01" });
    isBroken = false;
    assert.deepEqual(await names(client, view), ["bob"]);
    assert.deepEqual(applied, ["ann", "bob"]);
  });

  test("a named statement does not keep the types of another version", async () => {
    const { client, add } = await setUpView("postgres");
    const pool = new pg.Pool({ max: 1, allowExitOnIdle: true });
    const text = "INSERT INTO people VALUES (0, $1)";
    await add("007");
    for (const [type, expected] of Object.entries({ INTEGER: 7, TEXT: "007" })) {
      const view = postgresView<Joined>({
        ...PEOPLE,
        pool,
        version: type,
        schema: `CREATE TABLE people (at INTEGER, name ${type})`,
        apply: (db, { data }) => db.query({ name: "insert", text, values: [data] }),
      });
      assert.deepEqual(await names(client, view as View<Joined, unknown>), [expected]);
    }
  });

  test("a role without rights is told what it needs", async () => {
    const { open } = await setUpView("postgres");
    const role = `guest_${process.pid}`;
    await pool?.query(`CREATE ROLE ${role}`);
    const guest = new pg.Pool({ options: `-c role=${role}`, allowExitOnIdle: true });
    const read = (pool: pg.Pool) => names(open(), postgresView<Joined>({ ...PEOPLE, pool }) as View<Joined, unknown>);
    await assert.rejects(read(guest), /schema leat_\w+ of a view: permission denied.*Grant it CREATE/);
    await read(pool!);
    await assert.rejects(read(guest), /use the same role/);
  });

  test("no read waits while a backup has locked the tables of a former version", async (context) => {
    const warn = context.mock.method(console, "warn", () => {});
    const { client, open, view, define } = await setUpView("postgres");
    const [locked, released] = [barrier(), barrier()];
    const backup = client.select(view, () => {
      locked.open();
      return released.opened;
    });
    await locked.opened;
    const laterMs = Date.now() + 31 * 24 * 3_600_000;
    context.mock.method(Date, "now", () => laterMs);
    await names(open(), define({ version: 2 }));
    assert.match(String(warn.mock.calls[0]?.arguments), /will try again.*lock timeout/);
    released.open();
    await backup;
  });

  test("a view creates and changes nothing outside its schema", async () => {
    const { client, define, add } = await setUpView("postgres", { badEvents: "set-aside" });
    const name = `public.outside_${process.pid}`;
    await pool?.query(`CREATE TABLE ${name} (name TEXT PRIMARY KEY)`);
    await add("ann", "bob");
    const schemas = [
      `CREATE TABLE ${name}_2 (name TEXT)`,
      `CREATE TABLE a (name TEXT REFERENCES ${name})`,
      `DO $$ BEGIN CREATE TYPE ${name}_3 AS ENUM ('a'); EXCEPTION WHEN duplicate_object THEN NULL; END $$`,
      `CREATE FUNCTION ${name}_4() RETURNS int LANGUAGE sql AS 'SELECT 1'`,
    ];
    const message = /nothing outside its own schema, which .*public\.outside_/;
    for (const schema of schemas) await assert.rejects(names(client, define({ version: schema, schema })), { message });
    const writing = define({ apply: (db, { data }) => sql(db, `INSERT INTO ${name} VALUES ($1)`, data) });
    await assert.rejects(names(client, writing), { code: "view_stopped", position: 0, message });
    assert.deepEqual((await pool?.query(`TABLE ${name}`))?.rows, []);
  });

  test("a type that would be compared as text is refused, and other extensions work", async () => {
    const { client, define } = await setUpView("postgres");
    await pool?.query("CREATE EXTENSION IF NOT EXISTS citext");
    for (const type of ["public.citext", "public.citext[]", "address"]) {
      const schema = `CREATE DOMAIN address AS public.citext; CREATE TABLE people (at INTEGER, name ${type})`;
      await assert.rejects(names(client, define({ version: type, schema })), /people.name has the type public.citext/);
    }
    const schema = `CREATE EXTENSION IF NOT EXISTS pg_trgm SCHEMA public; ${PEOPLE.schema};
      CREATE INDEX ON people USING gin (name public.gin_trgm_ops)`;
    assert.deepEqual(await names(client, define({ schema })), []);
  });

  test("a named statement does not keep the types of another build", async () => {
    const { client, view, add, forget } = await setUpView("postgres", {
      pool: new pg.Pool({ max: 1, allowExitOnIdle: true }),
      schema: "CREATE TYPE known AS ENUM ('ann', 'bob'); CREATE TABLE people (at INTEGER, name known)",
      apply: (db, { data }) => (db as Db).query({ name: "add", text: "INSERT INTO people VALUES (0, $1)" }, [data]),
      erase: undefined,
    });
    await add("ann", "bob");
    await names(client, view);
    await forget("ann");
    assert.deepEqual(await names(client, view), ["bob"]);
  });

  test("a view does not see the tables of the application", async () => {
    const { client, view } = await setUpView("postgres");
    await pool?.query("CREATE TABLE IF NOT EXISTS public.accounts (name TEXT)");
    await assert.rejects(
      client.select(view, (db) => sql(db, "SELECT * FROM accounts")),
      /does not exist/,
    );
  });
}, ["postgres"]);
