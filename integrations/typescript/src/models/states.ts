// Brings the states of models up to date, and caches and saves them.
//
// Folding all events of a model for each command would get slower as the stream grows. So a fold begins with a state in
// this client's cache, or else with a snapshot that is saved in Leat, and reads only the later events. Both are keyed
// by the model's name, query and code. Only a model with a version has snapshots, as `identity` explains.
//
// An erasure changes events that a state already includes. Leat reports that as a new *edition* of the stream, at which
// the fold drops its state and starts again. If the edition keeps changing, the client folds from the first event until
// two folds in a row find the same events erased.
//
// Snapshots are only a cache. A failed save, or one that overwrites a newer snapshot of another process, only makes the
// next read longer. A long fold saves its progress, so that work survives a crash or a timeout. See
// docs/design/clients.md.

import type { Cursor } from "../common/types.js";
import { hasCode } from "../errors.js";
import type { LeatError } from "../errors.js";
import type { Client } from "../events/client.js";
import { LongRead } from "../events/long-read.js";
import { START } from "../events/pages.js";
import type { Found } from "../events/found.js";
import type { FirstRead, Page } from "../events/pages.js";
import type { Limits } from "../http/connection.js";
import { Cache } from "./cache.js";
import { Fold } from "./fold.js";
import type { Folded, Snapshot } from "./fold.js";
import { handedState, renewedState } from "./handover.js";
import { identify, keyPrefixOf, NO_SAMPLE, reproduces } from "./identity.js";
import type { Identity, Sample } from "./identity.js";
import { checkModel, isCapacity, withStoredNames } from "./model.js";
import type { AnyModel } from "./model.js";
import { encodeState, initialSurvives } from "./state-json.js";

/** The number of newly folded events after which a state is saved again. */
const SAVE_AFTER_EVENTS = 10;
/** A long fold saves its progress after this many pages, or this time. */
const SAVE_AFTER_PAGES = 5;
const SAVE_AFTER_MS = 5_000;
/** A model that is not saved gets a warning when its state includes this many events. */
const LONG_FOLD_EVENTS = 10_000;
export const STATE_BYTES_MAX = 1 << 20;
/**
 * How many attempts to fold are abandoned at a new edition, before the client folds across editions. Erasures and
 * expiring events can change the edition all the time.
 */
const STRICT_ATTEMPTS = 2;
/** The errors of a read whose cursor does not fit the stream any more. */
export const CURSOR_CODES = ["other_history", "beyond_end", "events_gone"];

/** Where a fold begins if the client has no usable state in memory. */
type Origin = "saved state" | "first event";

/** The `data` of a saved state. */
type Saved = { state: unknown; sample: Sample; timestamp: number };

export type FoldOptions = Limits & {
  /** The state may miss what other processes have appended within this time. */
  maxAgeMs?: number;
  /** Only the events below this position are folded. */
  before?: number;
  /** Whether the fold is for the user's `asOf`, and must not begin with a state. */
  isPast?: boolean;
  /** Whether each request is sent only once, because the caller retries the whole fold. */
  isSingleAttempt?: boolean;
};

/** A fold that has not sent its first request, so that a command can send it with others. */
export type Planned = { first: FirstRead; run(answer?: Promise<Page>): Promise<Folded> };

/** One attempt to fold. `onChange` says what another edition causes, and `noteEdition` gets that edition. */
type Attempt = {
  identity: Identity;
  onChange: "restart" | "go on";
  options: FoldOptions;
  noteEdition?: (edition: string | undefined) => void;
};
type Running = Attempt & { read: LongRead };
/** A fold, and the page that it gets next. */
type Step = { fold: Fold; page: Page };

/** The states of the models of one client. */
export class States {
  readonly #client: Client;
  readonly #cache: Cache;

  constructor(client: Client, parent?: States) {
    this.#client = client;
    this.#cache = parent ? parent.#cache : new Cache();
  }

