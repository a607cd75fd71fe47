// Gives the events of one transaction to `apply` and `erase`.

import { setImmediate } from "node:timers/promises";
import { LeatError, messageOf } from "../errors.js";
import type { Found } from "../reader.js";
import type { ErasedEvent } from "../types.js";
import { titleOf } from "./definition.js";
import type { Definition } from "./definition.js";
import type { Place, Session } from "./driver.js";
import { Lease } from "./guards.js";

/** A transaction takes no further event after this time, so that short calls make progress, too. */
const TRANSACTION_MS = 1_000;

/** The tables have an erased event, and cannot get rid of it. If `erase` has thrown, the error is the cause. */
export class NotErasable extends Error {}

export class Applier<Db> {
  readonly #definition: Definition<Db>;
  readonly #place: Place<Db>;
  readonly #session: Session<Db>;
  readonly #lease = new Lease("apply");
  readonly #db: Db;

  constructor(definition: Definition<Db>, place: Place<Db>, session: Session<Db>) {
    this.#definition = definition;
    this.#place = place;
    this.#session = session;
    this.#db = session.lend(this.#lease);
  }

  /** Handles all erasures and at least one event, and returns the number of events. */
  async run(erasures: readonly Found[], events: readonly Found[]): Promise<number> {
    await this.#lease.enter(() => this.#erase(erasures));
    return this.#lease.enter(() => this.#apply(events));
  }

  /** Fails if work that the user has not awaited has tried to use the tables. */
  async checkIdle(): Promise<void> {
    await setImmediate();
    if (this.#lease.misuse) throw this.#lease.misuse;
  }

  async #erase(erasures: readonly Found[]): Promise<void> {
    for (const event of erasures) {
      let outcome: unknown;
      try {
        outcome = await this.#call(event);
        if (typeof outcome === "string" && outcome !== "rebuild") {
          throw new TypeError(`erase may return "rebuild", but has returned ${JSON.stringify(outcome)}.`);
        }
      } catch (cause) {
        throw this.#place.isOutage(cause) ? cause : new NotErasable("", { cause: this.#stopped(event, cause) });
      }
      if (outcome === "rebuild") throw new NotErasable();
    }
  }

  async #apply(events: readonly Found[]): Promise<number> {
    const endMs = performance.now() + TRANSACTION_MS;
    let count = 0;
    for (const event of events) {
      try {
        const outcome = event.lost ? undefined : this.#call(event);
        // To await each event would take as long as a simple statement.
        if (outcome instanceof Promise) await outcome;
      } catch (cause) {
        throw this.#place.isOutage(cause) ? cause : this.#stopped(event, cause);
      }
      count++;
      if (performance.now() > endMs) break;
    }
    return count;
  }

  /** Returns the result of the user's function, as a promise if that function or its statements are not done. */
  #call(event: Found): unknown {
    const { apply, erase } = this.#definition;
    let result: unknown;
    this.#lease.isOpen = true;
    try {
      if (!event.erased) result = apply(this.#db, event);
      else result = erase ? erase(this.#db, event as ErasedEvent) : "rebuild";
    } finally {
      this.#lease.isOpen = isThenable(result);
    }
    if (this.#lease.isOpen) return this.#finish(result);
    return this.#session.settle()?.then(() => result) ?? result;
  }

  async #finish(pending: unknown): Promise<unknown> {
    let result: unknown;
    try {
      result = await pending;
    } finally {
      this.#lease.isOpen = false;
    }
    await this.#session.settle();
    return result;
  }

  #stopped(event: Found, cause: unknown): LeatError {
    return stopped(this.#definition, event, `its function ${event.erased ? "erase" : "apply"} has thrown`, cause);
  }
}

export function stopped(view: { name: string }, { position }: Found, reason: string, cause: unknown): LeatError {
  const fact = `${titleOf(view)} stops before the event at position ${position} until you correct its code`;
  return new LeatError("view_stopped", `${fact}, because ${reason}: ${messageOf(cause)}`, { position, cause });
}

function isThenable(value: unknown): boolean {
  return typeof (value as PromiseLike<unknown> | undefined)?.then === "function";
}
