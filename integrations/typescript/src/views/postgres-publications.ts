// Publishes the tables of a view under a stable name, as a schema with an SQL view for each table.
//
// Grants and other people's objects belong to those SQL views, so they are replaced in place whenever PostgreSQL allows
// that. Before the tables are dropped, the SQL views are *detached*: they keep their columns, and fail each query. The
// first catch-up that completes the new tables points them there again. Each step is one transaction. See
// docs/design/views.md.

import { LeatError } from "../errors.js";
import { quoted } from "./driver.js";
import type { Publication, Publications } from "./driver.js";
import { textsOf } from "./postgres-catalog.js";
import type { Queries } from "./postgres-catalog.js";
import { USERS_OF_VIEW } from "./postgres-dependents-sql.js";
import * as sql from "./postgres-publications-sql.js";

const STATUS = "leat_status";
const NAME_BYTES_MAX = 63;
/** Only published tables have this one beside them. It gets its row when the SQL views point to them. */
const CREATE_CAUGHT_UP = "CREATE TABLE IF NOT EXISTS leat_caught_up (at TIMESTAMPTZ NOT NULL)";
export const IS_PUBLISHED = "to_regclass('leat_caught_up') IS NOT NULL";
/** A reader's snapshot can be older than the build. The tables of an empty stream have no `built_up_to`. */
const IS_BUILT = `EXISTS (SELECT FROM leat_view WHERE built_up_to <= (checkpoint::json ->> 'position')::bigint)
  OR EXISTS (SELECT FROM leat_caught_up)`;
const SELECT_STATUS = `SELECT (SELECT (checkpoint::json ->> 'position')::bigint FROM leat_view) AS position,
  (SELECT at FROM leat_caught_up) AS caught_up_at`;

/** The type includes the collation. */
type Column = { name: string; type: string };
type Grant = { column: string | null; privilege: string; grantee: string; option: string };

/** The publications of one schema. The search path of the session must be that schema. */
export class PostgresPublications implements Publications {
  readonly #session: Queries;
  readonly #source: string;

  constructor(session: Queries, source: string) {
    this.#session = session;
    this.#source = source;
  }

  async lock(): Promise<void> {
    await this.#lock(`source ${this.#source}`);
  }

