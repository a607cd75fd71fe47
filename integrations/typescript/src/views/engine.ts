// Coordinates the calls of one client on one view: reads, followers, rebuilds and checks.
//
// A read must see every append that was acknowledged before it began, so it first catches the tables up. Catch-ups of
// one client run one at a time; a call's place in that queue is its *turn*. Concurrent reads share a catch-up, but only
// if its last request began after them, or within their `maxAgeMs`. Long polls wait outside the turn, so that they
// block no read.
//
// The queue does not exclude other processes, which can reset the tables between a catch-up and the read. So the read
// checks the checkpoint in its own snapshot, and catches up again if that belongs to another build. See
// docs/design/views.md.

import { setTimeout as sleep } from "node:timers/promises";
import { untilAborted } from "../common/signals.js";
import { hasCode, LeatError, messageOf } from "../errors.js";
import type { Client } from "../events/client.js";
import { BatchSize, warnOfSplit } from "./batch-size.js";
import { CatchUp, eraseNeeded, RESTARTS_MAX } from "./catch-up.js";
import type { CatchUpOptions, Reached } from "./catch-up.js";
import { contentsOf, firstDifference } from "./comparison.js";
import type { Contents } from "./comparison.js";
import { titleOf } from "./definition.js";
import type { Publication, Session } from "./driver.js";
import { isPassing, within } from "./failures.js";
import { Lease } from "./guards.js";
import { Home } from "./home.js";
import type { Setup } from "./home.js";
import { isRecent, thisMoment } from "./moments.js";
import type { Moment } from "./moments.js";
import { dropOtherVersions, locationOf } from "./other-versions.js";
import type { Requested } from "./source.js";
import { Tables } from "./tables.js";
import type { Checkpoint } from "./tables.js";
import type { OpenView, SelectOptions, ViewStatus } from "./view.js";

/** The bounds of a follower's exponential backoff during an outage. */
const FIRST_PAUSE_MS = 1_000;
const PAUSE_MS_MAX = 16_000;
/** How long an erasure waits for its turn to load a copy. A long build of another call must not delay the erasure. */
const TURN_WAIT_MS = 1_000;

export class Engine<Db> implements OpenView<Db> {
  readonly #client: Client;
  readonly #home: Home<Db>;
  /** Resolves when the last queued turn has ended. It never rejects. */
  #queue: Promise<unknown> = Promise.resolve();
  #reached: Reached | undefined;
  /** The error of the last catch-up, if that was a temporary failure of the database. */
  #outage: { error: unknown; at: Moment } | undefined;
  /** The permanent failure of a catch-up, unless a later one has succeeded. */
  #failure: ViewStatus["failure"] = null;
  readonly #calls = new Set<Promise<unknown>>();
  readonly #followers = new Set<AbortController>();

  constructor(setup: Setup<Db>) {
    this.#client = setup.client;
    this.#home = new Home(setup);
  }

