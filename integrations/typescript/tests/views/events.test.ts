// What a view does with declared events and bad ones, and its status.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { beforeEach, mock } from "node:test";
import { BadEventError, defineEvents } from "leat-events";
import type { Options } from "leat-events";
import { z } from "zod";
import { range } from "../support.js";
import { pool, sql } from "./places.js";
import { barrier, changing, follow, inEachPlace, names, pagesOf, PEOPLE, schemaOf, setUpView } from "./support.js";
import { test } from "./support.js";
import type { Definition, Hook } from "./support.js";

const warn = mock.method(console, "warn", () => {});
beforeEach(() => warn.mock.resetCalls());

/** It writes the row of each event, changes the event, and then fails if the name begins with "bad". */
function failingWith(error: Error): Definition["apply"] {
  return async (db, event) => {
    const { data } = event;
    await PEOPLE.apply(db, event);
    event.data = "changed by apply";
    if (data.startsWith("bad")) throw error;
  };
}

/** The options of a client that declares the type `joined`. */
function declaring(joined: object): Partial<Options> {
  return { events: defineEvents({ joined }) } as Partial<Options>;
}

const listed = (...positions: number[]) => ({
  count: positions.length,
  events: positions.map((position) => ({ position, type: "joined" })),
});

inEachPlace(
  (place) => {
    test("a view goes on without bad events, lists them, and a new version tries them again", async () => {
      const changes = { badEvents: "set-aside", apply: failingWith(new Error("no such person")) } as const;
      const { client, open, view, define, add, requests } = await setUpView(place, changes);
      await add("bad1", "ann", "bob", "bad2", "bad3", "cy", "bad4");
      assert.deepEqual(await names(client, view), ["ann", "bob", "cy"]);
      assert.equal(requests.filter((method) => method === "GET").length, 2);
      assert.equal(warn.mock.callCount(), 1);
      assert.match(String(warn.mock.calls[0]?.arguments), /position 0 aside.*no such person/);
      const later = open();
      await names(later, view);
      const status = await later.viewStatus(view);
      assert.deepEqual(status, { ...status, position: 6, head: 6, isBuilding: false, setAside: listed(0, 3, 4, 6) });
      await client.checkView(view);
      assert.equal((await names(client, define({ version: 2, apply: PEOPLE.apply }))).length, 7);
    });

    test("an event whose type has a NUL can be set aside", async () => {
      const changes = { query: [], apply: failingWith(new BadEventError()) };
      const { client, view, writer, add } = await setUpView(place, changes);
      await writer.append([{ type: "a\0b" as never, data: "bad" }]);
      await add("ann");
      assert.deepEqual(await names(client, view), ["ann"]);
      assert.deepEqual((await client.viewStatus(view)).setAside.events, [{ position: 0, type: "a\0b" }]);
    });

    test("a BadEventError sets its event aside in any view, and a broken rule in none", async () => {
      const { client, view, define, add } = await setUpView(place, { apply: failingWith(new BadEventError()) });
      await add("ann", "bad", "bob");
      assert.deepEqual(await names(client, view), ["ann", "bob"]);
      const committing = define({ version: 2, badEvents: "set-aside", apply: (db) => sql(db, "COMMIT") });
      await assert.rejects(names(client, committing), { code: "view_stopped", position: 0 });
    });

    test("the erasure of an event that was set aside calls no erase, and starts no build", async () => {
      const changes = { apply: failingWith(new BadEventError()) };
      const { client, view, define, add, forget, erased } = await setUpView(place, changes);
      let applies = 0;
      const apply: Definition["apply"] = (db, event) => (applies++, changes.apply(db, event));
      const withoutErase = define({ version: 2, apply, erase: undefined });
      await add("ann", "bad", "bob");
      for (const each of [view, withoutErase]) await names(client, each);
      await forget("bad");
      applies = 0;
      for (const each of [view, withoutErase]) {
        assert.deepEqual(await names(client, each), ["ann", "bob"]);
        assert.deepEqual((await client.viewStatus(each)).setAside, listed());
      }
      assert.deepEqual({ erased, applies }, { erased: [], applies: 0 });
    });

    test("a deferred constraint names the event that has broken it", async () => {
      const schema = `CREATE TABLE allowed (name TEXT PRIMARY KEY); INSERT INTO allowed VALUES ('ann');
        CREATE TABLE people (at INTEGER, name TEXT REFERENCES allowed DEFERRABLE INITIALLY DEFERRED)`;
      const { client, view, define, add } = await setUpView(place, { schema });
      await add("ann", "ann", "ann", "bob", "ann", "ann", "cy");
      await assert.rejects(names(client, view), { code: "view_stopped", position: 3, message: /foreign key/i });
      const lenient = define({ version: 2, badEvents: "set-aside" });
      assert.equal((await names(client, lenient)).length, 5);
      assert.deepEqual((await client.viewStatus(lenient)).setAside, listed(3, 6));
    });

    test("the status names the failure of a stopped view, until any process gets past it", async () => {
      let error = new Error("no such person");
      const apply: Definition["apply"] = (db, event) => failingWith(error)(db, event);
      const { client, open, view, add, forget } = await setUpView(place, { apply });
      const failure = async (of = client) => (await of.viewStatus(view)).failure;
      await add("ann", "bad");
      const stop = await names(client, view).catch(({ message }) => ({ message, code: "view_stopped", position: 1 }));
      assert.deepEqual([await failure(), await failure(open())], [stop, null]);
      error = Object.assign(new Error("outage"), { name: "UnavailableError" });
      const other = open();
      for (const each of [client, other]) await assert.rejects(names(each, view), /outage/);
      assert.deepEqual([await failure(), await failure(other)], [stop, null]);
      await forget("bad");
      await names(place === "temporary" ? client : other, view);
      assert.equal(await failure(), null);
    });

    test("the status names a schema that fails", async () => {
      const { client, view } = await setUpView(place, { schema: "CREATE TABLES" });
      const message = await names(client, view).catch((error) => error.message);
      assert.deepEqual((await client.viewStatus(view)).failure, { message, code: null, position: null });
    });

    test("the status neither catches up nor waits for a build, and tells a build from a delay", async () => {
      const { open, view, add, requests } = await setUpView(place);
      const released = barrier();
      const hook: Hook = async (url, forward) => {
        if (url.searchParams.get("after") === "1") await released.opened;
        return forward();
      };
      const client = open(pagesOf(2, hook));
      const progress = async () => {
        const { position, head, isBuilding } = await client.viewStatus(view);
        return [position, head, isBuilding];
      };
      assert.deepEqual(await progress(), [null, null, false]);
      await add("ann", "bob", "cy");
      assert.deepEqual(await progress(), [null, 2, true]);
      assert.deepEqual(requests, ["GET", "GET"]);
      const building = names(client, view);
      while ((await progress())[0] === null) await Promise.race([building, new Promise(setImmediate)]);
      assert.deepEqual(await progress(), [1, 2, true]);
      released.open();
      await building;
      await add("dan");
      assert.deepEqual(await progress(), [2, 3, false]);
      const { place: location } = await client.viewStatus(view);
      if ("file" in location) assert.ok(existsSync(location.file));
      else assert.equal((await pool?.query(`TABLE ${await schemaOf(client, view)}.people`))?.rowCount, 3);
    });
  },
  ["temporary", "postgres"],
);

