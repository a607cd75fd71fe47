// The questions that a view asks the catalog of PostgreSQL. `$1` is the name of its schema.

import type { Session } from "./driver.js";

export type Queries = Pick<Session<unknown>, "query">;

/** Runs a query that has one column. */
export async function textsOf(session: Queries, query: string, ...values: string[]): Promise<string[]> {
  const rows = await session.query(query, ...values);
  return rows.map((row) => String(Object.values(row)[0]));
}

/**
 * The tables and sequences in other schemas that this transaction has created or changed. Its locks show them. To
 * advance a sequence, as an event trigger of the database may, stores none of the view's data.
 */
export const WRITTEN_OUTSIDE = `
  SELECT c.oid::regclass::text AS name
  FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE l.pid = pg_backend_pid() AND l.mode NOT IN ('AccessShareLock', 'RowShareLock')
    AND n.nspname != $1 AND n.nspname !~ '^pg_' AND c.relkind NOT IN ('i', 'I')
    AND (c.relkind, l.mode) != ('S', 'RowExclusiveLock')`;

/**
 * The objects in other schemas that this transaction has created, apart from extensions. A visible row whose
 * transaction is in progress is our own. The bounds keep out frozen rows, whose ids mean nothing.
 */
export const CREATED_OUTSIDE = `
  SELECT pg_describe_object(d.classid, d.objid, 0) AS name
  FROM pg_depend d JOIN pg_namespace n ON d.refclassid = 'pg_namespace'::regclass AND n.oid = d.refobjid
  WHERE n.nspname != $1 AND n.nspname !~ '^pg_toast' AND d.classid != 'pg_extension'::regclass
    AND CASE WHEN age(d.xmin) BETWEEN -100000 AND 0 THEN txid_status(txid_current() - age(d.xmin)) = 'in progress' END
    AND NOT EXISTS (SELECT FROM pg_depend e WHERE (e.classid, e.objid, e.deptype) = (d.classid, d.objid, 'e'))`;

/** The columns with a string type, such as citext, whose operators are not in the search path. */
export const COMPARED_AS_TEXT = `
  SELECT format('%s.%s has the type %s', c.relname, a.attname, t.oid::regtype) AS name
  FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
    JOIN pg_type own ON own.oid = a.atttypid JOIN pg_type t ON t.oid IN (own.oid, own.typbasetype, own.typelem)
  WHERE n.nspname = $1 AND c.relkind NOT IN ('i', 'I')
    AND t.typtype = 'b' AND t.typcategory = 'S' AND NOT pg_type_is_visible(t.oid)`;
