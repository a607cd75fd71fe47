// Makes the SQL views of one published schema fit the tables of a view.
//
// Grants and other people's objects belong to the SQL views, so those are replaced in place whenever that is possible.
// PostgreSQL lets such a replacement add columns, but remove none. So if objects depend on the SQL view, a column that
// is gone stays as a *placeholder*: it is null, has another name, and remembers the former one in its comment.

import { LeatError } from "../errors.js";
import { quoted } from "./driver.js";
import { textsOf } from "./postgres-catalog.js";
import type { Queries } from "./postgres-catalog.js";
import { USERS_OF_COLUMN, USERS_OF_VIEW } from "./postgres-dependents-sql.js";
import * as sql from "./postgres-publications-sql.js";

const STATUS = "leat_status";
/** The comment on the SQL view of a table that is gone. */
const GONE = "The published version lacks this table.";
/** A reader's snapshot can be older than the build. The tables of an empty stream have no `built_up_to`. */
const IS_BUILT = `EXISTS (SELECT FROM leat_view WHERE built_up_to <= (checkpoint::json ->> 'position')::bigint)
  OR EXISTS (SELECT FROM leat_caught_up)`;
const SELECT_STATUS = `SELECT (SELECT (checkpoint::json ->> 'position')::bigint FROM leat_view) AS position,
  (SELECT at FROM leat_caught_up) AS caught_up_at`;

/** A type includes the collation. `textType` is what 0.3.0 has published, and only a placeholder has `formerName`. */
type Column = { name: string; type: string; textType: string | null; formerName: string | null };
/** `reads` is the schema of its table, and null if it is detached. */
type SqlView = { columns: Column[]; reads: string | null; isGone: boolean };
type Grant = { column: string | null; privilege: string; grantee: string; option: string };

/** Why the SQL views are pointed at tables. A takeover changes no table or column, and only a call ends text types. */
export type Occasion = "call" | "rebuild" | "takeover";
/** `locks` is the existing SQL view that `run` changes. */
export type Step = { locks?: string; run(): Promise<unknown> };

export class SqlViews {
  readonly #session: Queries;
  readonly #name: string;
  readonly #source: string;

  constructor(session: Queries, name: string, source: string) {
    this.#session = session;
    this.#name = name;
    this.#source = source;
  }

