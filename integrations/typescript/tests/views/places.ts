// One way to write a view for all places. LEAT_TEST_PLACES selects some of them.

import type { AnyEvent, View, ViewDefinition } from "leat-events";
import * as postgres from "leat-events/postgres";

export type PlaceName = "temporary" | "folder" | "postgres";
export type Row = Record<string, unknown>;
type Value = string | number | null;

export const PLACES = (process.env.LEAT_TEST_PLACES ?? "temporary folder postgres").split(" ") as PlaceName[];
const sqlite = PLACES.some((place) => place !== "postgres") ? await import("leat-events/sqlite") : undefined;
const pg = PLACES.includes("postgres") ? await import("pg") : undefined;
/** The variables of `pg_virtualenv` name its database. */
export const pool = pg && new pg.Pool({ allowExitOnIdle: true }).on("error", () => {});

export function viewIn<E extends AnyEvent>(
  place: PlaceName,
  folder: string,
  definition: ViewDefinition<E, unknown>,
): View<E, unknown> {
  if (place === "postgres") return postgres.view<E>({ ...definition, pool: pool! });
  return sqlite!.view<E>({ ...definition, folder: place === "folder" ? folder : undefined });
}

/** Runs a statement with the values `$1`, `$2` and so on. Only PostgreSQL returns a promise. */
export function sql(db: unknown, text: string, ...values: Value[]): Row[] | Promise<Row[]> {
  const handle = db as postgres.Db | import("leat-events/sqlite").Db;
  if ("query" in handle) return handle.query(text, values).then(({ rows }) => rows);
  const rows = handle.prepare(text.replaceAll("$", "?")).all(...values);
  return rows.map((row) => ({ ...row }));
}
