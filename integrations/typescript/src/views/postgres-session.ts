// One transaction of PostgreSQL, and its handle for the user.

import { hash } from "../common/code-hash.js";
import { shared } from "../common/shared.js";
import { hasCode, messageOf } from "../errors.js";
import { quoted } from "./driver.js";
import type { Row, Session } from "./driver.js";
import { judged, Repeatable, withCauses, within } from "./failures.js";
import { checkStatements, checkValuesOfErase } from "./guards.js";
import type { Lease } from "./guards.js";
import { COMPARED_AS_TEXT, CREATED_OUTSIDE, textsOf, WRITTEN_OUTSIDE } from "./postgres-catalog.js";
import { Dependents } from "./postgres-dependents.js";
import type { LockAttempts } from "./postgres-locks.js";
import { PostgresPublications } from "./postgres-publications.js";
import { BrokenRule } from "./view.js";

type Statement = string | { text: string; name?: string; values?: unknown[] };

/** The handle that `apply`, `erase` and `select` get: a client of the pool, in a transaction. */
export type Db = {
  query<Result = Row>(statement: Statement, values?: unknown[]): Promise<{ rows: Result[]; rowCount: number | null }>;
};

/** What views need from a `Pool` of the package `pg`. */
export type Pool = {
  readonly totalCount: number;
  readonly idleCount?: number;
  connect(): Promise<unknown>;
  listenerCount?(event: "error"): number;
  on?(event: "error", listener: (error: Error) => void): unknown;
};

export type Connection = Db & {
  release(destroy?: boolean): void;
  on(event: "error", listener: () => void): void;
  off(event: "error", listener: () => void): void;
};

/** `timeoutMs` limits the statements of the client, and `userMs` those of the user. */
type Setup = {
  pool: Pool;
  connection: Connection;
  schema: string;
  timeoutMs: number;
  userMs: number;
  attempts: LockAttempts;
};

/**
 * The states for wrong data, constraints, statements and routines. All others pass, such as those for connections,
 * which PgBouncer also uses, for a standby, locks, time limits, resources and damage. A grant cures 42501.
 */
const LASTING_STATES = /^(0A|2[0-4]|25001|25P02|27|2B|2D|2F|34|38|39|3B|3F|42(?!501|P05)|44|54|P0)/;
/** How `pg` refuses a statement or its values. */
const REFUSALS = /^(circular reference|Query values must|A query must have|Prepared statements must)/;
/** The states for a prepared statement that is missing, or exists already. */
const POOLER_STATES = ["26000", "42P05"];
/** The state for a write in a read-only transaction. After a failover, all those of the former primary are. */
const READ_ONLY = "25006";
/** The state for a statement that has met `statement_timeout`. */
export const QUERY_CANCELED = "57014";
/** The state for a transaction that has waited too long for the client. */
const IDLE_TOO_LONG = "25P03";
/** The protocol counts them in 16 bits. `pg` lets that number overflow, and the server reports a broken connection. */
const PARAMETERS_MAX = 65_535;

class TooManyParameters extends RangeError {}

/** Behind a pooler such as PgBouncer, each transaction can get another connection to the server. */
const poolsWithoutNames = new WeakSet<Pool>();
/** `pg` lets a statement with a name omit its text from the second time on. */
const textsByName = shared("statementTexts", new Map<string, string>());

export class PostgresSession implements Session<Db> {
  outage: unknown;
  /** Whether the server has refused a write, so that the connection must leave the pool. */
  isReadOnly = false;
  /** Whether a function of the user has got the handle. */
  hasLent = false;
  /** What to tell the user if the transaction commits. */
  warning: string | undefined;
  readonly publications: PostgresPublications;
  readonly dependents: Dependents;
  readonly attempts: LockAttempts;
  readonly #pool: Pool;
  readonly #connection: Connection;
  readonly #schema: string;
  readonly #timeoutMs: number;
  readonly #userMs: number;
  /** Whether the connection must not be used again. */
  #isBroken = false;
  readonly #noteBreak = () => (this.#isBroken = true);
  /** The name with which each text is prepared. */
  readonly #names = new Map<string, string>();
  /** The last statement of the user. A connection runs them in order. */
  #last: Promise<unknown> | undefined;

