// One transaction of SQLite, and its handle for the user.

import type { DatabaseSync, StatementSync } from "node:sqlite";
import { quoted } from "./driver.js";
import type { Row, Session } from "./driver.js";
import { isPassing } from "./failures.js";
import { checkStatements } from "./guards.js";
import type { Lease } from "./guards.js";
import { classified } from "./sqlite-errors.js";
import { keepRowids, wordsOf } from "./sqlite-search.js";
import { callWithValues } from "./sqlite-values.js";
import { BrokenRule } from "./view.js";

/** Has a row for each transaction whose erased bytes may still be in the files. It outlives the other tables. */
export const UNSCRUBBED = "leat_unscrubbed";
const CACHED_STATEMENTS_MAX = 200;
/** The methods of a statement that run it. A tag store has them, too. */
const RUNNING: unknown[] = ["run", "get", "all", "iterate"];
/** The session shares its statements among calls, so the user cannot close them. Node 24 lacks these methods. */
const NEVER_CLOSED = { close: () => undefined, [Symbol.dispose]: () => undefined };

type Method = (...values: unknown[]) => unknown;
/** Calls a method of the driver for the user. */
type Guard = (method: Method, values: unknown[]) => unknown;
/** Returns the method that the user gets in place of one of the driver. */
type Adapt = (name: string | symbol, method: Method) => Method;
/** `present` converts each row for the user. */
type Lending = { guard: Guard; present?: (row: unknown) => unknown };

export class SqliteSession implements Session<DatabaseSync> {
  outage: unknown;
  readonly #connection: DatabaseSync;
  readonly #statements = new Map<string, StatementSync>();
  readonly #iterators = new Set<Iterator<unknown>>();

  constructor(connection: DatabaseSync) {
    this.#connection = connection;
  }

  async query(sql: string, ...values: (string | number)[]): Promise<Row[]> {
    return this.#connection.prepare(sql.replace(/\$\d/g, "?")).all(...values);
  }

  async create(statements: string): Promise<void> {
    this.#connection.exec(statements);
  }

