// Runs the example of Drizzle in the manual. The variables of `pg_virtualenv` name the database.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import { EventStream } from "leat-events";
import { view } from "leat-events/postgres";
import pg from "pg";
import { tickets } from "./tables.js";

const { LEAT_URL: url, LEAT_TOKEN: accessToken } = process.env;

test("the view of the README works with Drizzle, and is refused with public", { timeout: 300_000 }, async (context) => {
  process.chdir(import.meta.dirname);
  const manual = readFileSync("../../README.md", "utf8").split("## Views with Drizzle")[1];
  context.after(() => ["tickets.sql", "manual.js"].forEach((name) => rmSync(name, { force: true })));
  execSync(/^npx drizzle-kit .*/m.exec(manual)[0]);
  writeFileSync("manual.js", /```js\n(.*?)```/s.exec(manual)[1]);
  const { openTickets } = await import("./manual.js");
  const desk = new EventStream({ url, accessToken, basin: `test-${randomUUID().slice(0, 8)}`, stream: "desk" });
  await desk.setUp();
  await desk.append(["printer", "door"].map((subject) => ({ type: "opened", tags: [subject], data: { subject } })));
  const read = () => desk.select(openTickets, (client) => drizzle({ client }).select().from(tickets));
  assert.equal((await read()).length, 2);
  await desk.erase([{ tags: ["printer"] }]);
  assert.deepEqual(await read(), [{ position: 1, subject: "door", priority: "low" }]);
  await desk.checkView(openTickets);

  const [schema] = /^CREATE TYPE "public".*/m.exec(readFileSync("tickets.sql", "utf8"));
  const pool = new pg.Pool({ allowExitOnIdle: true });
  const unchanged = view({ name: "unchanged", version: 1, query: [], pool, schema, apply() {} });
  await assert.rejects(desk.rebuild(unchanged), /nothing outside its own schema/);
});
