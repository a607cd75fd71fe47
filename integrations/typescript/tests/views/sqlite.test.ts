// What only views in SQLite have: copies, files and statements.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { brotliCompressSync } from "node:zlib";
import { view as sqliteView } from "leat-events/sqlite";
import type { Db } from "leat-events/sqlite";
import { range, refuse } from "../support.js";
import { sql } from "./places.js";
import { barrier, changing, fastClock, names, pagesOf, PEOPLE, root, SavedCopies, setUpView, test } from "./support.js";
import type { Definition, Hook, Joined } from "./support.js";

const DAY_MS = 24 * 3_600_000;
const SEARCH: Partial<Definition> = {
  schema: `${PEOPLE.schema};
    CREATE INDEX by_name ON people (name);
    CREATE VIRTUAL TABLE search USING fts5 (name);
    CREATE TRIGGER added AFTER INSERT ON people BEGIN INSERT INTO search (rowid, name) VALUES (new.at, new.name); END;
    CREATE TRIGGER removed AFTER DELETE ON people BEGIN DELETE FROM search WHERE rowid = old.at; END;`,
};

/** Another process searches, because closing a file would end the locks that this one has on it. */
function hasBytes(text: string): boolean {
  return spawnSync("grep", ["-rqaF", text, root]).status === 0;
}

function savingTo(copies: string[]): Hook {
  const saved = new SavedCopies();
  return (_url, forward, { method, body }) => {
    const copy = method === "PUT" && saved.take(body);
    if (copy) copies.push(copy);
    return forward();
  };
}

test("a new process begins with the copy, and takes later erasures", async () => {
  const { client, open, view, add, forget, applied, requests } = await setUpView("temporary", SEARCH);
  await add("ann", "bob");
  await names(client, view);
  await add("cy");
  const later = open();
  requests.length = 0;
  assert.deepEqual(await names(later, view), ["ann", "bob", "cy"]);
  assert.deepEqual(requests, ["GET"]);
  await forget("ann");
  assert.deepEqual(await names(later, view), ["bob", "cy"]);
  assert.deepEqual(await names(open(), view), ["bob", "cy"]);
  assert.deepEqual(applied, ["ann", "bob", "cy"]);
  await later.checkView(view);
});

for (const [title, changes] of Object.entries({ "with erase": {}, "without erase": { erase: undefined } })) {
  test(`a copy outlives the erasures of events that it does not have: ${title}`, async () => {
    const { client, open, view, writer, add, forget, applied } = await setUpView("temporary", changes);
    await writer.append([{ type: "other", tags: ["name:zed"], data: "zed" }]);
    await add("ann", "bob");
    await names(client, view);
    await add("cy");
    await forget("zed", "cy");
    assert.deepEqual(await names(open(), view), ["ann", "bob"]);
    assert.deepEqual(applied, ["ann", "bob"]);
    await forget("ann");
    const later = open();
    assert.deepEqual(await names(later, view), ["bob"]);
    assert.deepEqual(applied, ["ann", "bob", "bob"]);
    await later.checkView(view);
  });
}

test("rebuild replaces the copy although an erasure comes before its save, or it fails", async () => {
  const { client, open, view, writer, add, forget, applied } = await setUpView("temporary");
  await add("ann");
  await names(client, view);
  let erasures = 1;
  const statuses: number[] = [];
  const rebuilding = open(async (_url, forward, { method }) => {
    if (method !== "PUT") return forward();
    if (erasures-- > 0) {
      await writer.append([{ type: "other", tags: ["name:zed"], data: "zed" }]);
      await forget("zed");
    }
    const response = await forward();
    statuses.push(response.status);
    return response;
  });
  await rebuilding.rebuild(view);
  assert.deepEqual(statuses, [409, 204, 204, 409, 204]);
  assert.deepEqual(applied, ["ann", "ann"]);
  erasures = Infinity;
  await assert.rejects(rebuilding.rebuild(view), { code: "other_edition", message: /former copy/ });
});

