// Yields the state of a model whenever it changes, and retries through outages.
//
// A page can stay open for days, during which connections fail and events are erased. A watch polls or long-polls for
// the events after its state, and hands them to the ordinary fold in `states`, which starts over after an erasure or a
// restore. Each request carries the *mark* of the state, which stands for the erasures that it reflects. So an erasure
// ends a long poll, even if it happened between two requests.
//
// The watch retries by itself, without a deadline, so that it can tell the user when it goes offline and online. An
// error that no retry can fix ends it. See "Watching a model" in docs/design/clients.md.

import { abortable } from "../common/iteration.js";
import type { WatchOptions } from "../common/types.js";
import { checkOptions, hasCode, LeatError } from "../errors.js";
import type { Client } from "../events/client.js";
import { checkInterval } from "../events/options.js";
import { WAIT_SECS } from "../events/pages.js";
import type { Page } from "../events/pages.js";
import { remedyWithoutIndex } from "../events/setup.js";
import { isTemporary } from "../http/connection.js";
import type { Pause } from "../http/refreshes.js";
import type { Folded } from "./fold.js";
import { foldsDifferently } from "./identity.js";
import type { AnyModel } from "./model.js";
import { CURSOR_CODES } from "./states.js";
import type { States } from "./states.js";

/** The backoff is longer than that of a single request, because an outage makes all watchers retry at once. */
const FIRST_PAUSE_MS = 250;
const PAUSE_MS_MAX = 10_000;
/** The number of retries that do not wait for the polling interval, because most failures are brief. */
const QUICK_REPEATS = 3;
/** All watchers of a model get the same events, so each saves its state more rarely than a command. */
const SAVE_AFTER_EVENTS = 1_000;

/** The key of the option for `useWatch`, which may come from another copy of the client. */
export const FOLD_HOOKS = Symbol.for("leat-events.fold-hooks");

/** The options of `watch`, with one that is not public. */
export type HookedOptions = WatchOptions & {
  [FOLD_HOOKS]?: {
    /** Returns the model of the latest render. It differs at most in the values that its functions capture. */
    newestModel(): AnyModel;
    /** Gets the result of each fold before the watch yields it, also if the state has not changed. */
    onFold(folded: Folded): void;
  };
};

type StateClient = Client & { states: States };

export class Watch {
  readonly #client: StateClient;
  readonly #model: AnyModel;
  readonly #options: HookedOptions;
  readonly #pause: Pause;
  /** The state after which the next request reads. */
  #current: Folded | undefined;

  constructor(client: StateClient, model: unknown, options: WatchOptions) {
    checkWatchOptions(options);
    this.#client = client;
    this.#model = client.states.check(model);
    this.#options = options;
    this.#pause = client.connection.pauseOfFollower();
  }

  /**
   * Iterates over the states of the model. It reads only while the caller waits, so a slow caller gets the newest
   * state.
   */
  states(): AsyncGenerator<unknown, void> {
    return abortable(this.#options.signal, (signal) => this.#states(signal));
  }

  async *#states(signal: AbortSignal): AsyncGenerator<unknown, void> {
    const { intervalMs } = this.#options;
    let shown: Folded | undefined;
    try {
      for (;;) {
        const folded = await this.#outlastOutages(signal);
        signal.throwIfAborted();
        if (!shown || mayDiffer(shown, folded)) yield folded.state();
        shown = folded;
        if (intervalMs) await this.#pause(intervalMs, signal);
      }
    } catch (error) {
      if (!signal.aborted) throw error;
    }
  }

  async #outlastOutages(signal: AbortSignal): Promise<Folded> {
    const { intervalMs = 0, onOnline, onOffline = (error) => this.#warn(error) } = this.#options;
    let folded: Folded | undefined;
    let failures = 0;
    while (!folded) {
      try {
        // After a failure, a request that waits would hide the end of the outage.
        folded = await this.#update(intervalMs || failures > 0 ? undefined : WAIT_SECS, signal);
      } catch (error) {
        if (signal.aborted || !isOutage(error)) throw error;
        if (failures === 0) await onOffline(error);
        const pauseMsMin = failures < QUICK_REPEATS ? 0 : intervalMs;
        const pauseMs = Math.max(Math.min(FIRST_PAUSE_MS * 2 ** failures, PAUSE_MS_MAX), pauseMsMin);
        failures++;
        await this.#pause(pauseMs * (0.5 + Math.random()), signal);
      }
    }
    if (failures > 0 && !signal.aborted) await onOnline?.();
    return folded;
  }