  names(): Promise<string[]> {
    return textsOf(this.#session, sql.NAMES, this.#source);
  }

  async noteCatchUp(): Promise<boolean> {
    const rows = await this.#session.query("UPDATE leat_caught_up SET at = greatest(at, now()) RETURNING 1");
    return rows.length > 0;
  }

  async publish(publication?: Publication): Promise<void> {
    await this.#session.query(CREATE_CAUGHT_UP);
    const isAttached = (await this.#session.query("TABLE leat_caught_up")).length > 0;
    const names = new Set(isAttached ? [] : await this.#lockedNames());
    if (publication) {
      await this.#claim(publication);
      names.add(publication.name);
    }
    for (const name of names) await this.#attach(name);
    if (!(await this.noteCatchUp())) await this.#session.query("INSERT INTO leat_caught_up VALUES (now())");
  }

  /** Tells the catch-ups of new tables that they are published. */
  async prepare(): Promise<void> {
    if ((await this.names()).length > 0) await this.#session.query(CREATE_CAUGHT_UP);
  }

  /** Readers lock an SQL view before its tables, so this must come before the locks of a drop. */
  async detach(): Promise<void> {
    await this.lock();
    for (const name of await this.#lockedNames()) {
      for (const [view, columns] of await this.#relations(sql.SQL_VIEWS, name)) {
        const nulls = columns.map((column) => `NULL::${column.type} AS ${quoted(column.name)}`);
        // Without OFFSET, the planner would see that no row passes a reader's filter, and skip the function.
        const query = `SELECT ${nulls} WHERE ${gate(name, String(view === STATUS))} OFFSET 0`;
        await this.#session.query(`CREATE OR REPLACE VIEW ${quoted(name)}.${quoted(view)} AS ${query}`);
      }
    }
  }

  /** Another version can take a name during the wait for its lock. */
  async #lockedNames(): Promise<string[]> {
    const names = await this.names();
    for (const name of names) await this.#lock(`name ${name}`);
    return names.length > 0 ? this.names() : [];
  }

  async #lock(subject: string): Promise<void> {
    await this.#session.query("SELECT pg_advisory_xact_lock(hashtext($1))", `leat publication ${subject}`);
  }

  /** Makes the schema with this name a publication of the source. */
  async #claim({ name, viewId }: Publication): Promise<void> {
    await this.#lock(`name ${name}`);
    const [content] = await textsOf(this.#session, sql.OTHER_CONTENT, name, viewId);
    if (content !== undefined) {
      throw refusal(name, `it has ${content}`, "Choose another name, or move that out of the schema.");
    }
    const signature = `${quoted(name)}.leat_require_tables(are_built boolean)`;
    await this.#session.query(`
      CREATE SCHEMA IF NOT EXISTS ${quoted(name)};
      CREATE OR REPLACE FUNCTION ${signature} RETURNS boolean LANGUAGE plpgsql STABLE PARALLEL SAFE AS $$
      BEGIN
        -- Leat view ${viewId} in schema ${this.#source}
        IF are_built THEN RETURN true; END IF;
        RAISE object_not_in_prerequisite_state USING
          MESSAGE = 'The published tables are being built again, or were dropped',
          HINT = 'Try again later. If the error lasts, publish the view again.';
      END $$;
      GRANT EXECUTE ON FUNCTION ${signature} TO PUBLIC`);
  }

  async #attach(name: string): Promise<void> {
    const views = await this.#relations(sql.SQL_VIEWS, name);
    const tables = await this.#relations(sql.TABLES, this.#source);
    for (const view of views.keys()) {
      if (view !== STATUS && !tables.has(view)) await this.#dropView(name, view, `the table ${view} is gone`);
    }
    for (const [table, columns] of tables) await this.#attachTable(name, table, columns, views.get(table));
    const create = views.has(STATUS) ? "CREATE OR REPLACE" : "CREATE";
    await this.#session.query(
      `${create} VIEW ${quoted(name)}.${STATUS} AS ${SELECT_STATUS} WHERE ${gate(name, "true")}`,
    );
  }

  /** PostgreSQL replaces an SQL view only if all its columns keep their order and type. */
  async #attachTable(name: string, table: string, columns: Column[], former: Column[] | undefined): Promise<void> {
    const view = `${quoted(name)}.${quoted(table)}`;
    const define = (create: string, shown: Column[]) => {
      const list = shown.map((column) => `${quoted(column.name)}::${column.type} AS ${quoted(column.name)}`);
      // The subquery keeps PostgreSQL from passing writes on to the table.
      const rows = `(TABLE ${quoted(this.#source)}.${quoted(table)}) AS leat_rows`;
      return this.#session.query(`${create} VIEW ${view} AS SELECT ${list} FROM ${rows} WHERE ${gate(name, IS_BUILT)}`);
    };
    if (!former) return void (await define("CREATE", columns));
    const lost = former.find((column) => !isAmong(column, columns));
    const added = columns.filter((column) => !isAmong(column, former));
    if (!lost) return void (await define("CREATE OR REPLACE", [...former, ...added]));
    const grants = await this.#grants(view);
    await this.#dropView(name, table, `the column ${table}.${lost.name} is gone or has another type`);
    await define("CREATE", columns);
    const kept = [null, ...columns.map((column) => column.name)];
    const keptGrants = grants.filter(({ column }) => kept.includes(column));
    await this.#replaceGrants(view, keptGrants);
  }

  async #replaceGrants(view: string, grants: readonly Grant[]): Promise<void> {
    // Default privileges could give back what was revoked.
    for (const { grantee } of await this.#grants(view)) {
      await this.#session.query(`REVOKE ALL ON ${view} FROM ${grantee}`);
    }
    for (const { column, privilege, grantee, option } of grants) {
      const target = column === null ? "" : `(${quoted(column)})`;
      await this.#session.query(`GRANT ${privilege} ${target} ON ${view} TO ${grantee} ${option}`);
    }
  }

  async #dropView(name: string, table: string, reason: string): Promise<void> {
    const view = `${quoted(name)}.${quoted(table)}`;
    const users = await textsOf(this.#session, USERS_OF_VIEW, view);
    if (users.length > 0) {
      const remedy = "Drop those objects, publish the view, and create them again.";
      throw refusal(name, `${reason}, and these depend on its SQL view: ${users.join(", ")}`, remedy);
    }
    await this.#session.query(`DROP VIEW ${view}`);
  }

  async #grants(view: string): Promise<Grant[]> {
    const texts = await textsOf(this.#session, sql.GRANTS, view);
    return texts.map((text) => JSON.parse(text));
  }

  async #relations(query: string, schema: string): Promise<Map<string, Column[]>> {
    const texts = await textsOf(this.#session, query, schema);
    return new Map(texts.map((text) => JSON.parse(text)));
  }
}

export function checkPublishedName(name: string): void {
  const hasLength = typeof name === "string" && name !== "" && Buffer.byteLength(name) <= NAME_BYTES_MAX;
  if (hasLength && !name.includes("\0") && !/^(pg|leat|retired)_/.test(name)) return;
  const rule = `must have 1 to ${NAME_BYTES_MAX} bytes, and not begin with pg_, leat_ or retired_`;
  throw new TypeError(`The name of a published schema ${rule}, but is ${JSON.stringify(name)}.`);
}

/** A filter that PostgreSQL evaluates once for each query. It fails the query unless the condition holds. */
function gate(name: string, condition: string): string {
  return `${quoted(name)}.leat_require_tables(${condition})`;
}

function isAmong({ name, type }: Column, columns: readonly Column[]): boolean {
  return columns.some((other) => other.name === name && other.type === type);
}

function refusal(name: string, reason: string, remedy: string): LeatError {
  const fact = `The view cannot be published in the schema ${JSON.stringify(name)}, because ${reason}.`;
  return new LeatError("publish_refused", `${fact} ${remedy}`);
}