test("a copy is saved again when the newer events cost more", async () => {
  const { client, open, view, add, applied } = await setUpView("temporary");
  await add("ann");
  await names(client, view);
  await add(...range(20).map(String));
  await names(client, view);
  await names(open(), view);
  assert.equal(applied.length, 21);
});

test("a long build saves its progress in the copy", async (context) => {
  const pass = fastClock(context);
  const { open, view, add, applied } = await setUpView("temporary", { onProgress: () => pass(6_000) });
  await add("ann", "bob", "cy", "dan", "eve");
  const failing: Hook = (url, forward) => (url.searchParams.get("after") === "3" ? refuse(403, "no")() : forward());
  await assert.rejects(names(open(pagesOf(2, failing)), view), { code: "no" });
  assert.deepEqual(await names(open(), view), ["ann", "bob", "cy", "dan", "eve"]);
  assert.equal(applied.length, 5);
});

test("a copy that cannot be opened counts as missing", async (context) => {
  context.mock.method(console, "warn", () => {});
  const { client, open, view, add } = await setUpView("temporary");
  await add("ann");
  await names(client, view);
  const packed = (bytes: Buffer) => brotliCompressSync(bytes, { params: { 1: 1 } }).toString("base64");
  const files = [randomBytes(5_000), Buffer.alloc(0), Buffer.alloc(129 << 20)];
  const roots = ["text", ...files.map(packed)].map((first) => ({ first, hashes: [] }));
  for (const data of [7, null, "text", { first: "", hashes: [7] }, ...roots]) {
    const hook = changing((page) => (page.state ? { ...page, state: { position: 0, data } } : page));
    assert.deepEqual(await names(open(hook), view), ["ann"]);
  }
});

test("a copy with other tables counts as missing, with a warning", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  const apply: Definition["apply"] = (db, event) => {
    (db as Db).exec("CREATE TRIGGER IF NOT EXISTS other BEFORE DELETE ON people BEGIN SELECT RAISE(IGNORE); END");
    applied.push(event.data);
  };
  const { open, view, add, applied } = await setUpView("temporary", { apply });
  await add("ann");
  for (const client of [open(), open()]) await names(client, view);
  assert.deepEqual(applied, ["ann", "ann"]);
  assert.match(String(warn.mock.calls[0]?.arguments), /its copy cannot be used \(it has other tables/);
});

test("a view says once why it has no copy", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  const forbidding: Hook = (_url, forward, { method }) => (method === "PUT" ? refuse(403, "denied")() : forward());
  const { open, view, add, forget } = await setUpView("temporary");
  const client = open(forbidding);
  await add("ann", "bob");
  await names(client, view);
  await forget("ann");
  assert.deepEqual(await names(client, view), ["bob"]);
  assert.equal(warn.mock.callCount(), 1);
  assert.match(String(warn.mock.calls[0]?.arguments), /403.*folder.*postgres/);
  assert.match(String((await client.viewStatus(view)).copy?.problem), /403/);
});

for (const place of ["temporary", "folder"] as const) {
  for (const [title, changes] of Object.entries({ erase: {}, "a new build": { erase: undefined } })) {
    test(`erased bytes leave the files and the copy: ${place}, ${title}`, async () => {
      const { open, view, add, forget } = await setUpView(place, { ...SEARCH, ...changes });
      const copies: string[] = [];
      const client = open(savingTo(copies));
      const secret = randomBytes(12).toString("hex");
      await add(...range(300).map((number) => `p${number}`), `zed${secret}`, "bob");
      await names(client, view);
      assert.ok(hasBytes(secret));
      copies.length = 0;
      await forget("zed");
      await names(client, view);
      assert.ok(!hasBytes(secret));
      assert.deepEqual(
        copies.map((copy) => copy.includes(secret)),
        place === "temporary" ? [false] : [],
      );
    });
  }
}