  constructor({ pool, connection, schema, timeoutMs, userMs, attempts }: Setup) {
    this.#pool = pool;
    this.#connection = connection;
    this.#schema = schema;
    this.#timeoutMs = timeoutMs;
    this.#userMs = userMs;
    this.attempts = attempts;
    this.publications = new PostgresPublications(this, schema, attempts);
    this.dependents = new Dependents(this, schema);
    // Without a listener, a broken connection would end the process.
    connection.on("error", this.#noteBreak);
  }

  get isBroken(): boolean {
    return this.#isBroken;
  }

  /** It leaves half of the time to another connection. */
  async begin(statements: string): Promise<void> {
    await this.#run(statements, [], Math.ceil(this.#timeoutMs / 2));
  }

  async rollBack(): Promise<void> {
    if (!this.#isBroken) await this.#run("ROLLBACK").catch(this.#noteBreak);
  }

  release(): void {
    this.#connection.release(this.#isBroken || this.isReadOnly);
    this.#connection.off("error", this.#noteBreak);
  }

  async query(sql: string, ...values: (string | number)[]): Promise<Row[]> {
    const { rows } = await this.#run(sql, values);
    return rows;
  }

  async create(statements: string): Promise<void> {
    await this.#run(`CREATE SCHEMA IF NOT EXISTS ${quoted(this.#schema)}; ${statements}`);
    await this.dependents.setReplicaIdentity();
    await this.publications.prepare();
  }

  async define(schema: string): Promise<void> {
    // Dropping the former tables can have locked their SQL views, and other people's tables.
    const locked = await this.#ask(WRITTEN_OUTSIDE);
    await this.#run(schema);
    const written = (await this.#ask(WRITTEN_OUTSIDE)).filter((name) => !locked.includes(name));
    refuseOutside([...written, ...(await this.#ask(CREATED_OUTSIDE))]);
    const [column] = await this.#ask(COMPARED_AS_TEXT);
    if (column === undefined) return this.dependents.listOwn();
    const fact = `The column ${column}, whose operators are not in the search path, so it would be compared as text.`;
    throw new BrokenRule(`${fact} Use text and lower(), or create the extension with SCHEMA pg_catalog.`);
  }

  async checkConfined(): Promise<void> {
    refuseOutside(await this.#ask(WRITTEN_OUTSIDE));
    await this.dependents.extendList();
  }

  async drop(): Promise<void> {
    await this.publications.detach();
    this.warning = await this.dependents.dropOrRetire();
  }

  tableNames(): Promise<string[]> {
    return this.#ask("SELECT tablename AS name FROM pg_tables WHERE schemaname = $1");
  }

  async rowsOf(table: string): Promise<string[]> {
    const sql = `SELECT row_to_json(leat_row)::text AS json FROM ${quoted(table)} AS leat_row`;
    const { rows } = await this.#run(sql, [], this.#userMs);
    return rows.map(({ json }) => String(json));
  }

  lend(lease: Lease, build: string): Db {
    this.hasLent = true;
    const query = (statement: Statement, values?: unknown[], callback?: unknown) => {
      lease.check();
      if (callback || typeof values === "function" || "submit" in Object(statement)) {
        throw new BrokenRule("The db of a view takes no callback and no cursor. Await the rows of query instead.");
      }
      checkStatements(typeof statement === "string" ? statement : String(statement.text));
      checkValuesOfErase(values ?? Object(statement).values);
      checkParameters(values ?? Object(statement).values);
      const result = this.#run(this.#withOwnName(statement, build), values, this.#userMs);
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

  overloadOf(error: unknown): "refused" | "abandoned" | undefined {
    for (const cause of withCauses(error)) {
      if (cause instanceof TooManyParameters || stateOf(cause) === QUERY_CANCELED) return "refused";
      // That message comes from the option `query_timeout` of a pool.
      const isTimeout = hasCode(cause, "timed_out") || cause.message === "Query read timeout";
      if (isTimeout || stateOf(cause) === IDLE_TOO_LONG) return "abandoned";
    }
    return undefined;
  }

  /** A prepared statement keeps the types of its values, which the tables of another build may not have. */
  #withOwnName(statement: Statement, build: string): Statement {
    if (typeof statement === "string" || !statement.name) return statement;
    // The text of a query builder can be a getter, which a copy would lack.
    const text = statement.text ?? textsByName.get(statement.name);
    textsByName.set(statement.name, text);
    if (poolsWithoutNames.has(this.#pool)) return { ...statement, text, name: undefined };
    const name = this.#names.get(text) ?? `leat_${hash(`${build} ${text}`)}`;
    this.#names.set(text, name);
    return { ...statement, text, name };
  }

  #ask(sql: string): Promise<string[]> {
    return textsOf(this, sql, this.#schema);
  }

  async #run(statement: Statement, values?: unknown[], limitMs = this.#timeoutMs): Promise<{ rows: Row[] }> {
    // A statement that has got no answer is still in the way.
    if (this.#isBroken && this.outage) throw this.outage;
    try {
      return await within(this.#connection.query(statement, values), limitMs, "A statement in PostgreSQL");
    } catch (error) {
      if (isLasting(error)) throw error;
      this.#isBroken ||= !isFromServer(error);
      this.isReadOnly ||= stateOf(error) === READ_ONLY;
      const isFromPooler = typeof statement !== "string" && statement.name && POOLER_STATES.includes(stateOf(error));
      if (isFromPooler) poolsWithoutNames.add(this.#pool);
      this.outage ??= judged(isFromPooler ? new Repeatable(messageOf(error)) : error, "passing");
      throw judged(error, "passing");
    }
  }
}

export function stateOf(error: unknown): string {
  return String((error as { code?: unknown } | undefined)?.code);
}

/** Errors of Node have a code, too. */
export function isFromServer(error: unknown): boolean {
  return "severity" in Object(error);
}

function isLasting(error: unknown): boolean {
  if (isFromServer(error)) return LASTING_STATES.test(stateOf(error));
  // A value that has no JSON, such as an object with a `BigInt`, causes an error of the language.
  return ["TypeError", "RangeError"].includes(Object(error).name) || REFUSALS.test(messageOf(error));
}

function checkParameters(values: unknown): void {
  if (!Array.isArray(values) || values.length <= PARAMETERS_MAX) return;
  const fact = `A statement has ${values.length} parameters, but PostgreSQL takes at most ${PARAMETERS_MAX}.`;
  throw new TooManyParameters(`${fact} Pass an array for each column, and use unnest.`);
}

function refuseOutside([name]: readonly string[]): void {
  if (name === undefined) return;
  const fact = `A view may create and change nothing outside its own schema, which ${name} is not in.`;
  throw new BrokenRule(`${fact} Erasures would not reach it. Write names without a schema such as "public".`);
}
