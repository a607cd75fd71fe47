// Brings the tables of a view up to the end of the stream.

import { setImmediate } from "node:timers/promises";
import type { Limits } from "../connection.js";
import { hasCode, LeatError } from "../errors.js";
import type { Found, Page } from "../reader.js";
import { NotErasable } from "./applier.js";
import type { Copies } from "./copies.js";
import { titleOf } from "./definition.js";
import type { Definition } from "./definition.js";
import type { Moment } from "./moments.js";
import type { Requested, Source } from "./source.js";
import { continues, textOf } from "./tables.js";
import type { Checkpoint, Tables } from "./tables.js";

export const RESTARTS_MAX = 3;
/** The errors after which the tables may have something that the stream has not. */
const OUTDATED_CODES = [
  "other_history",
  "beyond_end",
  "unknown_mark",
  "events_gone",
  "no_index",
  "stream_not_found",
  "basin_not_found",
  "basin_deletion_pending",
];

export type Parts<Db> = { definition: Definition<Db>; source: Source; tables: Tables<Db>; copies?: Copies };

export type CatchUpOptions = Limits & {
  /** Only the events below this position are applied. */
  before?: number;
  /** A page that may be of use. */
  ahead?: Requested;
};

/** Tables that have this checkpoint or a later one have all that was stored at the moment `at`, if that is known. */
export type Reached = { checkpoint: Checkpoint; at?: Moment };

export class CatchUp<Db> {
  readonly #parts: Parts<Db>;
  readonly #options: CatchUpOptions;
  readonly #limits: Limits;
  /** Ends a request whose page is no longer needed. */
  readonly #controller = new AbortController();
  #ahead: Requested | undefined;
  /** The end of the stream, once a page has shown it. */
  #goal: Reached | undefined;
  #head: number | undefined;
  #mayUseCopy: boolean;

  constructor(parts: Parts<Db>, options: CatchUpOptions) {
    this.#parts = parts;
    this.#options = options;
    this.#limits = { signal: this.#controller.signal, waitedMs: options.waitedMs };
    this.#ahead = options.ahead;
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
    }
  }

  async #reachGoal(): Promise<Reached> {
    const { definition, tables } = this.#parts;
    const builds = new Set<string>();
    let reason: unknown;
    for (;;) {
      const checkpoint = await tables.load();
      if (this.#goal && covers(checkpoint, this.#goal.checkpoint)) return this.#goal;
      if ((checkpoint.position ?? -1) >= (this.#options.before ?? Infinity)) return { checkpoint };
      builds.add(checkpoint.id);
      if (builds.size > 1 + RESTARTS_MAX) throw reason ?? eraseNeeded(definition);
      try {
        await this.#advance(checkpoint);
      } catch (error) {
        const isOutdated = error instanceof NotErasable || OUTDATED_CODES.some((code) => hasCode(error, code));
        if (!isOutdated || checkpoint.position === null) throw error;
        await tables.reset(checkpoint);
        if (error instanceof NotErasable && error.cause) throw error.cause;
        reason = error instanceof NotErasable ? undefined : error;
      }
    }
  }

  /** Applies the next page, unless another process is faster. */
  async #advance(checkpoint: Checkpoint): Promise<void> {
    const { source, copies } = this.#parts;
    const requested = this.#takeAhead(checkpoint) ?? this.#request(checkpoint);
    const page = await requested.page;
    const { head: position, history, mark = null } = page;
    const to = position === null ? checkpoint : { id: checkpoint.id, position, history, mark };
    const from = page.state ? { ...to, position: page.state.position } : checkpoint;
    if (page.state && !copies?.restore(page, from)) {
      this.#mayUseCopy = false;
      return;
    }
    source.checkLost(page);
    if (page.has_more) {
      this.#ahead = this.#request(to);
      // The request must leave before `apply` takes the processor.
      await setImmediate();
    } else {
      this.#goal = { checkpoint: to, at: requested.at };
    }
    if (textOf(from) !== textOf(to) && !(await this.#commit(from, to, page))) return;
    if (to.position === null) return;
    if (to.position !== checkpoint.position) await this.#report(to.position, page);
    await copies?.saveIfDue(page, this.#limits.signal);
  }

  /** Returns whether all of the page is in the tables. */
  async #commit(first: Checkpoint, to: Checkpoint, page: Page): Promise<boolean> {
    let from = first;
    let erasures = await this.#erasures(from, page);
    let events = page.events;
    for (;;) {
      this.#limits.signal?.throwIfAborted();
      const reached = await this.#parts.tables.commit({ from, to, erasures, events });
      if (!reached || reached === to) return reached === to;
      from = reached;
      erasures = [];
      events = events.filter(({ position }) => position > (reached.position ?? -1));
    }
  }

  /** The events that the tables still have, although they were erased. */
  async #erasures({ position }: Checkpoint, page: Page): Promise<Found[]> {
    const { definition, source, tables } = this.#parts;
    const erasures: Found[] = [];
    for await (const erased of source.erased(page, position ?? -1, this.#limits)) {
      erasures.push(...(await tables.withoutKnown(erased)));
      if (erasures.length > 0 && !definition.erase) throw new NotErasable();
    }
    return erasures;
  }

  #request(after: Checkpoint): Requested {
    const { source, copies } = this.#parts;
    const state = after.position === null && this.#mayUseCopy ? copies?.usableName : undefined;
    return source.request(after, { ...this.#limits, before: this.#options.before, state });
  }

  /** A page fits only the checkpoint with which it was requested. */
  #takeAhead(checkpoint: Checkpoint): Requested | undefined {
    const ahead = this.#ahead;
    this.#ahead = undefined;
    return ahead && textOf(ahead.after) === textOf(checkpoint) ? ahead : undefined;
  }

  async #report(position: number, page: Page): Promise<void> {
    const { definition, source } = this.#parts;
    if (!definition.onProgress || this.#options.before !== undefined) return;
    if (page.has_more) this.#head ??= await source.head(this.#limits);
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
