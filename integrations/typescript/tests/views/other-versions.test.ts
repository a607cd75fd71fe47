// An erasure drops the tables that other versions of its views have left.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import pg from "pg";
import type { View } from "leat-events";
import { pool } from "./places.js";
import { bytesIn, inEachPlace, names, PEOPLE, setUpView, test } from "./support.js";
import type { Joined, People } from "./support.js";

const ANN = [{ tags: ["name:ann"] }];
const NAME = "ann-example";

/** Builds the view in a process that then ends, and returns its file or schema. */
async function build(client: People, view: View<Joined, unknown>): Promise<string> {
  await names(client, view);
  const { place } = await client.viewStatus(view);
  await client.close();
  return "file" in place ? place.file : place.schema;
}

/** Runs a statement on tables, as another program would. */
async function run(location: string, statement: string): Promise<void> {
  if (!location.endsWith(".sqlite")) {
    await pool!.query(`BEGIN; SET LOCAL search_path = ${location}; ${statement}; COMMIT`);
    return;
  }
  const db = new DatabaseSync(location);
  db.exec(statement);
  db.close();
}

async function hasTables(location: string): Promise<boolean> {
  if (!location.endsWith(".sqlite")) {
    return (await pool!.query("SELECT FROM pg_tables WHERE schemaname = $1", [location])).rows.length > 0;
  }
  if (!existsSync(location)) return false;
  const db = new DatabaseSync(location);
  const table = db.prepare("SELECT name FROM sqlite_schema WHERE name = 'people'").get();
  db.close();
  return table !== undefined;
}

