// Waits for the exclusive locks that a change of published tables needs, without holding reports up for long.
//
// In PostgreSQL, new readers queue behind a request for an exclusive lock. So one open transaction of an analyst would
// block all reports for the whole lock timeout. Instead, the transaction gives up early, and begins again after a
// pause in which the readers get through. Its waits grow, so that it also outlasts longer reports.

import { setTimeout as sleep } from "node:timers/promises";
import { LeatError } from "../errors.js";
import { textsOf } from "./postgres-catalog.js";
import type { Queries } from "./postgres-catalog.js";
import { LOCK_HOLDERS } from "./postgres-publications-sql.js";

export const FIRST_WAIT_MS = 100;
const WAIT_MS_MAX = 5_000;
const PAUSE_MS_MAX = 1_000;

/** The attempts of one transaction. Together they last as long as its `lock_timeout`. */
export class LockAttempts {
  #waitMs = FIRST_WAIT_MS;
  #endMs: number | undefined;
  #schemas: readonly string[] = [];

  get hasBegun(): boolean {
    return this.#endMs !== undefined;
  }

  /** Shortens the further waits of a transaction. `schemas` are those in which it needs locks, published ones first. */
  async begin(session: Queries, schemas: readonly string[]): Promise<void> {
    const [limitMs] = await textsOf(session, "SELECT setting FROM pg_settings WHERE name = 'lock_timeout'");
    this.#endMs ??= performance.now() + Number(limitMs);
    this.#waitMs = Math.max(1, Math.min(this.#waitMs, Math.ceil(this.#endMs - performance.now())));
    this.#schemas = schemas;
    await session.query(`SET LOCAL lock_timeout = ${this.#waitMs}`);
  }

  /** The SQL views share one wait. `LOCK TABLE` would also lock their tables, so this resets an unset option. */
  async lockViews(session: Queries, views: readonly string[]): Promise<void> {
    const leftMs = `${this.#waitMs} - 1000 * extract(epoch FROM clock_timestamp() - statement_timestamp())`;
    const limit = `SELECT set_config('lock_timeout', greatest(1, ${leftMs})::integer::text, true)`;
    const steps = views.map((view) => `${limit}; ALTER VIEW ${view} RESET (check_option);`);
    await session.query(`${steps.join("")} SET LOCAL lock_timeout = ${this.#waitMs}`);
  }

  /** Lets the readers through after a failed attempt. It returns false if no time is left for another. */
  async pause(): Promise<boolean> {
    const pauseMs = Math.min(this.#waitMs, PAUSE_MS_MAX);
    if (performance.now() + pauseMs >= (this.#endMs ?? 0)) return false;
    await sleep(pauseMs);
    this.#waitMs = Math.min(2 * this.#waitMs, WAIT_MS_MAX);
    return true;
  }

  /** Names the sessions that are in the way. It looks twice, to leave out the readers that had only queued. */
  async failure(session: Queries, cause: unknown): Promise<LeatError> {
    for (const schema of this.#schemas) {
      const earlier = await textsOf(session, LOCK_HOLDERS, schema);
      await session.query("SELECT pg_sleep(0.1)");
      const holders = (await textsOf(session, LOCK_HOLDERS, schema)).filter((holder) => earlier.includes(holder));
      if (holders.length === 0) continue;
      const ids = holders.map((holder) => holder.split(" ")[0]).join(", ");
      const fact = `The schema ${JSON.stringify(schema)} cannot be changed yet, because these processes of PostgreSQL`;
      const remedy = "End their transactions, such as that of a report or a backup, and try again.";
      return new LeatError("timed_out", `${fact} keep it locked: ${ids}. ${remedy}`, { cause });
    }
    return lockedOut(cause);
  }
}

export function lockedOut(cause: unknown): LeatError {
  return new LeatError("timed_out", "Other sessions of PostgreSQL have kept the tables locked. Try again.", { cause });
}