  async #update(waitSecs: number | undefined, signal: AbortSignal): Promise<Folded> {
    const earlier = this.#current;
    const page = earlier && (await this.#pageAfter(earlier, waitSecs, signal));
    // A fold that fails leaves its progress in the cache, where the next one must begin.
    this.#current = undefined;
    const folded =
      earlier && page && isQuiet(page, earlier) ? movedTo(page, earlier) : await this.#fold(earlier, page, signal);
    if (folded.edition === undefined && folded.cursor.position !== null) throw this.#noIndex();
    this.#current = folded;
    return folded;
  }

  /** Reads the page after a state. Returns nothing if the state's cursor or mark no longer fits the stream. */
  async #pageAfter(
    { cursor, mark }: Folded,
    waitSecs: number | undefined,
    signal: AbortSignal,
  ): Promise<Page | undefined> {
    const options = { since: mark, waitSecs, signal, mayBeginLate: true, isSingleAttempt: true };
    try {
      return await this.#client.reader.pageAtEnd(this.#model.query, cursor, options, this.#pause);
    } catch (error) {
      if ([...CURSOR_CODES, "unknown_mark"].some((code) => hasCode(error, code))) return undefined;
      throw error;
    }
  }

  async #fold(earlier: Folded | undefined, page: Page | undefined, signal: AbortSignal): Promise<Folded> {
    const { states } = this.#client;
    const options = { signal, isSingleAttempt: true };
    const hooks = this.#options[FOLD_HOOKS];
    const model = hooks ? states.check(hooks.newestModel()) : this.#model;
    const start = earlier && continuedBy(model, earlier);
    const folded = await (start ? states.advance(start, options, page) : states.read(model, options));
    hooks?.onFold(folded);
    if (folded.edition === earlier?.edition && folded.unsaved < SAVE_AFTER_EVENTS) return folded;
    await states.keep(folded, signal);
    return folded.identity.isSaved ? { ...folded, unsaved: 0 } : folded;
  }

  #warn({ message }: Error): void {
    console.warn(`The watch of the model ${JSON.stringify(this.#model.name)} is offline, and keeps trying. ${message}`);
  }

  #noIndex(): LeatError {
    const { options } = this.#client;
    const fact = `watch needs an index of ${JSON.stringify(options.stream)} to notice erasures.`;
    return new LeatError("no_index", `${fact} ${remedyWithoutIndex(this.#client)}`);
  }
}

function checkWatchOptions(options: WatchOptions): void {
  checkOptions("watch", options, ["intervalMs", "signal", "onOffline", "onOnline"]);
  checkInterval(options.intervalMs);
  for (const name of ["onOffline", "onOnline"] as const) {
    if (!["undefined", "function"].includes(typeof options[name])) throw new TypeError(`${name} must be a function.`);
  }
}

/** Returns the state as one of this model, unless the model would have folded another. */
function continuedBy(model: AnyModel, folded: Folded): Folded | undefined {
  return foldsDifferently(model, folded) ? undefined : { ...folded, identity: { ...folded.identity, model } };
}

/** Whether the page leaves the state as it is. */
function isQuiet(page: Page, { edition }: Folded): boolean {
  return page.events.length === 0 && !page.has_more && page.edition === edition;
}

function movedTo({ head, history, mark }: Page, folded: Folded): Folded {
  return { ...folded, cursor: { position: head, history }, mark };
}

/** Whether the state may have changed. With a lossy encoding, each new fold counts as a change. */
function mayDiffer(earlier: Folded, later: Folded): boolean {
  const isLossy = [earlier.flaw, later.flaw].includes("lossy codec");
  return earlier.json !== later.json || (isLossy && earlier.state !== later.state);
}

/** Whether a retry may succeed. Errors that the client detects itself have no status, and most are permanent. */
function isOutage(error: unknown): error is LeatError {
  if (!(error instanceof LeatError)) return false;
  return error.status === undefined ? ["no_answer", "other_edition"].includes(error.code) : isTemporary(error);
}
