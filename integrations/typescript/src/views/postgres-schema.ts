// The schema of PostgreSQL that has the tables of one view.

import { randomBytes } from "node:crypto";
import { messageOf } from "../errors.js";
import { hash } from "../identity.js";
import { quoted } from "./driver.js";
import type { Mode, Place, Row, Session } from "./driver.js";
import { checkStatements } from "./guards.js";
import type { Lease } from "./guards.js";

type Statement = string | { text: string; name?: string; values?: unknown[] };

/** The handle that `apply`, `erase` and `select` get: a client of the pool, in a transaction. */
export type Db = {
  query<Result = Row>(statement: Statement, values?: unknown[]): Promise<{ rows: Result[]; rowCount: number | null }>;
};

/** What views need from a `Pool` of the package `pg`. */
export type Pool = { readonly totalCount: number; connect(): Promise<unknown> };

type Connection = Db & {
  release(destroy?: boolean): void;
  on(event: "error", listener: () => void): void;
  off(event: "error", listener: () => void): void;
};

/** A function that is frozen in a transaction must not keep the others waiting for good. */
const WRITE = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '60s'";
const READ = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";
const BEGIN: Record<Mode, string> = { read: READ, write: WRITE, schema: WRITE };
/** A backup locks all tables for hours, and no read must wait for that on behalf of another view. */
const NEIGHBOUR_SETTINGS = "SET LOCAL lock_timeout = '1s'";
const UNDEFINED_TABLE = "42P01";
/** A schema that the role may not use is skipped in the search path, so its tables seem to be missing. */
const DENIED_STATES = ["42501", UNDEFINED_TABLE];
/** The states for connections, deadlocks, resources, locks, operators and damage. */
const OUTAGE_STATES = /^(08|25P03|40|53|55P03|57|58|XX)/;

/** The errors with which statements have failed because the database has. */
const outages = new WeakSet<object>();

export class PostgresSchema implements Place<Db> {
  readonly #pool: Pool;
  readonly #name: string;
  readonly #settings: string;

  constructor(pool: Pool, name: string, moreSettings = "") {
    this.#pool = pool;
    this.#name = name;
    // With `public` in the path, a dropped view would read the application's table of the same name.
    this.#settings = `SET LOCAL search_path = ${quoted(name)}, pg_temp; ${moreSettings}`;
  }