  async define(schema: string): Promise<void> {
    try {
      this.#connection.exec(schema);
    } catch (error) {
      throw classified(error);
    }
    const sql = "SELECT schema, name FROM pragma_table_list WHERE schema != 'main' AND name NOT GLOB 'sqlite_*'";
    const outside = this.#connection.prepare(sql).get();
    if (outside) {
      throw new BrokenRule(`A view may create nothing outside its file, which ${outside.schema}.${outside.name} is.`);
    }
    keepRowids(this.#connection);
  }

  async checkConfined(): Promise<void> {
    if (this.#attached().length === 0) return;
    throw new BrokenRule("A view may change nothing outside its file, so apply and erase cannot run ATTACH.");
  }

  /** The next transaction on this connection must not find the databases that a read has attached. */
  detach(): void {
    for (const name of this.#attached()) this.#connection.exec(`DETACH ${quoted(name)}`);
  }

  async drop(): Promise<void> {
    const entries = this.#list("'view', 'virtual', 'table'");
    for (const { type, name } of entries) {
      this.#connection.exec(`DROP ${type === "view" ? "VIEW" : "TABLE"} IF EXISTS ${quoted(name)}`);
    }
    // With this time, even a large file does not wait.
    if (entries.length > 0) this.noteErasure(0);
  }

  async tableNames(): Promise<string[]> {
    return this.#list("'virtual', 'table'").map(({ name }) => name);
  }

  async rowsOf(table: string): Promise<string[]> {
    const statement = this.#connection.prepare(`SELECT * FROM ${quoted(table)}`);
    statement.setReadBigInts(true);
    const rows = [...statement.all(), ...wordsOf(this.#connection, table)];
    return rows.map((row) => JSON.stringify(row, withoutBigInts));
  }

  lend(lease: Lease): DatabaseSync {
    const guard: Guard = (method, values) => {
      lease.check();
      this.settle();
      try {
        return method(...values);
      } catch (error) {
        if (isPassing(classified(error))) this.outage ??= error;
        throw error;
      }
    };
    // Rows of SQLite have no prototype, which React refuses in the properties of a Client Component.
    const present = lease.callback === "select" ? asPlainObject : undefined;
    const db: DatabaseSync = guarded(this.#connection, guard, (name, method) => {
      if (name === "prepare") {
        return (sql, ...options) => this.#prepare(sql as string, options, method, { guard, present });
      }
      if (name === "createTagStore") return (...size) => lendTagStore(method(...size) as object, db, guard);
      if (name === "createSession") return (...options) => guarded(method(...options) as object, guard);
      if (name === "close" || name === Symbol.dispose) return refuseToClose;
      if (name !== "exec") return method;
      return (sql) => {
        checkStatements(String(sql));
        return method(sql);
      };
    });
    return db;
  }

  settle(): undefined {
    if (this.#connection.isTransaction) return;
    throw new TypeError("A statement has rolled the transaction of the view back, as OR ROLLBACK does.");
  }

  noteErasure(atMs = Date.now()): void {
    this.#connection.prepare(`INSERT INTO ${UNSCRUBBED} (at_ms) VALUES (?)`).run(atMs);
  }

  /** An open iterator would keep its snapshot. */
  end(): void {
    for (const iterator of this.#iterators) iterator.return?.();
  }

  /** Compiles each text once for all events of the transaction. */
  #prepare(sql: string, options: unknown[], compile: Method, lending: Lending): StatementSync {
    const cached = options.length === 0 ? this.#statements.get(sql) : undefined;
    if (cached) return cached;
    checkStatements(String(sql));
    const adapt: Adapt = (name, method) => {
      const isRunning = RUNNING.includes(name);
      return (...values) => {
        // The statement now has settings or a position, which its next user would not expect.
        if (!isRunning || name === "iterate") this.#statements.delete(sql);
        return isRunning ? this.#lendResult(name, callWithValues(method, values), lending) : method(...values);
      };
    };
    const statement = guarded(compile(sql, ...options) as StatementSync, lending.guard, adapt, NEVER_CLOSED);
    if (options.length === 0 && this.#statements.size < CACHED_STATEMENTS_MAX) this.#statements.set(sql, statement);
    return statement;
  }

  /** Converts what one of the `RUNNING` methods has returned. */
  #lendResult(name: string | symbol, result: unknown, lending: Lending): unknown {
    const { present } = lending;
    if (name === "iterate") {
      this.#iterators.add(result as Iterator<unknown>);
      return guardedRows(result as Iterator<unknown>, lending);
    }
    if (!present || name === "run") return result;
    return name === "all" ? (result as unknown[]).map(present) : present(result);
  }

  /** The first two databases are `main` and `temp`. */
  #attached(): string[] {
    const databases = this.#connection.prepare("PRAGMA database_list").all();
    return databases.filter(({ seq }) => Number(seq) > 1).map(({ name }) => String(name));
  }

  /** Leaves out the tables that SQLite and its extensions manage. Views come first, and plain tables last. */
  #list(types: string): { type: string; name: string }[] {
    const sql = `SELECT type, name FROM pragma_table_list
      WHERE schema = 'main' AND type IN (${types}) AND name NOT GLOB 'sqlite_*' AND name != '${UNSCRUBBED}'
      ORDER BY type = 'table', type`;
    return this.#connection.prepare(sql).all() as { type: string; name: string }[];
  }
}

/** Stands for an object whose methods are called by `guard`. The members of `own` replace the object's, unguarded. */
function guarded<Target extends object>(
  target: Target,
  guard: Guard,
  adapt: Adapt = (_name, method) => method,
  own: object = {},
): Target {
  const methods = new Map<string | symbol, Method>();
  const get = (_: Target, name: string | symbol) => {
    const known = methods.get(name);
    if (known) return known;
    if (Object.hasOwn(own, name)) return Reflect.get(own, name);
    const value: unknown = Reflect.get(target, name);
    if (typeof value !== "function" || name === "constructor") return value;
    const adapted = adapt(name, value.bind(target));
    methods.set(name, (...values) => guard(adapted, values));
    return methods.get(name);
  };
  return new Proxy(target, { get });
}

/**
 * Runs the statements of a tag store with the `prepare` of the lent handle, so that all its rules hold. In Node 24, the
 * store's own statements would also keep a closed connection in its transaction, and the file locked.
 */
function lendTagStore(store: object, db: DatabaseSync, guard: Guard): object {
  const adapt: Adapt = (name, method) => {
    if (!RUNNING.includes(name)) return method;
    return (strings, ...values) => {
      if (!Array.isArray(strings)) return method(strings, ...values);
      // A template has no named values, for which a statement would take a first value that is an object.
      return Reflect.get(db.prepare(strings.join("?")), name)({}, ...values);
    };
  };
  return guarded(store, guard, adapt, { db });
}

function* guardedRows(rows: Iterator<unknown>, { guard, present }: Lending): Generator<unknown, void> {
  try {
    for (;;) {
      const { done, value } = guard(() => rows.next(), []) as IteratorResult<unknown>;
      if (done) return;
      yield present ? present(value) : value;
    }
  } finally {
    rows.return?.();
  }
}

function asPlainObject(row: unknown): unknown {
  return row === undefined || Array.isArray(row) ? row : { ...row };
}

function refuseToClose(): never {
  throw new BrokenRule("The db of a view cannot be closed, because the client owns it.");
}

function withoutBigInts(_name: string, value: unknown): unknown {
  if (typeof value !== "bigint") return value;
  return Number.isSafeInteger(Number(value)) ? Number(value) : String(value);
}
