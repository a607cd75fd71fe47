// Brings the tables of a view up to the end of the stream.
//
// Each event must reach the tables exactly once, although processes share them and can crash. So the tables hold a
// *checkpoint*: their position, the stream's history, and a *mark* for the erasures that they reflect. A catch-up
// requests the page after the checkpoint, and commits its erasures and events together with the next checkpoint,
// provided that the stored one is unchanged.
//
// If another process was faster, the page is dropped, and the catch-up goes on from the new checkpoint. A crash rolls
// back only the open transaction. If the stream was restored, or the view cannot undo an erased event, the tables are
// emptied and rebuilt, at most `RESTARTS_MAX` times in one catch-up. See docs/design/views.md.

import { setImmediate } from "node:timers/promises";
import { hasCode, LeatError } from "../errors.js";
import type { Found } from "../events/found.js";
import type { LongRead } from "../events/long-read.js";
import type { Page } from "../events/pages.js";
import type { Limits } from "../http/connection.js";
import { NotErasable } from "./applier.js";
import { Committer } from "./committer.js";
import { titleOf } from "./definition.js";
import type { Moment } from "./moments.js";
import type { Parts } from "./parts.js";
import { isOutdated } from "./source.js";
import type { Requested } from "./source.js";
import { continues, textOf } from "./tables.js";
import type { Checkpoint } from "./tables.js";

export const RESTARTS_MAX = 3;

export type CatchUpOptions = Limits & {
  /** Only the events below this position are applied. */
  before?: number;
  /** A page that a follower has requested earlier. It is used only if the checkpoint has not changed since. */
  ahead?: Requested;
  /** The page for the checkpoint that this call has loaded already. */
  first?: Requested;
};

/** The result of a catch-up. Tables at this checkpoint or later reflect all appends before the moment `at`. */
export type Reached = { checkpoint: Checkpoint; at?: Moment };

export class CatchUp<Db> {
  readonly #parts: Parts<Db>;
  readonly #options: CatchUpOptions;
  readonly #limits: Limits;
  /** Ends a request whose page is no longer needed. */
  readonly #controller = new AbortController();
  readonly #committer: Committer<Db>;
  readonly #read: LongRead;
  #ahead: Requested | undefined;
  /** The end of the stream, as the first page with this build and mark has shown it. */
  #goal: Reached | undefined;
  #head: number | null = null;
  #mayUseCopy: boolean;

  constructor(parts: Parts<Db>, options: CatchUpOptions) {
    this.#parts = parts;
    this.#options = options;
    this.#limits = { signal: this.#controller.signal, waitedMs: options.waitedMs };
    this.#committer = new Committer(parts, this.#controller.signal);
    this.#read = parts.source.longRead();
    this.#ahead = options.first ?? options.ahead;
    this.#mayUseCopy = options.before === undefined;
  }

  async run(): Promise<Reached> {
    const { signal } = this.#options;
    const abort = () => this.#controller.abort(signal?.reason);
    signal?.throwIfAborted();
    signal?.addEventListener("abort", abort);
    try {
      return await this.#reachGoal();
    } finally {
      signal?.removeEventListener("abort", abort);
      this.#controller.abort();
      this.#read.close();
    }
  }

