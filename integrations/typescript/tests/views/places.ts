// One way to write a view for all places.
//
// LEAT_TEST_PLACES selects some of them. With LEAT_TEST_POOLER=1, PostgreSQL is behind PgBouncer.

import type { AnyEvent, View, ViewDefinition } from "leat-events";
import * as postgres from "leat-events/postgres";
import { startPooler } from "./pooler.js";

export type PlaceName = "temporary" | "folder" | "postgres";
export type Row = Record<string, unknown>;
type Value = string | number | null;

export const PLACES = (process.env.LEAT_TEST_PLACES ?? "temporary folder postgres").split(" ") as PlaceName[];
const sqlite = PLACES.some((place) => place !== "postgres") ? await import("leat-events/sqlite") : undefined;
const pg = PLACES.includes("postgres") ? await import("pg") : undefined;
const address = pg && process.env.LEAT_TEST_POOLER ? await startPooler(4) : {};
/** The variables of `pg_virtualenv` name its database. */
export const pool = pg && new pg.Pool({ ...address, allowExitOnIdle: true }).on("error", () => {});

export function viewIn<E extends AnyEvent>(
  place: PlaceName,
  folder: string,
  definition: ViewDefinition<E, unknown> & { pool?: postgres.Pool },
): View<E, unknown> {
  const { pool: ownPool, ...common } = definition;
  if (place === "postgres") return postgres.view<E>({ ...common, pool: ownPool ?? pool! });
  return sqlite!.view<E>({ ...common, folder: place === "folder" ? folder : undefined });
}

/** Runs a statement with the values `$1`, `$2` and so on. Only PostgreSQL returns a promise. */
export function sql(db: unknown, text: string, ...values: Value[]): Row[] | Promise<Row[]> {
  const handle = db as postgres.Db | import("leat-events/sqlite").Db;
  if ("query" in handle) return handle.query(text, values).then(({ rows }) => rows);
  const rows = handle.prepare(text.replaceAll("$", "?")).all(...values);
  return rows.map((row) => ({ ...row }));
}