test("while a reader keeps erased bytes in a file, it is not rewritten, and no copy is saved", async (context) => {
  const exec = context.mock.method(DatabaseSync.prototype, "exec");
  const { open, view, add, forget } = await setUpView("temporary");
  const copies: string[] = [];
  const client = open(savingTo(copies));
  const secret = randomBytes(12).toString("hex");
  await add(`zed${secret}`, "bob");
  const [begun, released] = [barrier(), barrier()];
  const reader = client.select(view, () => {
    begun.open();
    return released.opened;
  });
  await begun.opened;
  await forget("zed");
  assert.deepEqual(await names(client, view), ["bob"]);
  assert.equal(copies.length, 1);
  assert.ok(!exec.mock.calls.some(({ arguments: [text] }) => text === "VACUUM"));
  released.open();
  await reader;
  await names(client, view);
  assert.equal(copies.length, 2);
  assert.ok(!hasBytes(secret));
});

test("a large file, and one that nobody uses, lose erased bytes after a day", async (context) => {
  const schema = `${PEOPLE.schema}; CREATE TABLE filler AS SELECT zeroblob(${33 << 20})`;
  const { client, open, view, define, add, forget } = await setUpView("folder", { schema });
  const secret = randomBytes(12).toString("hex");
  await add(`zed${secret}`, "bob");
  await names(open(), define({ version: "unused", schema: PEOPLE.schema }));
  await names(client, view);
  await forget("zed");
  assert.deepEqual(await names(client, view), ["bob"]);
  assert.ok(hasBytes(secret));
  const laterMs = Date.now() + DAY_MS;
  context.mock.method(Date, "now", () => laterMs);
  await names(client, view);
  assert.ok(!hasBytes(secret));
});

test("the bytes of an event that has stopped a view leave the files, too", async () => {
  const apply: Definition["apply"] = (db, event) => {
    PEOPLE.apply(db, event);
    if (event.data === "ann") return;
    // This is more than SQLite keeps in memory until the commit.
    (db as Db).prepare("INSERT INTO people VALUES (0, ?)").run(`${event.data} `.repeat(120_000));
    throw new Error("no such person");
  };
  const { client, open, view, add, forget } = await setUpView("folder", { apply });
  const secret = randomBytes(12).toString("hex");
  await add("ann");
  await names(client, view);
  await add(`zed${secret}`);
  await assert.rejects(names(open(), view), { code: "view_stopped" });
  assert.ok(hasBytes(secret));
  await forget("zed");
  assert.deepEqual(await names(client, view), ["ann"]);
  assert.ok(!hasBytes(secret));
});

test("the file of a dropped view is removed, unless a process has it open", async (context) => {
  const { client, open, view, define, add, folder } = await setUpView("folder");
  await add("ann");
  await names(client, view);
  const [name = ""] = readdirSync(folder);
  const left = join(folder, name.replace(".", "_left."));
  const connection = new DatabaseSync(join(folder, name));
  connection.prepare("VACUUM INTO ?").run(left);
  connection.close();
  const laterMs = Date.now() + 31 * DAY_MS;
  context.mock.method(Date, "now", () => laterMs);
  await names(open(), define({ version: 2 }));
  assert.doesNotMatch(readdirSync(folder).join(), /_left/);
  assert.ok(readdirSync(folder).includes(name));
  assert.deepEqual(await names(client, view), ["ann"]);
});

test("a read does not fail for a lock while another process advances the tables", async (context) => {
  const { client, open, view, add, folder } = await setUpView("folder");
  await add("ann");
  const overtaken: Hook = async (_url, forward) => {
    const response = await forward();
    await names(client, view);
    const builder = new DatabaseSync(join(folder, readdirSync(folder).sort()[0]!));
    context.after(() => builder.close());
    builder.exec("BEGIN IMMEDIATE");
    let nowMs = performance.now();
    context.mock.method(performance, "now", () => (nowMs += 61_000));
    return response;
  };
  assert.deepEqual(await names(open(overtaken), view), ["ann"]);
});

test("a damaged file is named, with the remedy", async (context) => {
  context.mock.method(console, "warn", () => {});
  const { client, open, view, folder } = await setUpView("folder");
  await names(client, view);
  const [name = ""] = readdirSync(folder);
  rmSync(folder, { recursive: true });
  mkdirSync(folder);
  writeFileSync(join(folder, name), "no database ".repeat(1_000));
  await assert.rejects(names(open(), view), new RegExp(`${name} of a view has failed: file is not a.*delete it`));
});

