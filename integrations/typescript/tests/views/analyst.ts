// Somebody who reads the tables of views in PostgreSQL without Leat.

import { randomUUID } from "node:crypto";
import type { TestContext } from "node:test";
import pg from "pg";
import { pool } from "./places.js";
import { setUpView } from "./support.js";
import type { Definition } from "./support.js";

export const ANN = [{ tags: ["name:ann"] }];

/** Returns the first column. */
export async function ask(text: string): Promise<unknown[]> {
  const { rows = [] } = await pool!.query({ text, rowMode: "array" });
  return rows.map(([value]) => value);
}

/** A view with two people, the analyst's empty schema, and a role with the same name. */
export async function setUpAnalyst(context: TestContext, changes: Partial<Definition> = {}) {
  const warn = context.mock.method(console, "warn", () => {});
  const warnings = () => warn.mock.calls.map((call) => String(call.arguments[0])).join("\n");
  const analyst = `analyst_${randomUUID().slice(0, 8)}`;
  await ask(`CREATE SCHEMA ${analyst}; CREATE ROLE ${analyst}`);
  const poolOfRole = new pg.Pool({ options: `-c role=${analyst}` });
  context.after(() => poolOfRole.end());
  const setup = await setUpView("postgres", changes);
  await setup.add("ann", "bob");
  return { ...setup, analyst, poolOfRole, warnings };
}

export function putClockForward(context: TestContext, days: number): void {
  const laterMs = Date.now() + days * 24 * 3_600_000;
  context.mock.method(Date, "now", () => laterMs);
}