  /** Checks a model of the user, and returns it with the stored names in its queries. */
  check(model: unknown, what?: string): AnyModel {
    return withStoredNames(checkModel(model, what), this.#client.declarations);
  }

  /** Folds the events that follow a cached state, a saved state, or the start of the stream. */
  read(model: AnyModel, options: FoldOptions): Promise<Folded> {
    // The first link can bring a state.
    return this.#client.connection.withFirstLink(options, () => this.plan(model, options).run());
  }

  /** Chooses where `read` begins. */
  plan(model: AnyModel, options: FoldOptions): Planned {
    const identity = identify(model, this.#client.options, this.#client.declarations);
    const cached = this.#cache.get(identity.key) ?? handedState(this.#client, identity);
    const isEarlyEnough = cached && (cached.cursor.position ?? -1) < (options.before ?? Infinity);
    const isUsable = isEarlyEnough && this.#reproduces(identity, cached.sample);
    const start = isUsable ? cached : "saved state";
    return { first: firstReadOf(identity, start), run: (answer) => this.#read(identity, start, options, answer) };
  }

  /** Folds the events from the first one up to a cursor. It neither uses nor keeps a state. */
  async readPast(model: AnyModel, { position, history }: Cursor, limits: Limits): Promise<Folded> {
    const { options, declarations, reader } = this.#client;
    const past = { ...limits, before: (position ?? -1) + 1, isPast: true };
    const folded = await this.#read(identify(model, options, declarations), "first event", past);
    if (position !== null && folded.cursor.history !== history) throw reader.otherHistory();
    return folded;
  }

  /** Folds the events that follow a state of the same call. `page` is the next one, if the caller has it. */
  advance(folded: Folded, options: FoldOptions, page?: Page): Promise<Folded> {
    const isUsable = folded.edition !== undefined && !folded.flaw;
    if (!isUsable) return this.#read(folded.identity, "saved state", options);
    return this.#read(folded.identity, folded, options, page && Promise.resolve(page));
  }

  /** Caches a state at once, and saves it if that spares other clients enough events. It does not fail. */
  async keep(folded: Folded, signal: AbortSignal | undefined): Promise<void> {
    const data = this.#cacheForSaving(folded);
    if (data) await this.#save(folded, data, signal);
  }

  /** Drops the saved states of the stream. That changes its edition, so other clients drop their cached ones. */
  async drop(signal: AbortSignal | undefined): Promise<void> {
    const { connection, options, path } = this.#client;
    this.#cache.deleteWithPrefix(keyPrefixOf(options));
    await connection.call({ method: "DELETE", path: `${path}/state`, parameters: { basin: options.basin }, signal });
  }

  /** Caches a state, and returns its data if the caller must save it. Other calls then count it as saved. */
  #cacheForSaving(folded: Folded): Saved | undefined {
    const { identity, json, sample, timestamp, cursor, edition, unsaved } = folded;
    if (!this.#cacheIfSound(folded) || !identity.isSaved) return undefined;
    if (json.length > STATE_BYTES_MAX) return this.#warnAboutSize(identity);
    if (unsaved < SAVE_AFTER_EVENTS) return undefined;
    const data: Saved = { state: JSON.parse(json), sample, timestamp };
    if (new Blob([JSON.stringify(data)]).size > STATE_BYTES_MAX) return this.#warnAboutSize(identity);
    this.#cache.set(identity.key, { json, sample, timestamp, cursor, edition, unsaved: 0 });
    // A link can only read.
    return this.#client.connection.link.text ? undefined : data;
  }

  async #save({ identity, cursor, edition }: Folded, data: Saved, signal: AbortSignal | undefined): Promise<void> {
    const { connection, options, path } = this.#client;
    const { savedName: name, model } = identity;
    const body = JSON.stringify({ name, query: model.query, position: cursor.position, edition, data });
    const parameters = { basin: options.basin };
    await connection.sendOptional({ method: "PUT", path: `${path}/state`, parameters, body, signal });
  }

  async #read(
    identity: Identity,
    first: Snapshot | Origin,
    options: FoldOptions,
    answer?: Promise<Page>,
  ): Promise<Folded> {
    let start = first;
    let edition: string | undefined;
    for (let attempts = 0; attempts < STRICT_ATTEMPTS; attempts++) {
      if (attempts > 0 && start === "saved state") start = await this.#startAgain(identity, edition, options);
      const attempt: Attempt = { identity, onChange: "restart", options, noteEdition: (found) => (edition = found) };
      const outcome = await this.#attempt(attempt, start, attempts === 0 ? answer : undefined);
      if (outcome instanceof Fold) return outcome.result();
      start = options.isPast ? "first event" : outcome;
    }
    return this.#readAcrossEditions(identity, options);
  }

  /** Chooses where a restarted fold begins. A link gets no saved states from Leat, so its backend is asked. */
  async #startAgain(
    identity: Identity,
    edition: string | undefined,
    { signal }: FoldOptions,
  ): Promise<Snapshot | Origin> {
    const renewed = await renewedState(this.#client, identity, edition, signal);
    return renewed && this.#reproduces(identity, renewed.sample) ? renewed : "saved state";
  }

  /**
   * Folds from the first event, whatever the editions are, until a fold finds the events of the one before unchanged.
   *
   * An erasure is final, so these events were the same at the moment between the two folds.
   */
  #readAcrossEditions(identity: Identity, options: FoldOptions): Promise<Folded> {
    const { connection, reader } = this.#client;
    let earlier: Fold | undefined;
    const attempt = async () => {
      const fold = await this.#attempt({ identity, onChange: "go on", options }, "first event");
      if (!(fold instanceof Fold)) throw reader.otherEdition();
      if (!fold.hasSeveralEditions) return fold.result();
      if (earlier && fold.confirms(earlier)) return earlier.result();
      earlier = fold;
      throw reader.otherEdition();
    };
    const isUnconfirmed = (error: unknown) => hasCode(error, "other_edition");
    return connection.retry(attempt, isUnconfirmed, options.signal, () => options.waitedMs ?? 0);
  }