  select<Result>(read: (db: Db) => Result | PromiseLike<Result>, options: SelectOptions): Promise<Result> {
    const reading = this.#read(options, async (session, { id }) => {
      const lease = new Lease("select");
      lease.isOpen = true;
      try {
        return await lease.enter(() => read(session.lend(lease, id)));
      } finally {
        lease.isOpen = false;
      }
    });
    return this.#track(reading);
  }

  async follow(waitSecs: number, signal: AbortSignal | undefined): Promise<void> {
    const follower = new AbortController();
    const stop = () => follower.abort();
    signal?.throwIfAborted();
    signal?.addEventListener("abort", stop);
    this.#followers.add(follower);
    try {
      await this.#follow(waitSecs, follower.signal);
    } catch (error) {
      if (!follower.signal.aborted) throw error;
    } finally {
      this.#followers.delete(follower);
      signal?.removeEventListener("abort", stop);
    }
  }

  rebuild(signal: AbortSignal | undefined): Promise<void> {
    return this.#inTurn(signal, async () => {
      await this.#home.find({ signal });
      await this.#home.parts.copies?.distrust();
      await this.#home.parts.tables.reset();
      const isSettled = await this.#saveAfter(() => this.#catchUp({ signal }), signal);
      const fact = `${titleOf(this.#home.parts.definition)} is rebuilt, but new processes may get its former copy`;
      const outage = this.#home.parts.copies?.outageOfRebuild;
      if (outage) {
        throw new LeatError(outage.code, `${fact}. Call rebuild again. ${outage.message}`, {
          cause: outage,
          status: outage.status,
        });
      }
      if (isSettled) return;
      const cause = "an erasure in the stream came before each attempt to replace that";
      throw new LeatError("other_edition", `${fact}, because ${cause}. Call rebuild again.`);
    });
  }

  async publish(publication: Publication, signal: AbortSignal | undefined): Promise<void> {
    const { definition, tables } = this.#home.parts;
    if (!tables.place.publishing) {
      throw new TypeError(`${titleOf(definition)} is in SQLite, but publishView needs one from leat-events/postgres.`);
    }
    tables.place.publishing.check(publication);
    await this.#track(untilAborted(this.#publish(publication, signal), signal));
  }

  async beforeErasure(signal: AbortSignal | undefined): Promise<void> {
    const { copies, tables } = this.#home.parts;
    if (!copies) return;
    await untilAborted(within(this.#queue, TURN_WAIT_MS, "The build"), signal);
    await this.#inTurn(signal, async () => {
      const found = await copies.find(signal);
      if (found.length > 0) await copies.loadIfLater(found, await tables.load(), signal);
    });
  }

  hasTables(signal: AbortSignal | undefined): Promise<boolean> {
    return this.#track(untilAborted(this.#home.hasTables({ signal }), signal));
  }

  async locate(signal: AbortSignal | undefined): Promise<string> {
    await this.#track(untilAborted(this.#home.locate({ signal }), signal));
    return locationOf(this.#home.parts.tables.place);
  }

  dropOtherVersions(kept: readonly string[], signal: AbortSignal | undefined): Promise<void> {
    const { parts, identity, upkeep } = this.#home;
    const dropping = dropOtherVersions(parts, identity, kept).finally(() => upkeep.expectTakeover());
    return untilAborted(this.#track(dropping), signal);
  }

  hasAllErasures(signal: AbortSignal | undefined): Promise<boolean> {
    return this.#track(untilAborted(this.#hasAllErasures(signal), signal));
  }

  async afterErasure(signal: AbortSignal | undefined): Promise<void> {
    const catchUp = () => this.#inTurn(signal, () => this.#catchUp({ signal }));
    if (await this.#track(this.#saveAfter(catchUp, signal))) return;
    throw new LeatError("other_edition", "Another erasure came before each attempt to save its copy.");
  }

  async checkDependents(materializedViews: readonly string[], signal: AbortSignal | undefined): Promise<void> {
    const { parts, identity } = this.#home;
    const checking = parts.tables.place.checkDependents?.(identity, materializedViews);
    if (!checking) return;
    // Each erasure needs the remedy again, so each warns.
    for (const fact of await untilAborted(this.#track(checking), signal)) {
      console.warn(`The events are erased, but ${fact}.`);
    }
  }

  check(signal: AbortSignal | undefined): Promise<void> {
    return this.#track(this.#check(signal));
  }

  status({ signal }: { signal?: AbortSignal }): Promise<ViewStatus> {
    return this.#track(untilAborted(this.#status(signal), signal));
  }

  async close(): Promise<void> {
    for (const follower of this.#followers) follower.abort();
    await Promise.allSettled(this.#calls);
    await this.#queue;
    await this.#home.parts.copies?.idle();
    this.#home.parts.tables.place.close?.();
  }

  /** Catches up, and saves the copy if that is due. It returns false if erasures have overtaken each attempt. */
  async #saveAfter(catchUp: () => Promise<unknown>, signal: AbortSignal | undefined): Promise<boolean> {
    const { copies } = this.#home.parts;
    for (let restarts = 0; restarts <= RESTARTS_MAX; restarts++) {
      await catchUp();
      await untilAborted(copies?.idle(), signal);
      await copies?.saveIfDue(signal);
      // Another call can have begun that save first.
      await untilAborted(copies?.idle(), signal);
      if (!copies?.wasOvertaken) return true;
    }
    return false;
  }

  async #publish(publication: Publication, signal: AbortSignal | undefined): Promise<void> {
    await this.#home.locate({ signal });
    await this.#home.parts.tables.checkRole(publication);
    for (let restarts = 0; restarts <= RESTARTS_MAX; restarts++) {
      const { checkpoint } = await this.#inTurn(signal, () => this.#catchUp({ signal }));
      if (await this.#home.parts.tables.publish(checkpoint, publication, signal)) return;
    }
    throw eraseNeeded(this.#home.parts.definition);
  }

  async #follow(waitSecs: number, signal: AbortSignal): Promise<void> {
    const { copies, definition, source } = this.#home.parts;
    let ahead: Requested | undefined;
    let pauseMs = FIRST_PAUSE_MS;
    for (;;) {
      try {
        const { checkpoint } = await this.#inTurn(signal, () => this.#catchUp({ signal, ahead }));
        pauseMs = FIRST_PAUSE_MS;
        await copies?.saveIfDue(signal);
        // The wait is outside the turn, so that no read waits for it.
        ahead = source.request(checkpoint, { signal, waitSecs });
        await ahead.page.catch(() => undefined);
      } catch (error) {
        if (signal.aborted || !isPassing(error)) throw error;
        const message = `${titleOf(definition)} cannot follow its stream, and keeps trying: ${messageOf(error)}`;
        this.#client.warnings.once(`outage of ${definition.name}`, message);
        ahead = undefined;
        await sleep(pauseMs, undefined, { signal });
        pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX);
      }
    }
  }

  async #hasAllErasures(signal: AbortSignal | undefined): Promise<boolean> {
    if (!(await this.#home.hasTables({ signal }))) return true;
    const { source, tables } = this.#home.parts;
    const checkpoint = (await tables.status())?.checkpoint;
    return !checkpoint || checkpoint.position === null || checkpoint.mark === (await source.mark({ signal }));
  }

  async #status(signal: AbortSignal | undefined): Promise<ViewStatus> {
    const end = await this.#home.parts.source.head({ signal });
    this.#home.settle();
    const { copies, tables } = this.#home.parts;
    const summary = await tables.summary();
    // The next catch-up drops the tables of another history.
    const own = summary?.checkpoint.history === end.history ? summary : undefined;
    const position = own?.checkpoint.position ?? null;
    // Another call can have advanced the tables after the request.
    const head = position === null ? end.position : Math.max(position, end.position ?? 0);
    const isBuilding = position !== head && !own?.isBuilt;
    // Another process can have got past the event.
    const isCured = (position ?? -1) >= (this.#failure?.position ?? Infinity);
    return {
      position,
      head,
      isBuilding,
      failure: isCured ? null : this.#failure,
      setAside: own?.setAside ?? { count: 0, events: [] },
      place: tables.place.location,
      ...(copies && { copy: copies.status }),
    };
  }

  async #check(signal: AbortSignal | undefined): Promise<void> {
    await this.#compareWithBuild(Infinity, signal);
    if (this.#home.parts.definition.applyBatch) await this.#compareWithBuild(1, signal);
  }

  async #compareWithBuild(batchEvents: number, signal: AbortSignal | undefined): Promise<void> {
    const { definition } = this.#home.parts;
    for (let restarts = 0; restarts <= RESTARTS_MAX; restarts++) {
      const present = await this.#read({ signal }, contentsOf);
      const built = await this.#buildAside(present.checkpoint, new BatchSize(batchEvents), signal);
      if (built?.checkpoint.mark !== present.checkpoint.mark) continue;
      const difference = firstDifference(present, built);
      if (difference === undefined) return;
      const build = batchEvents === 1 ? "a new build from single events" : "a new build";
      const remedy = "Correct erase, keep the time and chance out of apply, or change version if its code has changed.";
      const rule = definition.applyBatch ? " The tables must not depend on how events are divided into batches." : "";
      throw new LeatError(
        "view_differs",
        `${titleOf(definition)} differs from ${build}: ${difference}. ${remedy}${rule}`,
      );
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
    const catchUp = async () => {
      const reached = await this.#inTurn(signal, async () => recent() ?? this.#catchUpForRead(called, signal));
      // The read waits for the save, because Lambda freezes background work after the response.
      await this.#home.parts.copies?.saveIfDue(signal);
      return reached;
    };
    for (let restarts = 0; restarts <= RESTARTS_MAX; restarts++) {
      signal?.throwIfAborted();
      const { checkpoint } = recent() ?? (await catchUp());
      const found = await untilAborted(this.#home.parts.tables.read(checkpoint, work), signal);
      if (found) return found.result;
      outdated = checkpoint;
    }
    throw eraseNeeded(this.#home.parts.definition);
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

  /** Registers a running call, so that `close` waits for it. */
  #track<Result>(call: Promise<Result>): Promise<Result> {
    this.#calls.add(call);
    return call.finally(() => this.#calls.delete(call));
  }

  async #catchUpForRead(called: Moment, signal: AbortSignal | undefined): Promise<Reached> {
    // Otherwise each read in the queue would wait for the same outage, one after the other.
    const delayMs = (this.#outage?.at.monotonicMs ?? -Infinity) - called.monotonicMs;
    if (delayMs >= this.#home.parts.definition.timeoutMs / 2) throw this.#outage?.error;
    return this.#catchUp({ signal, waitedMs: performance.now() - called.monotonicMs });
  }

  async #catchUp(options: CatchUpOptions): Promise<Reached> {
    this.#outage = undefined;
    try {
      const first = await this.#home.find(options);
      const reached = await new CatchUp(this.#home.parts, { ...options, first }).run();
      this.#reached = reached;
      this.#failure = null;
      const { definition, tables, warnings } = this.#home.parts;
      const overload = tables.batchSize.reset();
      if (overload) warnOfSplit(warnings, definition, overload);
      await this.#home.upkeep.noteCatchUp(reached.checkpoint);
      await this.#home.upkeep.sweepIfDue(reached.checkpoint);
      return reached;
    } catch (error) {
      // The limits of requests to Leat count the time in the queue already.
      const isFromDatabase = !(error instanceof LeatError) || error.code === "timed_out";
      if (isFromDatabase && isPassing(error) && !options.signal?.aborted) this.#outage = { error, at: thisMoment() };
      // A newer deployment can cure an unknown version, but this client stays before its event.
      const isStop = !isPassing(error) || hasCode(error, "unknown_version");
      if (isStop && !options.signal?.aborted) this.#failure = failureOf(error);
      throw error;
    } finally {
      await this.#home.upkeep.scrub();
    }
  }

  /** Builds the view in another place, up to a checkpoint. */
  async #buildAside(
    { position }: Checkpoint,
    batchSize: BatchSize,
    signal: AbortSignal | undefined,
  ): Promise<Contents | undefined> {
    const { parts, identity } = this.#home;
    const place = parts.tables.place.throwaway();
    const tables = new Tables(place, parts.definition, identity, batchSize);
    try {
      const before = (position ?? -1) + 1;
      const { checkpoint } = await new CatchUp({ ...parts, tables, copies: undefined }, { signal, before }).run();
      const found = await tables.read(checkpoint, contentsOf);
      return found?.result;
    } finally {
      await place.transaction("schema", (session) => session.drop()).finally(() => place.close?.());
    }
  }
}

function failureOf(error: unknown): ViewStatus["failure"] {
  const known = error instanceof LeatError ? error : undefined;
  return { message: messageOf(error), code: known?.code ?? null, position: known?.position ?? null };
}