  async #reachGoal(): Promise<Reached> {
    const { definition, tables } = this.#parts;
    const builds = new Set<string>();
    let reason: unknown;
    const first = this.#options.first?.after ?? (await tables.load());
    for (let checkpoint = first; ; checkpoint = await tables.load()) {
      if (this.#goal && covers(checkpoint, this.#goal.checkpoint)) return { checkpoint, at: this.#goal.at };
      if ((checkpoint.position ?? -1) >= (this.#options.before ?? Infinity)) return { checkpoint };
      builds.add(checkpoint.id);
      if (builds.size > 1 + RESTARTS_MAX) throw reason ?? eraseNeeded(definition);
      try {
        await this.#advance(checkpoint);
      } catch (error) {
        const needsBuild = error instanceof NotErasable || isOutdated(error);
        if (!needsBuild || checkpoint.position === null) throw error;
        if (hasCode(error, "other_history") && !this.#parts.copies) this.#warnOfHistory();
        await tables.reset(checkpoint);
        if (error instanceof NotErasable && error.cause) throw error.cause;
        reason = error instanceof NotErasable ? undefined : error;
      }
    }
  }

  /** Applies the next page, unless another process is faster. */
  async #advance(checkpoint: Checkpoint): Promise<void> {
    const { copies } = this.#parts;
    const requested = this.#takeAhead(checkpoint) ?? this.#request(checkpoint);
    const page = await requested.page;
    const { head: position, history, mark = null } = page;
    const to = position === null ? checkpoint : { id: checkpoint.id, position, history, mark };
    const from = page.state ? { ...to, position: page.state.position } : checkpoint;
    if (requested.state && !(await this.#loadCopy(checkpoint, page))) return;
    if (page.has_more) {
      this.#ahead = this.#request(to);
      // The request must leave before `apply` takes the processor.
      await setImmediate();
    } else if (!this.#goal || !hasErasuresOf(to, this.#goal.checkpoint)) {
      // A goal that rose with each page could stay ahead of the tables for as long as another process is faster.
      this.#goal = { checkpoint: to, at: requested.at };
    }
    if (textOf(from) !== textOf(to) && !(await this.#commit(from, to, page))) return;
    if (to.position === null) return;
    if (to.position !== checkpoint.position) await this.#report(to.position, page);
    copies?.note(page, to);
    await copies?.keepProgress(this.#limits.signal);
  }

  /** Fills empty tables from a copy, if there is one. It returns whether the page then continues the tables. */
  async #loadCopy(empty: Checkpoint, page: Page): Promise<boolean> {
    const copy = await this.#parts.copies?.load(page, empty, this.#limits.signal);
    if (copy) return copy.page === page;
    if (page.state) this.#mayUseCopy = false;
    return !page.state;
  }

  /** Commits the erasures and events of a page, and returns whether all of them are in the tables. */
  async #commit(from: Checkpoint, to: Checkpoint, page: Page): Promise<boolean> {
    const erasures = await this.#erasures(from, page);
    return this.#committer.commit({ from, to, erasures, events: page.events, isLast: !page.has_more });
  }

  /** The events that the tables still have, although they were erased. */
  async #erasures({ position }: Checkpoint, page: Page): Promise<Found[]> {
    const { definition, source, tables } = this.#parts;
    const erasures: Found[] = [];
    for await (const erased of source.erased(page, position ?? -1, this.#limits)) {
      erasures.push(...(await tables.withoutKnown(erased)));
      if (definition.erase || erasures.length === 0) continue;
      // Only the events that were set aside need no `erase`.
      const summary = await tables.summary();
      if (erasures.length > (summary?.setAside.count ?? 0)) throw new NotErasable();
    }
    return erasures;
  }

  #request(after: Checkpoint): Requested {
    const { source, copies } = this.#parts;
    const state = after.position === null && this.#mayUseCopy ? copies?.usableName : undefined;
    return source.request(after, { ...this.#limits, before: this.#options.before, state, read: this.#read });
  }

  /** Returns the prefetched page, if it was requested with exactly this checkpoint. */
  #takeAhead(checkpoint: Checkpoint): Requested | undefined {
    const ahead = this.#ahead;
    this.#ahead = undefined;
    return ahead && textOf(ahead.after) === textOf(checkpoint) ? ahead : undefined;
  }

  /** Warns about a rebuild for another history, because two streams that share tables would cause one after another. */
  #warnOfHistory(): void {
    const { definition, warnings } = this.#parts;
    const fact = `${titleOf(definition)} is built again, because its stream has another history.`;
    const hint =
      "Unless the stream was restored or deleted, other streams share its tables, as those of two stores can.";
    warnings.once(`history of ${definition.name}`, `${fact} ${hint}`);
  }

  async #report(position: number, page: Page): Promise<void> {
    const { definition, source } = this.#parts;
    if (!definition.onProgress || this.#options.before !== undefined) return;
    if (page.has_more) this.#head ??= (await source.head(this.#limits)).position;
    definition.onProgress({ position, head: Math.max(this.#head ?? 0, position) });
  }
}

export function eraseNeeded(view: { name: string }): LeatError {
  const fact = `${titleOf(view)} had to begin its build again ${RESTARTS_MAX} times, because events were erased.`;
  return new LeatError("erase_needed", `${fact} Give it a function erase that does not return "rebuild".`);
}

function covers(checkpoint: Checkpoint, goal: Checkpoint): boolean {
  if (!continues(checkpoint, goal)) return false;
  return goal.position === null || (checkpoint.mark === goal.mark && (checkpoint.position ?? -1) >= goal.position);
}

/** Whether two checkpoints have the same build and mark. */
function hasErasuresOf(checkpoint: Checkpoint, other: Checkpoint): boolean {
  return checkpoint.id === other.id && checkpoint.mark === other.mark;
}