  /** Returns the finished fold, or the origin of the next attempt. */
  async #attempt(attempt: Attempt, start: Snapshot | Origin, answer?: Promise<Page>): Promise<Fold | Origin> {
    const { identity, options } = attempt;
    const running = { ...attempt, read: new LongRead(this.#client.reader, identity.model.query) };
    try {
      const page = await this.#page(running, firstReadOf(identity, start), answer);
      if (typeof page === "string") return page;
      const fold = this.#begin(identity, typeof start === "object" ? start : undefined, page, options);
      return fold ? await this.#finish(running, { fold, page }) : "first event";
    } finally {
      running.read.close();
    }
  }

  async #finish(running: Running, first: Step): Promise<Fold | Origin> {
    const { identity, onChange } = running;
    let step = first;
    let lastSave = { pages: 0, atMs: performance.now() };
    for (let pages = 1; ; pages += running.read.weightOfPage) {
      const { fold, page } = step;
      if (!fold.hasEditionOf(page)) {
        running.noteEdition?.(page.edition);
        this.#cache.delete(identity.key);
        if (onChange === "restart") return "saved state";
      }
      fold.apply(page, this.#accepted(identity, page.events));
      if (!identity.isSaved && fold.unsaved >= LONG_FOLD_EVENTS) this.#warnAboutLongFold(running);
      if (!page.has_more) return fold;
      let later: Step | undefined;
      if (pages - lastSave.pages >= SAVE_AFTER_PAGES || performance.now() - lastSave.atMs > SAVE_AFTER_MS) {
        later = await this.#saveProgress(running, fold);
        lastSave = { pages, atMs: performance.now() };
      }
      const next = later ?? (await this.#nextStep(running, fold));
      if (typeof next === "string") return next;
      step = next;
    }
  }

  /**
   * Saves the progress of a long fold, unless another process has saved a later state. A save would overwrite that
   * state, so the fold continues from it instead, with the returned step.
   */
  async #saveProgress({ identity, onChange, options }: Attempt, fold: Fold): Promise<Step | undefined> {
    const progress = progressOf(fold, options);
    const data = progress && this.#cacheForSaving(progress);
    if (!data) return undefined;
    const { model, savedName } = identity;
    const mayBeginLate = model.from === "oldest";
    const look = { ...options, state: savedName, limit: 1, mayBeginLate, isSingleAttempt: true };
    const page = await this.#client.reader.page(model.query, START, look).catch(() => undefined);
    if (!page) return undefined;
    const isLater = page.state && page.state.position > (fold.cursor.position ?? -1);
    const later = isLater && this.#begin(identity, undefined, page, options);
    if (!later) await this.#save(progress, data, options.signal);
    // A fold across editions must see each event itself.
    return later && onChange === "restart" ? { fold: later, page } : undefined;
  }

  async #nextStep(running: Running, fold: Fold): Promise<Step | Origin> {
    try {
      const page = await this.#page(running, { cursor: fold.cursor });
      return typeof page === "string" ? page : { fold, page };
    } catch (error) {
      // A call that fails or is aborted leaves its progress to the next one.
      const progress = progressOf(fold, running.options);
      if (progress) this.#cacheIfSound(progress);
      throw error;
    }
  }

