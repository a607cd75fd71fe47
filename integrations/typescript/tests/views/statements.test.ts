// The values and statements of views, which must work alike in each version of Node.

import assert from "node:assert/strict";
import type { SQLInputValue } from "node:sqlite";
import type { Db } from "leat-events/sqlite";
import { sql } from "./places.js";
import { inEachPlace, names, setUpView, test } from "./support.js";
import type { Definition } from "./support.js";

type TagStore = ReturnType<Db["createTagStore"]>;

const UNBOUND = { name: "TypeError", message: /not undefined.*\?\? null.*delete by position/ };
const unchecked = (value: unknown) => value as SQLInputValue;

/** Returns a function that reads a view with one row. */
async function setUpSelect() {
  const { client, view, add } = await setUpView("temporary");
  await add("ann");
  return <Result>(read: (db: Db) => Result) => client.select(view, (db) => read(db as Db));
}

inEachPlace(
  (place) => {
    test("an erase that deletes by the missing data stops its view, which then has no erased row", async (context) => {
      context.mock.method(console, "warn", () => {});
      const erase: Definition["erase"] = (db, { data }) => sql(db, "DELETE FROM people WHERE name = $1", data as never);
      const { client, view, add } = await setUpView(place, { erase });
      await add("ann");
      await names(client, view);
      await client.erase({ positions: [0] }, { views: [view] });
      await assert.rejects(names(client, view), { code: "view_stopped", message: /undefined.*delete by position/ });
    });
  },
  ["temporary", "postgres"],
);

test("an erasure by position gets a stopped view going", async () => {
  const { client, view, add } = await setUpView("temporary", {
    schema: "CREATE TABLE people (at INTEGER, name TEXT UNIQUE)",
  });
  await add("ann", "ann", "bob");
  await assert.rejects(names(client, view), { code: "view_stopped", position: 1 });
  await client.erase({ positions: [1] }, { views: [view] });
  assert.deepEqual(await names(client, view), ["ann", "bob"]);
});

test("each way to run a statement refuses undefined and a Date", async () => {
  const select = await setUpSelect();
  for (const value of [undefined, new Date()].map(unchecked)) {
    for (const method of ["run", "get", "all", "iterate"] as const) {
      const reads: ((db: Db) => unknown)[] = [
        (db) => db.prepare("SELECT ?")[method](value),
        (db) => db.prepare("SELECT ?, ?")[method](1, value),
        (db) => db.prepare("SELECT :value")[method]({ value }),
        (db) => db.createTagStore()[method]`SELECT ${value}`,
      ];
      for (const read of reads) await assert.rejects(select(read), UNBOUND);
    }
  }
});

test("booleans are numbers, an ArrayBuffer is bytes, and unused named values may be anything", async () => {
  const select = await setUpSelect();
  const bytes = new Uint8Array([7]);
  for (const [given, value] of [
    [true, 1],
    [false, 0],
    [null, null],
    [bytes, bytes],
    [bytes.buffer, bytes],
  ]) {
    const rows = await select((db) => {
      const named = db.prepare("SELECT :given AS value");
      named.setAllowUnknownNamedParameters(true);
      return [
        db.prepare("SELECT ? AS value").get(unchecked(given)),
        named.get({ given: unchecked(given), missing: unchecked(undefined), nested: unchecked({}) }),
        db.createTagStore().get`SELECT ${unchecked(given)} AS value`,
      ];
    });
    assert.deepEqual(rows, [{ value }, { value }, { value }]);
  }
});

test("closing a statement fails neither the read nor another user of its text", async () => {
  const select = await setUpSelect();
  for (const close of ["close", Symbol.dispose]) {
    const rows = await select((db) => {
      const [closed, other] = [db.prepare("SELECT name FROM people"), db.prepare("SELECT name FROM people")];
      const iterated = [...closed.iterate()];
      Reflect.get(closed, close)();
      return [...iterated, ...other.all()];
    });
    assert.deepEqual(rows, [{ name: "ann" }, { name: "ann" }]);
  }
});

test("a tag store that is kept for a later transaction stops the view, and sets no event aside", async () => {
  let kept: TagStore | undefined;
  const apply: Definition["apply"] = (db, { position, data }) =>
    (kept ??= (db as Db).createTagStore()).run`INSERT INTO people VALUES (${position}, ${data})`;
  const { client, view, add } = await setUpView("temporary", { apply, badEvents: "set-aside" });
  await add("ann");
  assert.deepEqual(await names(client, view), ["ann"]);
  await add("bob");
  await assert.rejects(names(client, view), { code: "view_stopped", message: /Prepare statements in each call/ });
});

test("a transaction that has used a tag store and fails leaves no lock", async (context) => {
  context.mock.method(console, "warn", () => {});
  const kept: TagStore[] = [];
  const apply: Definition["apply"] = (db, { position, data }) => {
    const store = (db as Db).createTagStore();
    // Without a reference, the garbage collector could end the lock.
    kept.push(store);
    return store.run`INSERT INTO people VALUES (${position}, ${data})`;
  };
  const schema = "CREATE TABLE people (at INTEGER, name TEXT UNIQUE)";
  const { client, view, add } = await setUpView("temporary", { schema, apply, badEvents: "set-aside" });
  await add("ann", "ann", "bob");
  assert.deepEqual(await names(client, view), ["ann", "bob"]);
});

test("a tag store can end no transaction, and nothing of a read works after it", async () => {
  const select = await setUpSelect();
  await assert.rejects(
    select((db) => db.createTagStore().run`COMMIT`),
    /cannot run COMMIT/,
  );
  const { store, rows, session } = await select((db) => {
    const own = db.createTagStore();
    assert.equal(own.db, db);
    const open = own.iterate`SELECT name FROM people`;
    own.clear();
    return { store: own, rows: open, session: db.createSession() };
  });
  for (const use of [() => store.all`SELECT 1`, () => rows.next(), () => session.changeset()]) {
    assert.throws(use, /after select had returned/);
  }
});