test("a view works in a sandbox, where the errors of SQLite are no instances of Error", async (context) => {
  const { client, view } = await setUpView("temporary");
  function isInstance(this: unknown, value: unknown): boolean {
    return !("errcode" in Object(value)) && Function.prototype[Symbol.hasInstance].call(this, value);
  }
  Object.defineProperty(Error, Symbol.hasInstance, { value: isInstance, configurable: true });
  context.after(() => Reflect.deleteProperty(Error, Symbol.hasInstance));
  assert.deepEqual(await names(client, view), []);
});

test("a view is built again if its folder was removed, and all processes use the new file", async () => {
  const { client, open, view, add, folder, applied } = await setUpView("folder");
  await add("ann");
  await names(client, view);
  rmSync(folder, { recursive: true });
  assert.deepEqual(await names(client, view), ["ann"]);
  assert.deepEqual(applied, ["ann", "ann"]);
  rmSync(folder, { recursive: true });
  await add("bob");
  for (const each of [open(), client]) assert.deepEqual(await names(each, view), ["ann", "bob"]);
  assert.deepEqual(applied, ["ann", "ann", "ann", "bob"]);
});

test("a start removes the temporary folders of dead processes, and only those", () => {
  const env = { ...process.env, TMPDIR: mkdtempSync(join(root, "tmp-")) };
  const start = `
    const { view } = await import("leat-events/sqlite");
    const { MemoryStore } = await import("leat-events/memory");
    const empty = view({ name: "a", version: 1, query: [], schema: "", apply() {} });
    await new MemoryStore().open().select(empty, () => {});`;
  const flags = (program: string) => ["--input-type=module", "--eval", program];
  spawnSync(process.execPath, flags(`${start} process.kill(process.pid, "SIGKILL");`), { env });
  const [dead] = readdirSync(env.TMPDIR);
  const beside = `${start}
    child_process.execFileSync(process.execPath, ${JSON.stringify(flags(start))});
    console.log(fs.readdirSync(process.env.TMPDIR).join());`;
  const left = execFileSync(process.execPath, flags(beside), { env, encoding: "utf8" }).trim();
  assert.match(left, /^leat-[^,]+$/);
  assert.ok(dead && left !== dead);
  assert.deepEqual(readdirSync(env.TMPDIR), []);
});

test("statements are compiled once, unless they have a position or settings, and end with their callback", async () => {
  const { client, add } = await setUpView("temporary");
  const view = sqliteView<Joined>(PEOPLE);
  const text = "SELECT at FROM people ORDER BY at";
  await add("ann", "bob");
  await client.select(view, (db) => {
    assert.equal(db.prepare(text), db.prepare(text));
    const sizes = Array.from(db.prepare(text).iterate(), () => db.prepare(text).all().length);
    assert.deepEqual(sizes, [2, 2]);
    db.prepare(text).setReadBigInts(true);
    assert.equal(db.prepare(text).get()?.at, 0);
    assert.throws(() => db.close(), /cannot be closed/);
    assert.throws(() => db.exec("SELECT 1; COMMIT"), /owns its transaction/);
  });
  const rows = await client.select(view, (db) => db.prepare(text).iterate());
  assert.throws(() => rows.next(), /after select had returned/);
  const statement = await client.select(view, (db) => db.prepare(text));
  assert.throws(() => statement.all(), /after select had returned/);
});

test("a rollback that apply hides stops the view", async () => {
  const apply: Definition["apply"] = (db, { position, data }) => {
    try {
      (db as Db).prepare("INSERT OR ROLLBACK INTO people VALUES (?, ?)").run(position, data);
    } catch {
      // This is the mistake.
    }
  };
  const schema = "CREATE TABLE people (at INTEGER, name TEXT UNIQUE)";
  const { client, view, add } = await setUpView("temporary", { schema, apply });
  await add("ann", "ann", "bob");
  await assert.rejects(names(client, view), { code: "view_stopped", position: 1 });
});

