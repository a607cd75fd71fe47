// Runs the calls of one client on one view.

import { setTimeout as sleep } from "node:timers/promises";
import { isTemporary } from "../connection.js";
import { hasCode, LeatError, messageOf } from "../errors.js";
import type { Client } from "../folds.js";
import { untilAborted } from "../signals.js";
import type { OpenView, SelectOptions } from "../view.js";
import { CatchUp, eraseNeeded, RESTARTS_MAX } from "./catch-up.js";
import type { CatchUpOptions, Parts, Reached } from "./catch-up.js";
import { contentsOf, firstDifference } from "./comparison.js";
import type { Contents } from "./comparison.js";
import type { Copies } from "./copies.js";
import { titleOf } from "./definition.js";
import type { Definition, Identity } from "./definition.js";
import type { Place, Session } from "./driver.js";
import { Lease } from "./guards.js";
import { isRecent, thisMoment } from "./moments.js";
import { Source } from "./source.js";
import type { Requested } from "./source.js";
import { Tables } from "./tables.js";
import type { Checkpoint } from "./tables.js";
import { Upkeep } from "./upkeep.js";

const OUTAGE_PAUSE_MS = 1_000;

type Setup<Db> = { client: Client; definition: Definition<Db>; identity: Identity; place: Place<Db>; copies?: Copies };

export class Engine<Db> implements OpenView<Db> {
  readonly #client: Client;
  readonly #identity: Identity;
  readonly #parts: Parts<Db>;
  readonly #upkeep: Upkeep<Db>;
  /** Ends with the last catch-up that has asked for its turn. It never fails. */
  #queue: Promise<unknown> = Promise.resolve();
  #reached: Reached | undefined;

  constructor({ client, definition, identity, place, copies }: Setup<Db>) {
    this.#client = client;
    this.#identity = identity;
    const tables = new Tables(place, definition, identity);
    this.#parts = { definition, source: new Source(client, definition), tables, copies };
    this.#upkeep = new Upkeep({ warnings: client.warnings, definition, identity, tables });
  }

  select<Result>(read: (db: Db) => Result | PromiseLike<Result>, options: SelectOptions): Promise<Result> {
    return this.#read(options, async (session) => {
      const lease = new Lease("select");
      lease.isOpen = true;
      try {
        return await lease.enter(() => read(session.lend(lease)));
      } finally {
        lease.isOpen = false;
      }
    });
  }

  async follow(waitSecs: number, signal: AbortSignal | undefined): Promise<void> {
    const { definition, source } = this.#parts;
    let ahead: Requested | undefined;
    for (;;) {
      try {
        const { checkpoint } = await this.#inTurn(signal, () => this.#catchUp({ signal, ahead }));
        // The wait is outside the turn, so that no read waits for it.
        ahead = source.request(checkpoint, { signal, waitSecs });
        await ahead.page.catch(() => undefined);
      } catch (error) {
        if (signal?.aborted || !this.#isOutage(error)) throw error;
        const message = `${titleOf(definition)} cannot follow its stream, and keeps trying: ${messageOf(error)}`;
        this.#client.warnings.once(`outage of ${definition.name}`, message);
        ahead = undefined;
        await sleep(OUTAGE_PAUSE_MS, undefined, { signal });
      }
    }
  }

  async rebuild(signal: AbortSignal | undefined): Promise<void> {
    await this.#inTurn(signal, async () => {
      this.#parts.copies?.distrust();
      await this.#parts.tables.reset();
      await this.#catchUp({ signal });
    });
  }

  async check(signal: AbortSignal | undefined): Promise<void> {
    const title = titleOf(this.#parts.definition);
    for (let restarts = 0; restarts <= RESTARTS_MAX; restarts++) {
      const present = await this.#read({ signal }, contentsOf);
      const built = await this.#buildAside(present.checkpoint, signal);
      if (built?.checkpoint.mark !== present.checkpoint.mark) continue;
      const difference = firstDifference(present, built);
      if (difference === undefined) return;
      const remedy = "Correct erase, keep the time and chance out of apply, or change version if its code has changed.";
      throw new LeatError("view_differs", `${title} differs from a new build: ${difference}. ${remedy}`);
    }
    throw this.#client.reader.otherEdition();
  }

  async #read<Result>(
    { maxAgeMs = 0, signal }: SelectOptions,
    work: (session: Session<Db>, checkpoint: Checkpoint) => Promise<Result>,
  ): Promise<Result> {
    const called = thisMoment();
    let outdated: Checkpoint | undefined;
    // Calls share a catch-up only if its last request has begun after them.
    const recent = () => {
      const reached = this.#reached;
      if (!reached?.at || reached.checkpoint === outdated) return undefined;
      return isRecent(reached.at, called, maxAgeMs) ? reached : undefined;
    };
    const catchUp = async () => recent() ?? this.#catchUp({ signal, waitedMs: performance.now() - called.monotonicMs });
    for (let restarts = 0; restarts <= RESTARTS_MAX; restarts++) {
      signal?.throwIfAborted();
      const { checkpoint } = recent() ?? (await this.#inTurn(signal, catchUp));
      const found = await untilAborted(this.#parts.tables.read(checkpoint, work), signal);
      if (found) return found.result;
      outdated = checkpoint;
    }
    throw eraseNeeded(this.#parts.definition);
  }

  /** Runs the work after that of earlier calls. Each call has its own signal, and its own errors. */
  #inTurn<Result>(signal: AbortSignal | undefined, work: () => Promise<Result>): Promise<Result> {
    const result = this.#queue.then(() => {
      signal?.throwIfAborted();
      return work();
    });
    this.#queue = result.catch(() => undefined);
    return untilAborted(result, signal);
  }

  async #catchUp(options: CatchUpOptions): Promise<Reached> {
    try {
      const reached = await this.#advance(options);
      this.#reached = reached;
      await this.#upkeep.sweepIfDue(reached.checkpoint);
      return reached;
    } finally {
      await this.#upkeep.scrub();
    }
  }

  /** If an event stops the view, the erasures and the events before that one still count. */
  async #advance(options: CatchUpOptions): Promise<Reached> {
    try {
      return await new CatchUp(this.#parts, options).run();
    } catch (error) {
      const isStopped = hasCode(error, "view_stopped") || hasCode(error, "event_lost");
      // The events are read again, because `apply` may have changed them.
      if (isStopped) await this.#advance({ ...options, ahead: undefined, before: (error as LeatError).position });
      throw error;
    }
  }

  #isOutage(error: unknown): boolean {
    if (!(error instanceof LeatError)) return this.#parts.tables.place.isOutage(error);
    return error.status === undefined ? ["no_answer", "marks_unsupported"].includes(error.code) : isTemporary(error);
  }

  /** Builds the view in another place, up to a checkpoint. */
  async #buildAside({ position }: Checkpoint, signal: AbortSignal | undefined): Promise<Contents | undefined> {
    const { definition, source } = this.#parts;
    const place = this.#parts.tables.place.throwaway();
    const tables = new Tables(place, definition, this.#identity);
    try {
      const before = (position ?? -1) + 1;
      const { checkpoint } = await new CatchUp({ definition, source, tables }, { signal, before }).run();
      const found = await tables.read(checkpoint, contentsOf);
      return found?.result;
    } finally {
      await place.transaction("schema", (session) => session.drop());
      place.close?.();
    }
  }
}
