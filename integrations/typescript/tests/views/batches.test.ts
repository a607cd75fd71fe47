// A view in PostgreSQL can apply its events in batches.

import assert from "node:assert/strict";
import { BadEventError } from "leat-events";
import type { View } from "leat-events";
import * as postgres from "leat-events/postgres";
import * as sqlite from "leat-events/sqlite";
import { pool } from "./places.js";
import { names, PEOPLE, setUpView, test } from "./support.js";
import type { Joined } from "./support.js";

/** `calls` shows the batches and erasures. The table refuses the name "bad". */
function inBatches(changes: Partial<postgres.PostgresBatchViewDefinition<Joined>> = {}) {
  const calls: string[] = [];
  const view = postgres.view<Joined>({
    name: "people",
    version: 1,
    query: PEOPLE.query,
    pool: pool!,
    schema: "CREATE TABLE people (at INTEGER, name TEXT CHECK (name != 'bad'))",
    async applyBatch(db, events) {
      const columns = [events.map(({ position }) => position), events.map(({ data }) => data)];
      calls.push(columns[1]!.join());
      for (const event of events.splice(0)) event.data = "changed by applyBatch";
      await db.query("INSERT INTO people SELECT * FROM unnest($1::integer[], $2::text[])", columns);
      if (columns[1]!.includes("refused" as never)) throw new BadEventError();
    },
    erase(db, event) {
      calls.push(`erase ${event.position}`);
      return PEOPLE.erase?.(db, event);
    },
    ...changes,
  });
  return { view: view as View<Joined, unknown>, calls };
}

test("a page is one batch, which only erased events divide", async () => {
  const { client, add, forget } = await setUpView("postgres");
  const { view, calls } = inBatches();
  await add("ann", "bob", "cy", "dan", "eve");
  await names(client, view);
  await forget("cy");
  assert.deepEqual(await names(client, view), ["ann", "bob", "dan", "eve"]);
  await client.checkView(view);
  assert.deepEqual(calls, ["ann,bob,cy,dan,eve", "erase 2", "ann,bob", "erase 2", "dan,eve"]);
});

test("a view stops at the bad event of a batch, or sets only that aside", async (context) => {
  context.mock.method(console, "warn", () => {});
  const { client, add, forget } = await setUpView("postgres");
  await add("ann", "refused", "old", "bob", "cy", "bad", "dan", "bad");
  await forget("old");
  const stopping = inBatches().view;
  await assert.rejects(names(client, stopping), { code: "view_stopped", position: 5, message: /applyBatch.*check/ });
  assert.equal((await client.viewStatus(stopping)).position, 4);
  const { view } = inBatches({ version: 2, badEvents: "set-aside" });
  assert.deepEqual(await names(client, view), ["ann", "bob", "cy", "dan"]);
  const { events } = (await client.viewStatus(view)).setAside;
  assert.deepEqual(events.map(({ position }) => position).join(), "1,5,7");
});

test("checkView finds tables that depend on the batches", async () => {
  const { client, add } = await setUpView("postgres");
  const { view } = inBatches({
    applyBatch: (db, events) => db.query("INSERT INTO people VALUES ($1)", [events.length]),
  });
  for (const name of ["ann", "bob"]) await add(name).then(() => names(client, view));
  await assert.rejects(client.checkView(view), { code: "view_differs" });
});

test("a view has either apply or applyBatch, and the latter only in PostgreSQL", () => {
  assert.throws(() => inBatches({ apply: PEOPLE.apply as never }), /applyBatch replaces apply/);
  assert.throws(() => inBatches({ applyBatch: undefined }), /apply must be a function/);
  assert.throws(() => sqlite.view({ ...PEOPLE, applyBatch() {} } as never), /applyBatch/);
});
