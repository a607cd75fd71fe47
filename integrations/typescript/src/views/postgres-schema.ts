// The schema of PostgreSQL that has the tables of one view.

import { randomBytes } from "node:crypto";
import { messageOf } from "../errors.js";
import type { Identity } from "./definition.js";
import { NEIGHBOUR_LOCK_MS, quoted } from "./driver.js";
import type { Mode, Place } from "./driver.js";
import { isPassing, judged, Repeatable, within } from "./failures.js";
import { textsOf } from "./postgres-catalog.js";
import { retiredSchemas } from "./postgres-dependents.js";
import { FIRST_WAIT_MS, LockAttempts, lockedOut } from "./postgres-locks.js";
import { DETACHED_NAMES, NAMES_OF_VIEW } from "./postgres-publications-sql.js";
import { checkPublication, isPublishedSql } from "./postgres-publications.js";
import { isFromServer, PostgresSession, QUERY_CANCELED, stateOf } from "./postgres-session.js";
import type { Connection, Db, Pool } from "./postgres-session.js";

/** A read holds nobody up, and can be a long report. So it may take this many times as long. */
const READ_FACTOR = 10;
const UNDEFINED_TABLE = "42P01";
const LOCK_NOT_AVAILABLE = "55P03";
const NOT_IN_PREREQUISITE_STATE = "55000";
const DEADLOCK = "40P01";
/** Reports lock published tables in any order, so a change of those can lose a deadlock. It gets this many retries. */
const DEADLOCKS_MAX = 3;
/** A schema that the role may not use is skipped in the search path, so its tables seem to be missing. */
const DENIED_STATES = ["42501", UNDEFINED_TABLE];
/** The states for a wrong role, password or database. */
const LOGIN_STATES = /^(28|3D)/;

type Work<Result> = (session: PostgresSession) => Promise<Result>;

export class PostgresSchema implements Place<Db> {
  readonly publishing = { isPublishedSql, check: checkPublication };
  readonly #pool: Pool;
  readonly #name: string;
  readonly #timeoutMs: number;
  readonly #moreSettings: string;

  constructor(pool: Pool, name: string, timeoutMs: number, moreSettings = "") {
    this.#pool = pool;
    this.#name = name;
    this.#timeoutMs = timeoutMs;
    this.#moreSettings = moreSettings;
  }

