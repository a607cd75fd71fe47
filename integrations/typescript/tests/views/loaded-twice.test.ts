// Views and clients from two copies of the package, one loaded with `import` and one with `require`.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import * as memory from "leat-events/memory";
import * as sqlite from "leat-events/sqlite";

const require = createRequire(import.meta.url);
const imported = { ...memory, ...sqlite };
const required: typeof imported = { ...require("leat-events/memory"), ...require("leat-events/sqlite") };

for (const [way, { view }, { MemoryStore }] of [
  ["require", required, imported],
  ["import", imported, required],
] as const) {
  const members = (apply: sqlite.SqliteViewDefinition["apply"]) =>
    view({
      name: "members",
      version: 1,
      query: [{ types: ["joined"] }],
      schema: "CREATE TABLE members (name TEXT)",
      apply,
    });
  const count = (db: sqlite.Db) => db.prepare("SELECT * FROM members").all().length;

  test(`a view from ${way} follows the events and erasures of a client of the other copy`, async () => {
    const club = new MemoryStore().open();
    const list = members((db, { data }) => db.prepare("INSERT INTO members VALUES (?)").run(String(data)));
    await club.append(["ann", "bob"].map((name) => ({ type: "joined", tags: [name], data: name })));
    assert.equal(await club.select(list, count), 2);
    await club.erase([{ tags: ["ann"] }], { views: [list] });
    assert.equal(await club.select(list, count), 1);
    await club.close();
  });

  test(`a view from ${way} cannot append with a client of the other copy`, async () => {
    const club = new MemoryStore().open();
    await club.append([{ type: "joined" }]);
    const appending = members(() => club.append([{ type: "welcomed" }]));
    await assert.rejects(club.select(appending, count), /append cannot be called inside apply/);
    await club.close();
  });
}
