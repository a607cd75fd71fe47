// Brings the states of models up to date, and caches and saves them.

import type { Connection } from "./connection.js";
import { hasCode, isUnknownField } from "./errors.js";
import { decodeState, encodeState } from "./models.js";
import type { AnyModel } from "./models.js";
import { START } from "./reader.js";
import type { Page, Reader } from "./reader.js";
import type { Cursor, Options } from "./types.js";

/** Events after which a state is saved again. */
const SAVE_AFTER_EVENTS = 10;
const STATE_BYTES_MAX = 1 << 20;
const CACHE_STATES_MAX = 10_000;
const CACHE_CHARACTERS_MAX = 16 << 20;
/** Times that a fold begins again. Erasures and expiring events can change the edition all the time. */
const RESTARTS_MAX = 3;
/** The errors of a read whose cursor does not fit the stream any more. */
const CURSOR_CODES = ["other_history", "beyond_end", "events_gone"];

/** A state as JSON, so that no caller can change it. */
type Snapshot = {
  json: string;
  cursor: Cursor;
  /** A state without an edition must not be kept. */
  edition: string | undefined;
  /** Events since the state was last saved. */
  unsaved: number;
};

/** The state of a model up to a cursor. Each call of `state` returns a new copy. */
export type Folded = Snapshot & { model: AnyModel; state(): unknown };

/** Where an attempt begins, unless the cache has a state. */
type Origin = "saved state" | "first event";

type FoldOptions = {
  signal?: AbortSignal;
  /** The state may miss what other processes have appended within this time. */
  maxAgeMs?: number;
  /** Only the events below this position are folded. Such a state must not be kept. */
  before?: number;
};

/** The states of the models of one client. */
export class Folds {
  readonly #connection: Connection;
  readonly #reader: Reader;
  readonly #options: Options<"deliver">;
  readonly #path: string;
  readonly #cache = new Cache();

  constructor(connection: Connection, reader: Reader, options: Options<"deliver">, path: string) {
    this.#connection = connection;
    this.#reader = reader;
    this.#options = options;
    this.#path = path;
  }

  /** Identifies a model among those of the stream. */
  keyOf(model: AnyModel): string {
    return JSON.stringify([this.#savedName(model), model.query]);
  }

  /** Folds the events that follow a cached state, a saved state, or the start of the stream. */
  async read(model: AnyModel, options: FoldOptions): Promise<Folded> {
    const key = this.keyOf(model);
    const cached = this.#cache.get(key);
    const isUsable = cached && (cached.cursor.position ?? -1) < (options.before ?? Infinity);
    let start: Snapshot | Origin = isUsable ? cached : "saved state";
    for (let restarts = 0; ; restarts++) {
      // The last attempt cannot ask for another one.
      const isLast = restarts === RESTARTS_MAX;
      const result: Snapshot | Origin = await this.#attempt(model, isLast ? "first event" : start, isLast ? "go on" : "restart", options);
      if (typeof result === "object") return { ...result, model, state: () => decodeState(model, result.json) };
      if (start === cached) this.#cache.delete(key);
      start = result;
    }
  }

  /** Caches a state at once, and saves it if that spares other clients enough events. It does not fail. */
  async keep({ model, json, cursor, edition, unsaved }: Folded, signal: AbortSignal | undefined): Promise<void> {
    if (edition === undefined || cursor.position === null) return;
    const shouldSave = unsaved >= SAVE_AFTER_EVENTS && new Blob([json]).size <= STATE_BYTES_MAX;
    this.#cache.set(this.keyOf(model), { json, cursor, edition, unsaved: shouldSave ? 0 : unsaved });
    // A link can only read.
    if (!shouldSave || this.#options.link) return;
    const body = JSON.stringify({ name: this.#savedName(model), query: model.query, position: cursor.position, edition, data: JSON.parse(json) });
    await this.#connection.sendOptional({ method: "PUT", path: `${this.#path}/state`, parameters: { basin: this.#options.basin }, body, signal });
  }

  /** Clients that treat erased or lost events differently get different states from the same events. */
  #savedName({ name, codec }: AnyModel): string {
    const { erased = "error", lost = "error" } = this.#options;
    return `${name};${erased};${lost};${codec ? "codec" : "json"}`;
  }

  /** Returns the state, or the origin of the next attempt. `onChange` says what happens if the edition changes between two pages. */
  async #attempt(model: AnyModel, start: Snapshot | Origin, onChange: "restart" | "go on", options: FoldOptions): Promise<Snapshot | Origin> {
    const { signal, maxAgeMs, before = Infinity } = options;
    const cached = typeof start === "object" ? start : undefined;
    let cursor = cached?.cursor ?? START;
    let edition = cached?.edition;
    let unsaved = cached?.unsaved ?? 0;
    let state: unknown;
    for (let isFirstPage = true; ; isFirstPage = false) {
      // Leat returns a saved state only to a read without bounds.
      const range = isFirstPage && start === "saved state" ? { state: this.#savedName(model) } : { before: options.before };
      let page: Page;
      try {
        page = await this.#reader.page(model.query, cursor, { ...range, signal, maxAgeMs });
      } catch (error) {
        if (onChange === "go on") throw error;
        if (isUnknownField(error, "state")) return "first event";
        if (cursor !== START && CURSOR_CODES.some((code) => hasCode(error, code))) return "saved state";
        throw error;
      }
      if (isFirstPage && !cached) edition = page.edition;
      if (page.edition !== edition) {
        if (onChange === "restart") return "saved state";
        edition = undefined;
      }
      if (isFirstPage) {
        if (page.state && page.state.position >= before) return "first event";
        const json = cached?.json ?? (page.state && JSON.stringify(page.state.data));
        try {
          state = decodeState(model, json ?? encodeState(model, model.initial));
        } catch (error) {
          // A fold from the first event shows whether the model is at fault.
          if (json !== undefined) return "first event";
          throw error;
        }
      }
      const events = page.events.filter(({ position }) => position < before);
      for (const event of this.#reader.accepted(events)) state = model.apply(state, event);
      unsaved += events.length;
      cursor = { position: page.head, history: page.history };
      const hasReachedBound = (page.head ?? -1) + 1 >= before;
      if (!page.has_more || hasReachedBound) return { json: encodeState(model, state), cursor, edition, unsaved };
    }
  }
}

/** The states that were kept most recently. */
class Cache {
  /** The oldest entry comes first. */
  readonly #snapshots = new Map<string, Snapshot>();
  #characters = 0;

  get(key: string): Snapshot | undefined {
    return this.#snapshots.get(key);
  }

  set(key: string, snapshot: Snapshot): void {
    this.delete(key);
    const characters = key.length + snapshot.json.length;
    if (characters > CACHE_CHARACTERS_MAX) return;
    this.#snapshots.set(key, snapshot);
    this.#characters += characters;
    for (const oldest of this.#snapshots.keys()) {
      if (this.#snapshots.size <= CACHE_STATES_MAX && this.#characters <= CACHE_CHARACTERS_MAX) break;
      this.delete(oldest);
    }
  }

  delete(key: string): void {
    const snapshot = this.#snapshots.get(key);
    if (snapshot) this.#characters -= key.length + snapshot.json.length;
    this.#snapshots.delete(key);
  }
}