inEachPlace(
  (place) => {
    test("an erasure drops all other versions and builds, and no other view", async () => {
      const name = "people-of-the-whole-town";
      const { client, open, view, define, add } = await setUpView(place, { name, version: 3 });
      await add(NAME, "bob");
      const former = [await build(open(undefined, { codeVersion: "former" }), view)];
      for (const version of [1, "2026-01-31"]) former.push(await build(open(), define({ version })));
      const other = await build(open(), define({ name: `${name}-by-day` }));
      await client.erase(ANN, { views: [view], dryRun: true });
      assert.deepEqual(await Promise.all(former.map(hasTables)), [true, true, true]);
      assert.equal((await client.erase(ANN, { views: [view] })).events, 1);
      for (const location of former) assert.equal(await hasTables(location), false);
      assert.equal(await hasTables(other), true);
      assert.deepEqual(await names(client, view), ["bob"]);
    });

    test("a process that still runs a dropped version builds it again, and named versions stay", async () => {
      const { client, open, view, define, add, applied, folder } = await setUpView(place);
      const [running, second, third] = [open(), define({ version: 2 }), define({ version: 3 })];
      await add(NAME, "bob");
      await names(running, view);
      for (const named of [second, third]) await names(client, named);
      applied.length = 0;
      await client.erase(ANN, { views: [second, third] });
      assert.deepEqual(applied, []);
      if (place === "folder") assert.ok(!bytesIn(folder).includes(NAME));
      assert.deepEqual([await names(running, view), applied], [["bob"], ["bob"]]);
    });

    test("the tables of release 0.1.15 are recognised by their name, or else named in a warning", async (context) => {
      const warn = context.mock.method(console, "warn", () => {});
      const { client, open, view, define, add } = await setUpView(place, { version: 3 });
      await add(NAME);
      const locations: string[] = [];
      for (const changes of [{ version: 1 }, { version: "2.1" }, { name: "people_1" }, { version: "V2" }]) {
        const location = await build(open(), define(changes));
        const checkpoint = JSON.stringify({ id: randomUUID(), position: 0, history: null, mark: null });
        await run(location, `UPDATE leat_view SET checkpoint = '${checkpoint}'`);
        locations.push(location);
      }
      await client.erase(ANN, { views: [view] });
      assert.deepEqual(await Promise.all(locations.map(hasTables)), [false, false, true, true]);
      const warnings = warn.mock.calls.map((call) => String(call.arguments[0])).join();
      assert.deepEqual(
        locations.map((location) => warnings.includes(location)),
        [false, false, true, true],
      );
    });

    test("an erasure fails while a reader holds other tables, and the next call finishes it", async () => {
      const { client, open, view, define, add, folder } = await setUpView(place, { version: 2, timeoutMs: 2_000 });
      await add(NAME, "bob");
      const location = await build(open(), define({ version: 1 }));
      const connection = place === "postgres" ? await pool!.connect() : undefined;
      const db = connection ? undefined : new DatabaseSync(location);
      await connection?.query(`BEGIN; SELECT * FROM ${location}.people`);
      db?.exec("BEGIN; SELECT * FROM people");
      try {
        const message = new RegExp(`The events are erased, but the view "people".*${location}.*Call erase again`);
        await assert.rejects(client.erase(ANN, { views: [view] }), { code: "erasure_incomplete", message });
        assert.deepEqual(await names(client, view), ["bob"]);
      } finally {
        connection?.release(true);
        db?.close();
      }
      assert.equal((await client.erase(ANN, { views: [view] })).events, 0);
      if (db) assert.deepEqual([bytesIn(folder).includes(NAME), existsSync(location)], [false, false]);
      assert.equal(await hasTables(location), false);
    });

    test("an erasure in an aggregate drops the other versions of the feed's view, and reaches the current one", async () => {
      const { open, view, define, erased } = await setUpView(place, { version: 2 });
      const feed = open(undefined, { basin: `test-${randomUUID().slice(0, 8)}`, stream: "$all" });
      await feed.setUp();
      await feed.forStream("parcel").append([{ type: "joined", tags: ["name:ann"], data: NAME }]);
      const locations = [await build(feed, define({ version: 1 })), await build(feed, view)];
      await build(feed.forStream("parcel"), view);
      await feed.forStream("parcel").erase(ANN, { views: [view] });
      assert.equal(erased.length, 2);
      assert.deepEqual(await Promise.all(locations.map(hasTables)), [false, true]);
      await feed.close();
    });

    test("an erasure fails if the view's own tables keep the data, and only warns at a later bad event", async (context) => {
      const warn = context.mock.method(console, "warn", () => {});
      const { client, open, view, add } = await setUpView(place, {
        apply: (db, event) => (event.data === "bad" ? assert.fail("bad") : PEOPLE.apply(db, event)),
      });
      await add(NAME, "bob");
      await names(client, view);
      const withoutPages = open(async (url, forward) =>
        url.searchParams.has("since") ? Response.json({ code: "permission_denied" }, { status: 403 }) : forward(),
      );
      await assert.rejects(withoutPages.erase(ANN, { views: [view] }), { code: "erasure_incomplete" });
      await add("bad");
      await client.erase(ANN, { views: [view] });
      assert.match(warn.mock.calls[0]?.arguments[0], /is left to its next read/);
    });
  },
  ["folder", "postgres"],
);

inEachPlace(
  (place) => {
    test("an erasure fails if another role owns the tables of another version", async (context) => {
      const role = `role_${randomUUID().slice(0, 8)}`;
      const { rows } = await pool!.query("SELECT current_database() AS name");
      await pool!.query(`CREATE ROLE ${role}; GRANT CREATE ON DATABASE "${rows[0].name}" TO ${role}`);
      const limited = new pg.Pool({ options: `-c role=${role}` });
      context.after(() => limited.end());
      const { client, open, view, define, add } = await setUpView(place);
      await add(NAME);
      const location = await build(open(), view);
      const erasing = client.erase(ANN, { views: [define({ version: 2, pool: limited })] });
      await assert.rejects(erasing, { code: "erasure_incomplete", message: new RegExp(`${location}.*role`) });
    });
  },
  ["postgres"],
);
