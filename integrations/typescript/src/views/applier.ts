// Gives the events of one transaction to `apply` or `applyBatch`, and to `erase`.

import { setImmediate } from "node:timers/promises";
import { complete, isThenable, thenablesIn } from "../common/returned.js";
import type { ErasedEvent } from "../common/types.js";
import { hasCode, LeatError, messageOf } from "../errors.js";
import type { Found } from "../events/found.js";
import type { BatchSize } from "./batch-size.js";
import { titleOf } from "./definition.js";
import type { Definition } from "./definition.js";
import type { Session } from "./driver.js";
import { isPassing, Repeatable, withCauses, within } from "./failures.js";
import { erasing, Lease } from "./guards.js";
import { BrokenRule } from "./view.js";

/** A transaction takes no further event after this time, so that short calls make progress, too. */
const TRANSACTION_MS = 1_000;
const CALLED = "A call of apply or erase";

/** The tables have an erased event, and cannot get rid of it. If `erase` has thrown, the error is the cause. */
export class NotErasable extends Error {}

/** The tables cannot take one of the events of a transaction. */
export class Rejection extends Error {
  /** The error for the user. If the event is not known, it names the first one. */
  readonly failure: unknown;
  /** The index of the event, if that is known. */
  readonly index: number | undefined;
  readonly maySetAside: boolean;

  constructor(failure: unknown, index: number | undefined, maySetAside: boolean) {
    super(messageOf(failure));
    this.failure = failure;
    this.index = index;
    this.maySetAside = maySetAside;
  }
}

/** Returns the event for the user's function, or nothing if the client skips it. It throws if it cannot be read. */
export type Decode = (stored: Found) => Found | undefined;

/** `build` is the id of the tables. */
type Setup = { build: string; decode: Decode; batchSize: BatchSize };

export class Applier<Db> {
  readonly #definition: Definition<Db>;
  readonly #session: Session<Db>;
  readonly #decode: Decode;
  readonly #batchSize: BatchSize;
  readonly #lease = new Lease("apply");
  readonly #db: Db;

  constructor(definition: Definition<Db>, session: Session<Db>, { build, decode, batchSize }: Setup) {
    this.#definition = definition;
    this.#session = session;
    this.#decode = decode;
    this.#batchSize = batchSize;
    this.#db = session.lend(this.#lease, build);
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
        outcome = await this.#call([this.#decode(event) ?? event]);
        if (typeof outcome === "string" && outcome !== "rebuild") {
          throw new TypeError(`erase may return "rebuild", but has returned ${JSON.stringify(outcome)}.`);
        }
      } catch (cause) {
        this.#throwIfPassing(cause);
        throw new NotErasable("", { cause: this.#stopped(event, cause) });
      }
      // `erase` can have answered a passing error with this request.
      if (this.#session.outage) throw this.#session.outage;
      if (outcome === "rebuild") throw new NotErasable();
    }
  }

  async #apply(events: readonly Found[]): Promise<number> {
    const endMs = performance.now() + TRANSACTION_MS;
    let count = 0;
    while (count < events.length) {
      const stored = events[count]!;
      const end = this.#endOfBatch(events, count);
      const batch = this.#decoded(events, count, end);
      const startMs = performance.now();
      try {
        const outcome = batch.length > 0 && this.#call(batch);
        // To await each event would take as long as a simple statement.
        if (isThenable(outcome)) await outcome;
        if (this.#session.outage) throw this.#session.outage;
      } catch (cause) {
        if (end - count > 1) this.#halveIfOverloaded(end - count, startMs, cause);
        this.#throwIfPassing(cause);
        // The events before the batch are committed first. Then a bisection finds the bad one.
        const index = count === 0 && end > 1 ? undefined : count;
        throw new Rejection(this.#stopped(stored, cause), index, maySetAside(this.#definition, stored, cause));
      }
      count = end;
      if (performance.now() > endMs) break;
    }
    return count;
  }

  /** An erased event goes to `erase` alone, so that both functions see the order of the stream. */
  #endOfBatch(events: readonly Found[], start: number): number {
    let end = start + 1;
    if (!this.#definition.applyBatch || events[start]!.erased) return end;
    const limit = Math.min(events.length, start + this.#batchSize.eventsMax);
    while (end < limit && !events[end]!.erased) end++;
    return end;
  }

  #decoded(events: readonly Found[], start: number, end: number): Found[] {
    const batch: Found[] = [];
    for (let index = start; index < end; index++) {
      try {
        const event = this.#decode(events[index]!);
        if (event) batch.push(event);
      } catch (error) {
        // The error of an upcaster is the cause.
        this.#throwIfPassing((error as Error).cause);
        throw new Rejection(error, index, hasCode(error, "bad_event") && this.#definition.badEvents === "set-aside");
      }
    }
    return batch;
  }

  /** Returns the result of the user's function, as a promise if that function or its statements are not done. */
  #call(batch: Found[]): unknown {
    const { apply, applyBatch, erase } = this.#definition;
    const event = batch[0]!;
    let result: unknown;
    let isPending = false;
    this.#lease.isOpen = true;
    try {
      if (!event.erased) result = applyBatch ? applyBatch(this.#db, batch) : apply(this.#db, event);
      else result = erase ? erasing.run(true, erase, this.#db, event as ErasedEvent) : "rebuild";
      isPending = thenablesIn(result, CALLED, BrokenRule).length > 0;
    } finally {
      this.#lease.isOpen = isPending;
    }
    if (isPending) return this.#finish(result);
    return this.#session.settle()?.then(() => result) ?? result;
  }

  async #finish(pending: unknown): Promise<unknown> {
    let result: unknown;
    try {
      result = await within(complete(pending, CALLED, BrokenRule), this.#definition.timeoutMs, CALLED);
    } finally {
      this.#lease.isOpen = false;
    }
    await this.#session.settle();
    return result;
  }

  /** After a timeout of the client, the read has waited long enough, so only the next one takes smaller batches. */
  #halveIfOverloaded(events: number, startMs: number, error: unknown): void {
    const cause = this.#session.outage ?? error;
    const overload = this.#session.overloadOf?.(cause);
    if (overload) this.#batchSize.halve(events, cause);
    // The client also sets its timeout on the server, which can report it first.
    const hasTime = performance.now() - startMs < this.#definition.timeoutMs;
    if (overload === "refused" && hasTime) throw new Repeatable(messageOf(cause));
  }

  #throwIfPassing(error: unknown): void {
    if (this.#session.outage) throw this.#session.outage;
    if (isPassing(error)) throw error;
  }

  #stopped(event: Found, cause: unknown): LeatError {
    const applying = this.#definition.applyBatch ? "applyBatch" : "apply";
    return stopped(this.#definition, event, `its function ${event.erased ? "erase" : applying} has thrown`, cause);
  }
}

export function stopped(view: { name: string }, { position }: Found, reason: string, cause: unknown): LeatError {
  const fact = `${titleOf(view)} stops before the event at position ${position} until you correct its code`;
  return new LeatError("view_stopped", `${fact}, because ${reason}: ${messageOf(cause)}`, { position, cause });
}

/** A broken rule is not the fault of its event, and would set all others aside, too. */
export function maySetAside(view: Pick<Definition<unknown>, "badEvents">, event: Found, cause: unknown): boolean {
  const errors = withCauses(cause);
  if (event.erased || errors.some((error) => error instanceof BrokenRule)) return false;
  return view.badEvents === "set-aside" || errors.some(({ name }) => name === "BadEventError");
}
