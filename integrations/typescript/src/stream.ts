// One stream of events: reads, appends, and commands that do both.

import { Connection, isIndefinite } from "./connection.js";
import { hasCode, LeatError, UnknownOutcomeError } from "./errors.js";
import type { AnyEvent, Appended, Batch, Condition, Cursor, DecideOptions, NewEvent, Options, Query, ReadOptions, StoredEvent } from "./types.js";

const FOREVER = { retention_policy: { infinite: {} } };
const START: Cursor = { position: null, history: null };
/** Gateways end a request after about 30 seconds. */
const WAIT_SECS = 20;
const REQUEST_BYTES_MAX = 2 << 20;

type Found<E extends AnyEvent> = StoredEvent<E> & { erased?: true; lost?: true };
type Page<E extends AnyEvent> = { events: Found<E>[]; head: number | null; has_more: boolean; oldest: number; history: string | null };

/** A client of one stream, whose events have the type `E`. It has nothing to close. */
export class EventStream<E extends AnyEvent = AnyEvent> {
  readonly #connection: Connection;
  readonly #options: Options;
  readonly #path: string;

  constructor(options: Options) {
    const { basin, stream, erased = "error", lost = "error" } = options;
    for (const [name, value] of Object.entries({ basin, stream })) {
      // A URL cannot have dots as a part of its path.
      if (typeof value !== "string" || /^\.{0,2}$/.test(value)) throw new TypeError(`${JSON.stringify(value)} cannot be the name of a ${name}.`);
    }
    for (const [name, value] of Object.entries({ erased, lost })) {
      if (!["error", "skip"].includes(value)) throw new TypeError(`${name} must be "error" or "skip", but is ${JSON.stringify(value)}.`);
    }
    this.#connection = new Connection(options);
    this.#options = { ...options };
    this.#path = `streams/${encodeURIComponent(stream)}`;
  }