  /** The steps that point the SQL views at the source. It changes nothing, and throws if the tables do not fit. */
  async attaching(occasion: Occasion): Promise<Step[]> {
    const views = await this.#views();
    const tables = await this.#tables(occasion === "call" ? new Map() : views);
    const status = views.get(STATUS);
    views.delete(STATUS);
    // Whoever drops the source with CASCADE leaves no SQL views to compare.
    if (occasion === "takeover" && status) this.#checkSame(views, tables);
    const steps: Step[] = [];
    for (const [table, view] of views) {
      if (!tables.has(table) && !view.isGone) steps.push(await this.#removing(table, view));
    }
    for (const [table, columns] of tables) {
      const view = views.get(table);
      if (!view) steps.push({ run: () => this.#define("CREATE", table, columns) });
      else if (view.reads !== this.#source || !hasColumns(view, columns)) {
        steps.push(await this.#replacing(table, view, columns));
      }
    }
    if (status?.reads === this.#source) return steps;
    const definition = `VIEW ${this.#path(STATUS)} AS ${SELECT_STATUS} WHERE ${this.#gate("NULL")}`;
    const run = () => this.#session.query(`${status ? "CREATE OR REPLACE" : "CREATE"} ${definition}`);
    return [...steps, { locks: status && this.#path(STATUS), run }];
  }

  /** The steps after which no SQL view names a table. */
  async detaching(): Promise<Step[]> {
    const attached = [...(await this.#views())].filter(([, { reads }]) => reads !== null);
    return attached.map(([table, view]) => ({ locks: this.#path(table), run: () => this.#detach(table, view) }));
  }

  #checkSame(views: Map<string, SqlView>, tables: Map<string, Column[]>): void {
    for (const table of new Set([...views.keys(), ...tables.keys()])) {
      const view = views.get(table);
      const columns = tables.get(table);
      const isPublished = view !== undefined && !view.isGone;
      if (isPublished ? columns && hasColumns(view, columns) : !columns) continue;
      throw refusal(this.#name, `the table ${table} differs from what is published`, "Call publishView.");
    }
  }

  /** The SQL view stays, or default privileges would undo its revocations when the table returns. */
  async #removing(table: string, view: SqlView): Promise<Step> {
    const path = this.#path(table);
    this.#refuseUsers(`the table ${table} is gone`, await textsOf(this.#session, USERS_OF_VIEW, path));
    const run = async () => {
      await this.#detach(table, view);
      await this.#session.query(`COMMENT ON VIEW ${path} IS ${literal(GONE)}`);
    };
    return { locks: path, run };
  }

  async #replacing(table: string, view: SqlView, columns: Column[]): Promise<Step> {
    const path = this.#path(table);
    const gone = view.columns.filter((column) => !isAmong(column, columns));
    if (gone.length > 0 && (await textsOf(this.#session, USERS_OF_VIEW, path)).length === 0) {
      return { locks: path, run: () => this.#createAgain(table, columns) };
    }
    for (const { name } of gone.filter(isShown)) {
      const users = await textsOf(this.#session, USERS_OF_COLUMN, path, name);
      this.#refuseUsers(`the column ${table}.${name} is gone or has another type`, users);
    }
    return { locks: path, run: () => this.#replaceInPlace(table, view, columns) };
  }

  async #createAgain(table: string, columns: Column[]): Promise<void> {
    const grants = await this.#grants(table);
    await this.#session.query(`DROP VIEW ${this.#path(table)}`);
    await this.#define("CREATE", table, columns);
    await this.#restoreGrants(table, grants, [null, ...columns.map(({ name }) => name)]);
  }

  async #replaceInPlace(table: string, view: SqlView, columns: Column[]): Promise<void> {
    const shown = view.columns.map((column) => ({ ...column }));
    const lost = shown.filter((column) => isShown(column) && !isAmong(column, columns));
    const retyped = lost.map(({ name }) => name).filter((name) => columns.some((column) => column.name === name));
    const grants = retyped.length > 0 ? await this.#grants(table) : [];
    for (const column of lost) await this.#rename(table, column, placeholderName([...shown, ...columns]), column.name);
    for (const column of columns) {
      const known = shown.find((other) => isAmong(other, [column]));
      if (!known) shown.push(column);
      else if (!isShown(known)) await this.#rename(table, known, column.name, null);
    }
    await this.#define("CREATE OR REPLACE", table, shown);
    if (retyped.length > 0) await this.#restoreGrants(table, grants, retyped);
    if (view.isGone) await this.#session.query(`COMMENT ON VIEW ${this.#path(table)} IS NULL`);
  }

  /** Renames a column in the database and in `column`. */
  async #rename(table: string, column: Column, name: string, formerName: string | null): Promise<void> {
    const path = this.#path(table);
    const comment = formerName === null ? "NULL" : literal(`Formerly ${formerName}`);
    await this.#session.query(`ALTER VIEW ${path} RENAME COLUMN ${quoted(column.name)} TO ${quoted(name)};
      COMMENT ON COLUMN ${path}.${quoted(name)} IS ${comment}`);
    Object.assign(column, { name, formerName });
  }

  async #define(create: string, table: string, columns: Column[]): Promise<void> {
    const list = columns.map((column) => outputOf(column, isShown(column) ? quoted(column.name) : "NULL"));
    // The subquery keeps PostgreSQL from passing writes on to the table.
    const rows = `(TABLE ${quoted(this.#source)}.${quoted(table)}) AS leat_rows`;
    const query = `SELECT ${list} FROM ${rows} WHERE ${this.#gate(IS_BUILT)}`;
    await this.#session.query(`${create} VIEW ${this.#path(table)} AS ${query}`);
  }

  async #detach(table: string, { columns }: SqlView): Promise<void> {
    const nulls = columns.map((column) => outputOf(column, "NULL"));
    // Without OFFSET, the planner would see that no row passes a reader's filter, and skip the function.
    const query = `SELECT ${nulls} WHERE ${this.#gate(table === STATUS ? "NULL" : "false")} OFFSET 0`;
    await this.#session.query(`CREATE OR REPLACE VIEW ${this.#path(table)} AS ${query}`);
  }

  /** Gives these columns exactly their former grants. Null stands for the whole SQL view. */
  async #restoreGrants(table: string, former: Grant[], columns: (string | null)[]): Promise<void> {
    const isConcerned = ({ column }: Grant) => columns.includes(column);
    const rightOf = ({ privilege, column }: Grant) =>
      `${privilege} ${column === null ? "" : `(${quoted(column)})`} ON ${this.#path(table)}`;
    // Default privileges, or a placeholder, could give back what was revoked.
    for (const grant of (await this.#grants(table)).filter(isConcerned)) {
      await this.#session.query(`REVOKE ${rightOf(grant)} FROM ${grant.grantee} CASCADE`);
    }
    for (const grant of former.filter(isConcerned)) {
      await this.#session.query(`GRANT ${rightOf(grant)} TO ${grant.grantee} ${grant.option}`);
    }
  }

  #refuseUsers(reason: string, users: string[]): void {
    if (users.length === 0) return;
    const remedy = "Drop those objects, publish the view, and create them again.";
    throw refusal(this.#name, `${reason}, and these depend on it: ${users.join(", ")}`, remedy);
  }

  async #grants(table: string): Promise<Grant[]> {
    const texts = await textsOf(this.#session, sql.GRANTS, this.#path(table));
    return texts.map((text) => JSON.parse(text));
  }

  async #views(): Promise<Map<string, SqlView>> {
    const views = new Map<string, SqlView>();
    for (const text of await textsOf(this.#session, sql.SQL_VIEWS, this.#name, GONE)) {
      const [name, columns, reads, isGone] = JSON.parse(text);
      views.set(name, { columns: columns.map(columnOf), reads, isGone });
    }
    return views;
  }

  /** A column that one of `views` has as text stays text, because objects can depend on that type. */
  async #tables(views: Map<string, SqlView>): Promise<Map<string, Column[]>> {
    const tables = new Map<string, Column[]>();
    for (const text of await textsOf(this.#session, sql.TABLES, this.#source)) {
      const [table, columns, hasRowSecurity] = JSON.parse(text);
      if (hasRowSecurity) {
        const reason = `the table ${table} has row security, which its SQL view would bypass`;
        throw refusal(this.#name, reason, "Remove that, and let your own SQL views on the published ones filter rows.");
      }
      const published = views.get(table)?.columns.filter(isShown) ?? [];
      const keepingText = (column: Column) => {
        const asText = { ...column, type: column.textType ?? column.type };
        return isAmong(asText, published) ? asText : column;
      };
      tables.set(table, columns.map(columnOf).map(keepingText));
    }
    return tables;
  }

  /** A filter that PostgreSQL evaluates once for each query. It fails the query if the tables are unbuilt or old. */
  #gate(areBuilt: string): string {
    return `${quoted(this.#name)}.leat_require_tables(${areBuilt})`;
  }

  #path(table: string): string {
    return `${quoted(this.#name)}.${quoted(table)}`;
  }
}

export function refusal(name: string, reason: string, remedy: string): LeatError {
  const fact = `The view cannot be published in the schema ${JSON.stringify(name)}, because ${reason}.`;
  return new LeatError("publish_refused", `${fact} ${remedy}`);
}

function columnOf([name, type, textType, formerName]: [string, string, string | null, string | null]): Column {
  return { name, type, textType, formerName };
}

function isShown({ formerName }: Column): boolean {
  return formerName === null;
}

/** A placeholder counts with its former name. */
function isAmong({ name, formerName, type }: Column, columns: readonly Column[]): boolean {
  return columns.some((other) => other.name === (formerName ?? name) && other.type === type);
}

/** Whether an SQL view shows exactly these columns, in any order. */
function hasColumns(view: SqlView, columns: readonly Column[]): boolean {
  const shown = view.columns.filter(isShown);
  return shown.length === columns.length && shown.every((column) => isAmong(column, columns));
}

function placeholderName(columns: readonly Column[]): string {
  let number = 1;
  while (columns.some(({ name }) => name === `leat_gone_${number}`)) number++;
  return `leat_gone_${number}`;
}

function outputOf({ name, type }: Column, value: string): string {
  return `${value}::${type} AS ${quoted(name)}`;
}

function literal(text: string): string {
  return `E'${text.replace(/['\\]/g, "$&$&")}'`;
}