// These rules do not depend on the driver.
inEachPlace(
  (place) => {
    test("the status lists the first 100 events, and nothing of another history", async () => {
      const { client, open, view, add } = await setUpView(place, { apply: failingWith(new BadEventError()) });
      await add(...range(101).map(() => "bad"));
      await names(client, view);
      assert.deepEqual((await client.viewStatus(view)).setAside, { ...listed(...range(100)), count: 101 });
      const restored = open(changing((page) => ({ ...page, history: "other" })));
      const status = await restored.viewStatus(view);
      assert.deepEqual(status, { ...status, position: null, head: 100, isBuilding: true, setAside: listed() });
    });

    test("apply, erase and checkView get declared events upcast, from all their stored names", async () => {
      const types: string[] = [];
      const erase: Definition["erase"] = (db, event) => (types.push(event.type), PEOPLE.erase?.(db, event));
      const { open, view, writer, add, forget } = await setUpView(place, { erase });
      await writer.append(["ann", "bob"].map((data) => ({ type: "other", tags: [`name:${data}`], data })));
      await add("cy");
      const upcast = { 1: (name: string) => name.toUpperCase() };
      const client = open(undefined, declaring({ storedAs: ["joined", "other"], version: 2, upcast }));
      await client.append([{ type: "joined", data: "dan" }]);
      assert.deepEqual(await names(client, view), ["ANN", "BOB", "CY", "dan"]);
      await forget("ann");
      assert.deepEqual(await names(client, view), ["BOB", "CY", "dan"]);
      assert.deepEqual(types, ["joined"]);
      await client.checkView(view);
    });

    test("names and versions always build other tables, and code unless hashCode is false", async () => {
      const { open, define, add } = await setUpView(place);
      await add("ann");
      const [shout, ask] = [{ 1: (name: string) => `${name}!` }, { 1: (name: string) => `${name}?` }];
      const read = (changes: Partial<Definition>, joined: object) =>
        names(open(undefined, declaring(joined)), define(changes));
      assert.deepEqual(await read({}, { version: 2, upcast: shout }), ["ann!"]);
      assert.deepEqual(await read({}, { version: 2, upcast: ask }), ["ann?"]);
      const unhashed = { hashCode: false };
      assert.deepEqual(await read(unhashed, {}), ["ann"]);
      assert.deepEqual(await read(unhashed, { version: 2, upcast: shout }), ["ann!"]);
      assert.deepEqual(await read({ ...unhashed, apply: () => {} }, { version: 2, upcast: ask }), ["ann!"]);
      assert.deepEqual(await read(unhashed, { version: 2, upcast: ask, storedAs: ["joined", "other"] }), ["ann?"]);
      assert.equal(warn.mock.callCount(), 0);
    });

    test("an unknown version fails the read, sets nothing aside, drops nothing, and ends no follower", async () => {
      const { open, view, add, forget, applied, erased } = await setUpView(place, { badEvents: "set-aside" });
      const client = open(undefined, declaring({}));
      const newer = open(undefined, declaring({ version: 2, upcast: { 1: String } }));
      await add("ann", "bob");
      await names(client, view);
      await newer.append([{ type: "joined", tags: ["name:new"], data: "new" }]);
      await forget("ann");
      await assert.rejects(names(client, view), { code: "unknown_version", position: 2 });
      assert.deepEqual(await names(client, view, { maxAgeMs: 3_600_000 }), ["bob"]);
      const warned = barrier();
      warn.mock.mockImplementationOnce(warned.open);
      const follower = follow(client, view);
      await follower.until(warned.opened);
      await follower.stop();
      await forget("new");
      assert.deepEqual(await names(client, view), ["bob"]);
      assert.deepEqual([applied, erased.at(-1)], [["ann", "bob"], 2]);
    });

    test("erase gets the tags that apply has got, also from a command with an id", async () => {
      const { open, view, forget } = await setUpView(place, {
        apply: (db, { position, tags }) => sql(db, "INSERT INTO people VALUES ($1, $2)", position, tags.join()),
        erase: (db, { tags }) => sql(db, "DELETE FROM people WHERE name = $1", tags.join()),
      });
      const client = open(undefined, declaring({}));
      await client.decide([], () => [{ type: "joined", tags: ["name:ann"], data: "ann" }], { commandId: "c" });
      assert.deepEqual(await names(client, view), ["name:ann"]);
      await forget("ann");
      assert.deepEqual(await names(client, view), []);
    });

    test("a release with a further choice gets the event that the former one has set aside", async () => {
      const { open, view, add } = await setUpView(place, { badEvents: "set-aside" });
      await add("ann", "bob");
      for (const choices of [["ann"], ["ann", "bob"]]) {
        assert.deepEqual(await names(open(undefined, declaring({ schema: z.enum(choices) })), view), choices);
      }
    });

    test("an undeclared type can fail the read, and is not set aside", async () => {
      const { open, view, client } = await setUpView(place, { query: [], badEvents: "set-aside" });
      await client.append([{ type: "other", data: "ann" }]);
      const former = open(undefined, { ...declaring({}), undeclared: "error" });
      await assert.rejects(names(former, view), { code: "unknown_version", position: 0 });
    });

    test("an erased event stops no view, also if its declaration lacks its stored name", async () => {
      const { open, view, add, forget, erased } = await setUpView(place, { query: [] });
      const client = open(undefined, declaring({ storedAs: ["other"] }));
      await add("ann");
      await client.append([{ type: "joined", data: "bob" }]);
      await assert.rejects(names(client, view), { code: "bad_event", position: 0 });
      await forget("ann");
      assert.deepEqual([await names(client, view), erased], [["bob"], []]);
    });

    test("an event that does not fit its declaration stops a view, or is set aside", async () => {
      const { open, view, define, add } = await setUpView(place);
      const validate = (value: unknown) => (value === "bad" ? { issues: [{ message: "no" }] } : { value });
      const client = open(undefined, declaring({ schema: { "~standard": { version: 1, vendor: "test", validate } } }));
      await add("ann", "bad", "bob");
      await assert.rejects(names(client, view), { code: "bad_event", position: 1 });
      assert.deepEqual(await names(client, define({ version: 2, badEvents: "set-aside" })), ["ann", "bob"]);
    });

    test("a passing error of an upcaster sets nothing aside", async () => {
      const { open, view, add } = await setUpView(place, { badEvents: "set-aside" });
      const errors = [Object.assign(new Error("too many open files"), { syscall: "open" })];
      const lookUp = (name: string) => {
        if (errors.length > 0) throw errors.pop();
        return name;
      };
      const client = open(undefined, declaring({ version: 2, upcast: { 1: lookUp } }));
      await add("ann");
      await assert.rejects(names(client, view), /too many open files/);
      assert.deepEqual(await names(client, view), ["ann"]);
    });

    test("a reference of a feed stops a view that needs its data, and no other", async () => {
      const { open, view, define, add } = await setUpView(place);
      await add("ann");
      const asReference = (event: object) => ({
        ...event,
        stream: "a",
        data: undefined,
        metadata: { "leat-type": "reference" },
      });
      const client = open(changing((page) => ({ ...page, events: (page.events as object[]).map(asReference) })));
      await assert.rejects(names(client, view), { code: "view_stopped", position: 0, message: /only a reference/ });
      const apply: Definition["apply"] = (db, { type }) => sql(db, "INSERT INTO people VALUES (0, $1)", type);
      assert.deepEqual(await names(client, define({ version: 2, apply })), ["joined"]);
    });
  },
  ["folder"],
);
