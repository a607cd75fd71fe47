// What the tests of published views share.

import type { TestContext } from "node:test";
import { ask, setUpAnalyst } from "./analyst.js";
import { pool, sql } from "./places.js";
import { schemaOf } from "./support.js";
import type { Definition } from "./support.js";

export const UNBUILT = { code: "55000", message: /being built again, or were dropped/ };

/** Publishes the view, and lets the analyst's role read it. */
export async function setUpReports(context: TestContext, changes: Partial<Definition> = {}) {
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
  const columns = async () => {
    const listed = await ask(`SELECT attname || ' ' || format_type(atttypid, atttypmod) FROM pg_attribute
      WHERE attrelid = '${reports}.people'::regclass ORDER BY attnum`);
    return listed.join(", ");
  };
  /** Moves the last catch-up of some tables into the past. */
  const age = async (interval: string, aged = view) =>
    ask(`UPDATE ${await schemaOf(client, aged)}.leat_caught_up SET at = now() - interval '${interval}'`);
  return { ...setup, name, reports, read, status, columns, age };
}

export function withColumns(version: number, columns: string, before = ""): Partial<Definition> {
  return {
    version,
    schema: `${before} CREATE TABLE people (${columns})`,
    apply: (db, { position, data }) =>
      sql(db, "INSERT INTO people (at, name) VALUES ($1, $2)", position, data + version),
  };
}

export async function until(condition: () => Promise<boolean>): Promise<void> {
  while (!(await condition())) await new Promise((resolve) => setTimeout(resolve, 10));
}

/** Runs the work while a transaction that has read the table stays open. The work gets its process id. */
export async function whileRead(table: string, work: (processId: number) => Promise<unknown>): Promise<void> {
  const notebook = await pool!.connect();
  try {
    await notebook.query(`BEGIN; TABLE ${table}`);
    await work((await notebook.query("SELECT pg_backend_pid() AS id")).rows[0].id);
    await notebook.query("ROLLBACK");
  } finally {
    notebook.release(true);
  }
}