test("tables with foreign keys and SQL views are built again", async () => {
  const schema = `CREATE TABLE clubs (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO clubs VALUES (1);
    CREATE TABLE people (at INTEGER, name TEXT, club INTEGER NOT NULL DEFAULT 1 REFERENCES clubs ON DELETE RESTRICT);
    CREATE VIEW members AS SELECT name FROM people`;
  const apply: Definition["apply"] = (db, { data }) => sql(db, "INSERT INTO people (name) VALUES ($1)", data);
  const { client, view, add } = await setUpView("folder", { schema, apply });
  await add("ann");
  await names(client, view);
  await client.rebuild(view);
  assert.deepEqual(await names(client, view), ["ann"]);
});

test("select returns plain objects", async () => {
  const { client, add } = await setUpView("temporary");
  await add("ann");
  const rows = await client.select(sqliteView<Joined>(PEOPLE), (db) => {
    const statement = db.prepare("SELECT name FROM people");
    return [statement.get(), ...statement.all(), ...statement.iterate()];
  });
  assert.deepEqual(rows, Array(3).fill({ name: "ann" }));
});

test("a schema creates nothing outside its file", async () => {
  const { client, view } = await setUpView("folder", { schema: "CREATE TEMP TABLE people (at INTEGER, name TEXT)" });
  await assert.rejects(names(client, view), /nothing outside its file, which temp.people is/);
});

test("apply may attach no database, where erased rows would stay", async () => {
  const attach = "ATTACH ':memory:' AS other; CREATE TABLE other.people (name TEXT)";
  const { client, view, add } = await setUpView("folder", {
    badEvents: "set-aside",
    apply: (db) => (db as Db).exec(attach),
  });
  await add("ann");
  await assert.rejects(names(client, view), { code: "view_stopped", position: 0, message: /outside its file/ });
});

test("a database that select has attached does not fail a new build", async () => {
  const { client, view, define, add, forget } = await setUpView("folder", { erase: undefined });
  const other = define({ name: "other" });
  await add("ann", "bob");
  await names(client, other);
  const { place } = await client.viewStatus(other);
  await client.select(view, (db) => sql(db, "ATTACH $1 AS other", Object(place).file));
  await forget("ann");
  assert.deepEqual(await names(client, view), ["bob"]);
});

test("a search on a table without a key finds the right row after an erasure, also in a copy", async () => {
  const schema = `${PEOPLE.schema};
    CREATE VIRTUAL TABLE search USING fts5 (name, content = 'people');
    CREATE TRIGGER added AFTER INSERT ON people BEGIN
      INSERT INTO search (rowid, name) VALUES (new.rowid, new.name);
    END;
    CREATE TRIGGER removed AFTER DELETE ON people BEGIN
      INSERT INTO search (search, rowid, name) VALUES ('delete', old.rowid, old.name);
    END`;
  const { client, open, view, add, forget } = await setUpView("temporary", { schema });
  await add("ann", "bob", "cy");
  await names(client, view);
  await forget("ann");
  for (const each of [client, open()]) {
    const found = await each.select(view, (db) => sql(db, "SELECT name FROM search WHERE search MATCH 'bob'"));
    assert.deepEqual(found, [{ name: "bob" }]);
  }
  await client.checkView(view);
});

for (const module of [
  "fts5 (name, content = 'people')",
  "fts5 (name, content = '')",
  "fts4 (name, content='people')",
]) {
  test(`checkView finds a word that erase has left in an index: ${module}`, async () => {
    const schema = `${PEOPLE.schema}; CREATE VIRTUAL TABLE search USING ${module};
      CREATE TRIGGER added AFTER INSERT ON people BEGIN
        INSERT INTO search (rowid, name) VALUES (new.rowid, new.name);
      END`;
    const { client, view, add, forget } = await setUpView("folder", { schema });
    await add("ann", "zed");
    await client.checkView(view);
    await forget("zed");
    await assert.rejects(client.checkView(view), { code: "view_differs", message: /table search has the row/ });
  });
}