  get location(): { schema: string } {
    return { schema: this.#name };
  }

  /** A transaction that has run no code of the user begins again if a lock or a replica identity was in its way. */
  async transaction<Result>(mode: Mode, work: Work<Result>): Promise<Result> {
    const attempts = new LockAttempts();
    let deadlocks = 0;
    let hasSetIdentity = false;
    for (;;) {
      const session = await this.#begin(mode, attempts);
      try {
        return await this.#finish(session, mode, work);
      } catch (error) {
        const state = stateOf(error);
        if (session.hasLent) throw error;
        if (state === DEADLOCK && deadlocks++ < DEADLOCKS_MAX) continue;
        if (lacksReplicaIdentity(error) && !hasSetIdentity) {
          hasSetIdentity = true;
          await this.#setReplicaIdentity(mode === "brief" ? mode : "write");
          continue;
        }
        const isBlocked = state === LOCK_NOT_AVAILABLE || state === QUERY_CANCELED;
        if (isBlocked && mode === "brief") throw lockedOut(error);
        if (!isBlocked || !attempts.hasBegun) throw mode === "schema" ? this.#explained(error) : error;
        if (!(await attempts.pause())) throw await this.transaction("read", (other) => attempts.failure(other, error));
      }
    }
  }

  async checkDependents({ viewPrefix, owner, viewId }: Identity, listed: readonly string[]): Promise<string[]> {
    const other = (name: string) => new PostgresSchema(this.#pool, name, this.#timeoutMs);
    const retired = await this.transaction("read", (session) => retiredSchemas(session, viewPrefix, owner));
    for (const name of retired) await other(name).transaction("schema", (session) => session.dependents.clearRetired());
    const published = await this.transaction("read", (session) => textsOf(session, NAMES_OF_VIEW, viewId));
    const copies: string[] = [];
    for (const name of [this.#name, ...retired, ...published]) {
      copies.push(...(await other(name).transaction("read", (session) => session.dependents.unlistedCopies(listed))));
    }
    if (copies.length > 0) {
      const fact = `These materialized views can keep its former rows: ${[...new Set(copies)].join(", ")}.`;
      throw new Error(`${fact} List them in the option materializedViews, and refresh them after each erasure.`);
    }
    const detached = await this.transaction("read", (session) => textsOf(session, DETACHED_NAMES, viewId));
    return detached.map((name) => `the schema ${name} fails all queries until its version is read or published`);
  }

  isMissingTable(error: unknown): boolean {
    return stateOf(error) === UNDEFINED_TABLE;
  }

  async neighbours(prefix: string, purpose: "upkeep" | "erasure"): Promise<PostgresSchema[]> {
    const ofOwnRole = purpose === "upkeep" ? "AND pg_has_role(nspowner, 'USAGE')" : "";
    const sql = `SELECT nspname FROM pg_namespace WHERE starts_with(nspname, $1) AND nspname != $2 ${ofOwnRole}`;
    const rows = await this.transaction("read", (session) => session.query(sql, prefix, this.#name));
    const settings = purpose === "upkeep" ? `SET LOCAL lock_timeout = ${NEIGHBOUR_LOCK_MS}` : "";
    return rows.map(({ nspname }) => new PostgresSchema(this.#pool, String(nspname), this.#timeoutMs, settings));
  }

  /** Its name has the same prefix, so that it is dropped like any unused view if the process dies. */
  throwaway(): PostgresSchema {
    const suffix = randomBytes(12).toString("hex");
    return new PostgresSchema(this.#pool, this.#name.slice(0, -suffix.length) + suffix, this.#timeoutMs);
  }

  /** Runs the work, ends the transaction, and returns its connection to the pool. */
  async #finish<Result>(session: PostgresSession, mode: Mode, work: Work<Result>): Promise<Result> {
    try {
      if (mode === "schema") await session.query("SELECT pg_advisory_xact_lock(hashtext($1))", this.#name);
      const result = await work(session);
      if (session.outage instanceof Repeatable) throw session.outage;
      await session.query("COMMIT");
      if (session.warning) console.warn(session.warning);
      return result;
    } catch (error) {
      await session.rollBack();
      throw session.outage instanceof Repeatable ? session.outage : error;
    } finally {
      session.release();
      if (session.isReadOnly) this.#drain();
    }
  }

  /** Tables from 0.3.0 lack it. They get it only when they need it, because that waits for reports. */
  #setReplicaIdentity(mode: Mode): Promise<void> {
    return this.transaction(mode, async (session) => {
      await session.attempts.begin(session, [this.#name]);
      await session.dependents.setReplicaIdentity();
    });
  }

  /** A connection can have died in the pool without notice, so a second one gets a chance. */
  async #begin(mode: Mode, attempts: LockAttempts): Promise<PostgresSession> {
    const statementMs = mode === "read" ? READ_FACTOR * this.#timeoutMs : this.#timeoutMs;
    const setup = { pool: this.#pool, schema: this.#name, timeoutMs: this.#timeoutMs, userMs: statementMs, attempts };
    for (let attempt = 1; ; attempt++) {
      const session = new PostgresSession({ ...setup, connection: await this.#connect() });
      try {
        await session.begin(this.#beginning(mode, statementMs));
        return session;
      } catch (error) {
        await session.rollBack();
        session.release();
        if (session.isBroken) this.#drain();
        if (attempt === 2 || !isPassing(error)) throw error;
      }
    }
  }

  /** Closes the idle connections. After a failover, they lead to the same server, and each would fail a read. */
  #drain(): void {
    for (let idle = this.#pool.idleCount ?? 0; idle > 0; idle--) {
      const connecting = this.#pool.connect() as Promise<Connection>;
      connecting.then((connection) => connection.release(true)).catch(() => undefined);
    }
  }

  /** The server needs limits, too, or the transaction of a frozen or vanished client would keep its locks. */
  #beginning(mode: Mode, statementMs: number): string {
    const lockMs = Math.ceil(this.#timeoutMs / 2);
    // With `public` in the path, a dropped view would read the application's table of the same name.
    return `BEGIN ISOLATION LEVEL ${mode === "read" ? "REPEATABLE READ READ ONLY" : "READ COMMITTED"};
      SET LOCAL search_path = ${quoted(this.#name)}, pg_temp;
      SET LOCAL idle_in_transaction_session_timeout = ${statementMs};
      SELECT set_config(name, ms, true)
        FROM (VALUES ('lock_timeout', '${lockMs}'), ('statement_timeout', '${statementMs}')) AS defaults (name, ms)
        WHERE current_setting(name) = '0';
      ${mode === "brief" ? `SET LOCAL lock_timeout = ${FIRST_WAIT_MS}` : this.#moreSettings}`;
  }

  async #connect(): Promise<Connection> {
    const connecting = this.#pool.connect() as Promise<Connection>;
    try {
      return await within(connecting, this.#timeoutMs, "The wait for a connection to PostgreSQL");
    } catch (error) {
      // The pool cannot forget a request, and would lose the connection that it grants later.
      connecting.then((late) => late.release()).catch(() => undefined);
      throw judged(error, isFromServer(error) && LOGIN_STATES.test(stateOf(error)) ? "lasting" : "passing");
    }
  }

  /** Adds what PostgreSQL does not say when the schema cannot be replaced. */
  #explained(cause: unknown): unknown {
    const code = stateOf(cause);
    const errorWith = (message: string) => Object.assign(new Error(message, { cause }), { code });
    if (code === LOCK_NOT_AVAILABLE) {
      const fact = `The tables in the schema ${this.#name} of a view cannot be dropped yet: ${messageOf(cause)}.`;
      return errorWith(`${fact} Another session has locked them, as a backup does until it ends, or a long report.`);
    }
    if (!DENIED_STATES.includes(code)) return cause;
    const fact = `The role of the pool cannot create or use the schema ${this.#name} of a view: ${messageOf(cause)}.`;
    const remedy = "Grant it CREATE on the database, and use the same role in all processes.";
    return judged(errorWith(`${fact} ${remedy}`), "lasting");
  }
}

/** The message is in the language of the server, so only the name of the table can be recognised. */
function lacksReplicaIdentity(error: unknown): boolean {
  return stateOf(error) === NOT_IN_PREREQUISITE_STATE && /\bleat_(view|caught_up)\b/.test(messageOf(error));
}