  async transaction<Result>(mode: Mode, work: (session: Session<Db>) => Promise<Result>): Promise<Result> {
    const connection = await this.#connect();
    const session = new PostgresSession(connection, this.#name);
    // Without a listener, a broken connection would end the process.
    const noteBreak = () => (session.isBroken = true);
    connection.on("error", noteBreak);
    try {
      await session.query(`${BEGIN[mode]}; ${this.#settings}`);
      if (mode === "schema") await session.query("SELECT pg_advisory_xact_lock(hashtext($1))", this.#name);
      const result = await work(session);
      await session.query("COMMIT");
      return result;
    } catch (error) {
      await connection.query("ROLLBACK").catch(noteBreak);
      throw mode === "schema" && DENIED_STATES.includes(stateOf(error)) ? this.#denied(error) : error;
    } finally {
      connection.release(session.isBroken);
      connection.off("error", noteBreak);
    }
  }

  isMissingTable(error: unknown): boolean {
    return stateOf(error) === UNDEFINED_TABLE;
  }

  isOutage(error: unknown): boolean {
    // Query builders wrap the errors of the driver.
    return error instanceof Error && (outages.has(error) || outages.has(Object(error.cause)));
  }

  async neighbours(prefix: string): Promise<PostgresSchema[]> {
    const sql = `SELECT nspname FROM pg_namespace
      WHERE starts_with(nspname, $1) AND nspname != $2 AND pg_has_role(nspowner, 'USAGE')`;
    const rows = await this.transaction("read", (session) => session.query(sql, prefix, this.#name));
    return rows.map(({ nspname }) => new PostgresSchema(this.#pool, String(nspname), NEIGHBOUR_SETTINGS));
  }

  /** Its name has the same prefix, so that it is dropped like any unused view if the process dies. */
  throwaway(): PostgresSchema {
    const suffix = randomBytes(12).toString("hex");
    return new PostgresSchema(this.#pool, this.#name.slice(0, -suffix.length) + suffix);
  }

  #denied(cause: unknown): Error {
    const fact = `The role of the pool cannot create or use the schema ${this.#name} of a view: ${messageOf(cause)}.`;
    const remedy = "Grant it CREATE on the database, and use the same role in all processes.";
    return Object.assign(new Error(`${fact} ${remedy}`, { cause }), { code: stateOf(cause) });
  }

  async #connect(): Promise<Connection> {
    try {
      return (await this.#pool.connect()) as Connection;
    } catch (error) {
      // Only errors of the server, such as a wrong password, have a severity.
      if (error instanceof Error && (!("severity" in error) || OUTAGE_STATES.test(stateOf(error)))) outages.add(error);
      throw error;
    }
  }
}

class PostgresSession implements Session<Db> {
  isBroken = false;
  readonly #connection: Connection;
  readonly #schema: string;
  /** The last statement of the user. A connection runs them in order. */
  #last: Promise<unknown> | undefined;

  constructor(connection: Connection, schema: string) {
    this.#connection = connection;
    this.#schema = schema;
  }

  async query(sql: string, ...values: (string | number)[]): Promise<Row[]> {
    const { rows } = await this.#run(sql, values);
    return rows;
  }

  async create(schema: string): Promise<void> {
    await this.#run(`CREATE SCHEMA IF NOT EXISTS ${quoted(this.#schema)}; ${schema}`);
  }

  async drop(): Promise<void> {
    // Every transaction begins with this table, so locking it first avoids deadlocks.
    const names = await this.tableNames();
    if (names.includes("leat_view")) await this.#run("LOCK TABLE leat_view");
    await this.#run(`DROP SCHEMA IF EXISTS ${quoted(this.#schema)} CASCADE`);
  }

  async tableNames(): Promise<string[]> {
    const rows = await this.query("SELECT tablename FROM pg_tables WHERE schemaname = $1", this.#schema);
    return rows.map(({ tablename }) => String(tablename));
  }

  async rowsOf(table: string): Promise<string[]> {
    const rows = await this.query(`SELECT row_to_json(leat_row)::text AS json FROM ${quoted(table)} AS leat_row`);
    return rows.map(({ json }) => String(json));
  }

  lend(lease: Lease): Db {
    const query = (statement: Statement, values?: unknown[], callback?: unknown) => {
      lease.check();
      if (callback || typeof values === "function" || "submit" in Object(statement)) {
        throw new TypeError("The db of a view takes no callback and no cursor. Await the rows of query instead.");
      }
      checkStatements(typeof statement === "string" ? statement : String(statement?.text));
      const result = this.#run(this.#withOwnName(statement), values);
      this.#last = result;
      // `settle` reports the failure if the user does not await it.
      result.catch(() => undefined);
      return result;
    };
    // Query builders release their connection after each statement.
    return Object.create(this.#connection, { query: { value: query }, release: { value: () => undefined } });
  }

  /** After a failure, PostgreSQL refuses all statements but the return to a savepoint. So the last one tells. */
  settle(): Promise<void> | undefined {
    const last = this.#last;
    this.#last = undefined;
    return last?.then(() => undefined);
  }

  /** A prepared statement keeps the types of its values, which the table of another version may not have. */
  #withOwnName(statement: Statement): Statement {
    if (typeof statement === "string" || !statement.name) return statement;
    const name = `leat_${hash(`${this.#schema} ${statement.name}`)}`;
    // The text of a query builder can be a getter.
    return { ...statement, text: statement.text, name };
  }

  async #run(...statement: Parameters<Db["query"]>): Promise<{ rows: Row[] }> {
    try {
      return await this.#connection.query(...statement);
    } catch (error) {
      if (error instanceof Error && (this.isBroken || OUTAGE_STATES.test(stateOf(error)))) outages.add(error);
      throw error;
    }
  }
}

function stateOf(error: unknown): string {
  return String((error as { code?: unknown } | undefined)?.code);
}