  /** Returns the page after a cursor, or the origin of the next attempt. `state` is the name of a saved state. */
  async #page(
    { identity, options, read }: Running,
    { cursor, state }: Omit<FirstRead, "query">,
    answer?: Promise<Page>,
  ): Promise<Page | Origin> {
    const { model, key } = identity;
    // Leat returns a saved state only to a read without bounds.
    const range = state === undefined ? {} : { state, before: undefined };
    try {
      const page = await read.page(cursor, { ...options, ...range, answer, mayBeginLate: true });
      if (page.oldest > 0 && model.from !== "oldest") throw this.#eventsGone(model, page);
      return cutBefore(page, options.before ?? Infinity);
    } catch (error) {
      if (cursor.position === null && cursor.history === null) throw error;
      if (!CURSOR_CODES.some((code) => hasCode(error, code))) throw error;
      this.#cache.delete(key);
      return "saved state";
    }
  }

  /** Begins a fold for its first page, unless the cached or saved state is of no use. */
  #begin(identity: Identity, cached: Snapshot | undefined, page: Page, { before }: FoldOptions): Fold | undefined {
    const start = { cursor: START, edition: page.edition, unsaved: 0 };
    if (!cached && !page.state) {
      this.#checkInitial(identity);
      return new Fold(identity, { ...start, json: identity.initialJson, sample: NO_SAMPLE, timestamp: 0 });
    }
    try {
      if (cached) return new Fold(identity, cached);
      const { position, data } = page.state as { position: number; data: Saved };
      const { state, sample, timestamp } = data;
      if (position >= (before ?? Infinity) || !this.#reproduces(identity, sample)) return undefined;
      return new Fold(identity, { ...start, json: JSON.stringify(state), sample, timestamp });
    } catch {
      // A fold from the first event shows whether the model is at fault.
      return undefined;
    }
  }

  /** Caches a state if a later fold can safely continue from it, and returns whether it did. */
  #cacheIfSound({ identity, json, sample, timestamp, cursor, edition, unsaved, flaw }: Folded): boolean {
    if (flaw === "lossy codec") {
      const fact = "has a codec that does not bring its state back, so its events are folded again in each call.";
      this.#warn("lossy codec", identity, `${fact} decode(encode(state)) must equal the state.`);
    }
    if (flaw || edition === undefined || cursor.position === null) return false;
    this.#cache.set(identity.key, { json, sample, timestamp, cursor, edition, unsaved });
    return true;
  }

  #accepted(identity: Identity, events: Found[]): Found[] {
    const { model, erased } = identity;
    if (erased === "skip" && !model.erased && isCapacity(model) && events.some((event) => event.erased)) {
      const fact = 'frees the unit of an erased event, because the client has the option erased: "skip".';
      const remedy = 'To count it, use { ...capacity(…), erased: "deliver" }. With "skip" there, this warning ends.';
      this.#warn("skipped unit", identity, `${fact} ${remedy}`);
    }
    return this.#client.reader.accepted(events, erased);
  }

  #reproduces(identity: Identity, sample: Sample): boolean {
    if (reproduces(identity, sample)) return true;
    const fact = "gets another state from the same events than before, so they are folded again.";
    const remedy = "Put the values that apply captures into the name, and change version with code that it calls.";
    this.#warn("other results", identity, `${fact} ${remedy}`);
    return false;
  }

  #checkInitial(identity: Identity): void {
    if (!initialSurvives(identity.model)) {
      const fact = `The model ${JSON.stringify(identity.model.name)} would begin with another state than initial`;
      const cause = "which has a getter or something that its codec loses.";
      throw new TypeError(`${fact}, ${cause} Use plain values, or a codec that keeps all of it.`);
    }
    if (encodeState(identity.model, identity.model.initial) === identity.initialJson) return;
    const fact = "has one object in several places of initial. Each place begins with a copy of its own.";
    this.#warn("shared initial", identity, fact);
  }

  /** A version would spare neither a fold of the past nor a link any events, because they get no saved state. */
  #warnAboutLongFold({ identity, options }: Attempt): void {
    if (options.isPast || this.#client.connection.link.text) return;
    const fact = `has folded ${LONG_FOLD_EVENTS.toLocaleString("en")} events, and each new process folds them again.`;
    const remedy = "To save its state, give it a version, and change that with all code that apply calls.";
    this.#warn(`long fold of ${identity.model.name}`, identity, `${fact} ${remedy}`);
  }

  /** A link would not save a smaller state either. */
  #warnAboutSize(identity: Identity): undefined {
    if (this.#client.connection.link.text) return;
    const fact = "has a state that is too large to be saved, so each process folds its events again.";
    const remedy = "To stay below 1 MiB of JSON, split the model by entity, or keep the data in a view.";
    this.#warn(`large state of ${identity.model.name}`, identity, `${fact} ${remedy}`);
  }

  #warn(kind: string, { model }: Identity, text: string): void {
    this.#client.warnings.once(kind, `The model ${JSON.stringify(model.name)} ${text}`);
  }

  #eventsGone({ name }: AnyModel, page: Page): LeatError {
    const remedy = `If the model ${JSON.stringify(name)} is right without them, give it the field from: "oldest"`;
    return this.#client.reader.eventsGone(page.oldest, remedy, page);
  }
}

function firstReadOf({ model, savedName, isSaved }: Identity, start: Snapshot | Origin): FirstRead {
  if (typeof start === "object") return { query: model.query, cursor: start.cursor };
  return { query: model.query, cursor: START, state: isSaved && start === "saved state" ? savedName : undefined };
}

/**
 * The intermediate state of a fold, if it can be kept. It cannot if the fold has an upper bound, or if the state cannot
 * be encoded, which only the final state must allow.
 */
function progressOf(fold: Fold, { before }: FoldOptions): Folded | undefined {
  if (before !== undefined) return undefined;
  try {
    return fold.result();
  } catch {
    return undefined;
  }
}

/** The part of a page below a position. */
function cutBefore(page: Page, before: number): Page {
  if ((page.head ?? -1) + 1 < before) return page;
  const events = page.events.filter(({ position }) => position < before);
  return { ...page, events, head: before > 0 ? before - 1 : null, has_more: false };
}