  /** Creates the basin and the stream with infinite retention, as far as they are missing. Warns if the stream has a finite one. */
  async setUp(): Promise<void> {
    const { basin, stream } = this.#options;
    const create = (path: string, body: object, parameters = {}) =>
      this.#connection.call({ path, parameters, body: JSON.stringify(body) }).catch((error: unknown) => {
        if (!hasCode(error, "resource_already_exists")) throw error;
      });
    await create("basins", { basin, config: { default_stream_config: FOREVER } });
    await create("streams", { stream, config: FOREVER }, { basin });
    const config = await this.#connection.call<{ retention_policy: { age?: number } }>({ path: this.#path, parameters: { basin } });
    const { age } = config.retention_policy;
    if (age) console.warn(`The stream ${this.#name} deletes events after ${age} seconds: set its retention_policy to {"infinite":{}}.`);
  }

  /** Returns all events that match, and the cursor for a condition or for the next read. */
  async read(query: Query<E["type"]> = [], options: ReadOptions = {}): Promise<Batch<E>> {
    const { events, cursor } = await this.#readAll(query, options);
    return { events: events.filter((event) => this.#accepts(event)), cursor };
  }

  /** Yields the events that match in batches of up to 1,000, and ends at the end of the stream. */
  catchUp(query: Query<E["type"]> = [], options: ReadOptions = {}): AsyncGenerator<Batch<E>, void> {
    return this.#batches(query, options, undefined);
  }

  /** Yields the events that match in batches of up to 1,000, and waits for more. It ends when the signal aborts. */
  async *follow(query: Query<E["type"]> = [], options: ReadOptions = {}): AsyncGenerator<Batch<E>, void> {
    try {
      yield* this.#batches(query, options, WAIT_SECS);
    } catch (error) {
      if (!options.signal?.aborted) throw error;
    }
  }

  /** Stores all events or none, and at most once, however often the request has to be sent. */
  async append(events: readonly NewEvent<E>[], condition?: Condition<E["type"]>): Promise<Appended> {
    checkArray(events, "events");
    if (condition !== undefined) checkArray(condition.failIfEventsMatch, "failIfEventsMatch");
    const { position, history } = checkCursor(condition?.after);
    // Leat recognises a repeat by the id of its first event.
    const id = events[0]?.id ?? crypto.randomUUID();
    const body = JSON.stringify({
      events: events.map((event, index) => (index === 0 ? { ...event, id } : event)),
      condition: condition && { fail_if_events_match: condition.failIfEventsMatch, after: position, history },
    });
    // Leat would close the connection before it has the whole request, which looks like an unknown outcome.
    if (new Blob([body]).size > REQUEST_BYTES_MAX) throw new LeatError("invalid", "The events of one append must not exceed 1 MiB.");
    let mayBeStored = false;
    // Leat looks for the id before the condition, and an attempt that is still under way will meet the same match.
    const note = (error: unknown) => (mayBeStored = !hasCode(error, "condition_failed") && (mayBeStored || isIndefinite(error)));
    const request = { path: `${this.#path}/events`, parameters: { basin: this.#options.basin }, body, expects: "last" };
    const send = (): Promise<Appended> =>
      this.#connection.call<Appended>(request, note).catch((error: unknown) => {
        throw mayBeStored ? new UnknownOutcomeError(error, send) : error;
      });
    return send();
  }

  /**
   * Reads the events that match, and appends those that `decision` returns, unless another match has come meanwhile.
   *
   * In that case it calls `decision` again, which therefore must have no other effect. It returns nothing if there are no new events.
   */
  async decide(
    query: Query<E["type"]>,
    decision: (events: StoredEvent<E>[]) => readonly NewEvent<E>[] | Promise<readonly NewEvent<E>[]>,
    { commandId }: DecideOptions = {},
  ): Promise<Appended | undefined> {
    if (commandId !== undefined && (typeof commandId !== "string" || commandId === "")) {
      throw new TypeError(`commandId must be a string that is not empty, but is ${JSON.stringify(commandId)}.`);
    }
    // An id would not do: Leat looks for it only after the cursor, and a later call has a later cursor.
    const tag = commandId && `command:${commandId}`;
    const boundary = tag && query.length > 0 ? [...query, { tags: [tag] }] : query;
    let known: Batch<E> = { events: [], cursor: START };
    const attempt = async () => {
      const { events, cursor } = await this.#readAll(boundary, { after: known.cursor });
      const earlier = events.filter(({ tags }) => tag && tags.includes(tag)).map(({ position }) => position);
      if (earlier.length > 0) return { first: Math.min(...earlier), last: Math.max(...earlier) };
      known = { events: known.events.concat(events.filter((event) => this.#accepts(event))), cursor };
      // A decision that changes its argument must not change that of the next attempt.
      const decided = await decision(structuredClone(known.events));
      checkArray(decided, "The result of a decision");
      if (decided.length === 0) return undefined;
      const tagged = tag ? decided.map((event) => ({ ...event, tags: [tag].concat(event.tags ?? []) })) : decided;
      return this.append(tagged, { failIfEventsMatch: boundary, after: cursor });
    };
    return this.#connection.retry(attempt, (error) => hasCode(error, "condition_failed"));
  }

  get #name(): string {
    return JSON.stringify(this.#options.stream);
  }

  async #readAll(query: Query, options: ReadOptions): Promise<Batch<E>> {
    const all: Batch<E> = { events: [], cursor: START };
    for await (const { events, cursor } of this.#pages(query, options, undefined)) {
      all.events.push(...events);
      all.cursor = cursor;
    }
    return all;
  }

  /** Yields only pages that advance. */
  async *#batches(query: Query, options: ReadOptions, waitSecs: number | undefined): AsyncGenerator<Batch<E>, void> {
    let position = options.after?.position ?? null;
    for await (const { events, cursor } of this.#pages(query, options, waitSecs)) {
      if (cursor.position === position) continue;
      position = cursor.position;
      yield { events: events.filter((event) => this.#accepts(event)), cursor };
    }
  }

  /** Yields at least one page, with erased and lost events. With `waitSecs`, it does not end. */
  async *#pages(query: Query, { after, signal }: ReadOptions, waitSecs: number | undefined): AsyncGenerator<Batch<E>, void> {
    let cursor = checkCursor(after);
    // The first request does not wait, so that a wrong cursor is noticed at once.
    for (let wait: number | undefined; ; wait = waitSecs) {
      const parameters = { basin: this.#options.basin, query: JSON.stringify(query), after: cursor.position, wait };
      const request = { path: `${this.#path}/events`, parameters, expects: "events", waitMs: 1_000 * (wait ?? 0), signal };
      const page = await this.#connection.call<Page<E>>(request);
      this.#checkContinues(page, cursor);
      cursor = { position: page.head, history: page.history };
      yield { events: page.events, cursor: { ...cursor } };
      if (!page.has_more && !waitSecs) return;
    }
  }

  #checkContinues({ head, oldest, history }: Page<E>, cursor: Cursor): void {
    const position = cursor.position ?? -1;
    if (cursor.history !== null && cursor.history !== history) {
      throw new LeatError("other_history", `${this.#name} was deleted, restored or recovered, or the cursor is from another stream. Read from the start.`);
    }
    if (position > (head ?? -1)) throw new LeatError("beyond_end", `Position ${position} is beyond the end of ${this.#name}.`);
    if (oldest > position + 1) {
      const remedy = `To go on without them, read after ${JSON.stringify({ position: oldest - 1, history })}.`;
      throw new LeatError("events_gone", `The first ${oldest} events of ${this.#name} have expired or were trimmed. ${remedy}`);
    }
  }

  /** Throws for an event without its content, unless the user wants it skipped. */
  #accepts({ erased, lost, position }: Found<E>): boolean {
    if (!erased && !lost) return true;
    const kind = lost ? "lost" : "erased";
    if (this.#options[kind] === "skip") return false;
    const remedy = `To go on without ${kind} events, set the option ${kind}: "skip".`;
    throw new LeatError(`event_${kind}`, `The event at position ${position} of ${this.#name} was ${kind}. ${remedy}`, { position });
  }
}

function checkArray(value: unknown, what: string): void {
  if (!Array.isArray(value)) throw new TypeError(`${what} must be an array.`);
}

/** Anything else would silently count as the start. */
function checkCursor(after: Cursor | undefined): Cursor {
  const { position, history } = after ?? START;
  if ((position === null || Number.isSafeInteger(position)) && (history === null || typeof history === "string")) return { position, history };
  throw new TypeError(`after must be the cursor of a read, with position and history, but is ${JSON.stringify(after)}.`);
}
