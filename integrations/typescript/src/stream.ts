// One stream of events: reads, appends, and commands that do both.

import { Connection, isIndefinite } from "./connection.js";
import type { Request } from "./connection.js";
import { hasCode, LeatError, UnknownOutcomeError } from "./errors.js";
import { appended, areSameEvents, eventsOfCommand } from "./repeats.js";
import type { AnyEvent, Appended, Batch, Condition, Cursor, DecideOptions, NewEvent, Options, Query, ReadEvent, ReadOptions, StoredEvent } from "./types.js";

const FOREVER = { retention_policy: { infinite: {} } };
const START: Cursor = { position: null, history: null };
/** Gateways end a request after about 30 seconds. */
const WAIT_SECS = 20;
const REQUEST_BYTES_MAX = 2 << 20;
/** Gateways take URLs of about 8 KiB, which also have the name of the stream. */
const URL_QUERY_BYTES_MAX = 6_000;
/** The retention of a stream for which nobody has chosen one. */
const BUILT_IN_RETENTION_SECS = 604_800;

type Found<E extends AnyEvent> = StoredEvent<E> & { erased?: true; lost?: true };
type Page<E extends AnyEvent> = { events: Found<E>[]; head: number | null; has_more: boolean; oldest: number; history: string | null; warning?: string };
/** A batch with its erased and lost events. */
type FoundBatch<E extends AnyEvent> = { events: Found<E>[]; cursor: Cursor };
type Receipt = { first: number; last: number; warning?: string };

/** A client of one stream, whose events have the type `E`. It has nothing to close. */
export class EventStream<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> {
  readonly #connection: Connection;
  readonly #options: Options<"deliver">;
  readonly #path: string;
  #hasWarned = false;

  constructor(options: Options<OnErased>) {
    const { basin, stream, erased = "error", lost = "error" } = options;
    for (const [name, value] of Object.entries({ basin, stream })) {
      // A URL cannot have dots as a part of its path.
      if (typeof value !== "string" || /^\.{0,2}$/.test(value)) throw new TypeError(`${JSON.stringify(value)} cannot be the name of a ${name}.`);
    }
    if (!["error", "deliver", "skip"].includes(erased)) throw new TypeError(`erased must be "error", "deliver" or "skip", but is ${JSON.stringify(erased)}.`);
    if (!["error", "skip"].includes(lost)) throw new TypeError(`lost must be "error" or "skip", but is ${JSON.stringify(lost)}.`);
    this.#connection = new Connection(options);
    this.#options = { ...options };
    this.#path = `streams/${encodeURIComponent(stream)}`;
  }

  /** Creates the basin and the stream with infinite retention, as far as they are missing. Warns if the stream will delete events. */
  async setUp(): Promise<void> {
    const { basin, stream } = this.#options;
    const create = (path: string, body: object, parameters = {}) =>
      this.#connection.call({ path, parameters, body: JSON.stringify(body) }).catch((error: unknown) => {
        if (!hasCode(error, "resource_already_exists")) throw error;
      });
    await create("basins", { basin, config: { default_stream_config: FOREVER } });
    await create("streams", { stream, config: FOREVER }, { basin });
    const config = await this.#connection.call<{ retention_policy: { age?: number } }>({ path: this.#path, parameters: { basin } });
    const { age } = config.body.retention_policy;
    if (!age || (age === BUILT_IN_RETENTION_SECS && (await this.#awaitsFirstEvent()))) return;
    this.#warnOnce(`The stream ${this.#name} deletes events after ${age} seconds: set its retention_policy to {"infinite":{}}.`);
  }

  /** Returns all events that match, and the cursor for a condition or for the next read. */
  async read(query: Query<E["type"]> = [], options: ReadOptions = {}): Promise<Batch<E, OnErased>> {
    const { events, cursor } = await this.#readAll(query, options);
    return { events: this.#accepted(events), cursor };
  }

  /** Yields the events that match in batches of up to 1,000, and ends at the end of the stream. */
  catchUp(query: Query<E["type"]> = [], options: ReadOptions = {}): AsyncGenerator<Batch<E, OnErased>, void> {
    return this.#batches(query, options, undefined);
  }

  /** Yields the events that match in batches of up to 1,000, and waits for more. It ends when the signal aborts. */
  async *follow(query: Query<E["type"]> = [], options: ReadOptions = {}): AsyncGenerator<Batch<E, OnErased>, void> {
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
    const note = (error: unknown) => {
      // Leat looks for the id before the condition, and an attempt that is still under way will meet the same event.
      const isSettled = hasCode(error, "condition_failed") || hasCode(error, "id_in_use");
      mayBeStored = !isSettled && (mayBeStored || isIndefinite(error));
    };
    const request = { path: `${this.#path}/events`, parameters: { basin: this.#options.basin }, body, expects: "last" };
    // A random id can only be found again by another attempt of this call.
    const hasOwnId = id === events[0]?.id;
    const send = async (): Promise<Appended> => {
      const { body: receipt, headers } = await this.#connection.call<Receipt>(request, note).catch((error: unknown) => {
        throw mayBeStored ? new UnknownOutcomeError(error, send) : error;
      });
      if (receipt.warning) this.#warnOnce(`Leat warns about the stream ${this.#name}: ${receipt.warning}`);
      return appended(receipt.first, receipt.last, hasOwnId && headers.get("leat-repeat") === "true" ? "repeat" : "new");
    };
    return send();
  }

  /**
   * Reads the events that match, and appends those that `decision` returns, unless another match has come meanwhile.
   *
   * In that case it calls `decision` again, which therefore must have no other effect. It returns nothing if there are no new events.
   *
   * If the `commandId` was used before, `decision` gets the events from before that command. It must then return the same types,
   * tags and data, or the call fails with `id_in_use`.
   */
  async decide(
    query: Query<E["type"]>,
    decision: (events: ReadEvent<E, OnErased>[]) => readonly NewEvent<E>[] | Promise<readonly NewEvent<E>[]>,
    { commandId }: DecideOptions = {},
  ): Promise<Appended | undefined> {
    if (commandId !== undefined && (typeof commandId !== "string" || commandId === "")) {
      throw new TypeError(`commandId must be a string that is not empty, but is ${JSON.stringify(commandId)}.`);
    }
    // An id would not do: Leat looks for it only after the cursor, and a later call has a later cursor.
    const tag = commandId && `command:${commandId}`;
    const boundary = tag && query.length > 0 ? [...query, { tags: [tag] }] : query;
    const decideOn = async (events: ReadEvent<E, OnErased>[]) => {
      // A decision that changes its argument must not change that of the next attempt.
      const decided = await decision(structuredClone(events));
      checkArray(decided, "The result of a decision");
      return tag ? decided.map((event) => ({ ...event, tags: [tag].concat(event.tags ?? []) })) : decided;
    };
    let known: FoundBatch<E> = { events: [], cursor: START };
    const attempt = async () => {
      const { events, cursor } = await this.#readAll(boundary, { after: known.cursor });
      known = { events: known.events.concat(events), cursor };
      const earlier = tag ? eventsOfCommand(events, tag) : [];
      const first = earlier[0]?.position;
      if (first === undefined) {
        const decided = await decideOn(this.#accepted(known.events));
        return decided.length > 0 ? this.append(decided, { failIfEventsMatch: boundary, after: cursor }) : undefined;
      }
      // The condition of the earlier command has ensured that it has seen exactly these events.
      const before = this.#accepted(known.events.filter(({ position }) => position < first));
      const decided = await decideOn(before).catch((cause: unknown) => {
        throw this.#idInUse(commandId, first, { cause });
      });
      if (!areSameEvents(decided, earlier)) throw this.#idInUse(commandId, first);
      return appended(first, first + earlier.length - 1, "repeat");
    };
    return this.#connection.retry(attempt, (error) => hasCode(error, "condition_failed"));
  }

  get #name(): string {
    return JSON.stringify(this.#options.stream);
  }

  /**
   * Whether the stream is empty, on a Leat that has warnings. Its first event then makes the retention infinite, unless somebody has
   * chosen it. In that case, the answer to that append has the warning.
   */
  async #awaitsFirstEvent(): Promise<boolean> {
    const request = { path: `${this.#path}/events`, parameters: { basin: this.#options.basin, limit: 1 }, expects: "events" };
    // A token that sets streams up need not be allowed to read them.
    const page = await this.#connection.call<Page<E>>(request).catch(() => undefined);
    return page?.body.head === null && page.body.warning !== undefined;
  }

  #warnOnce(message: string): void {
    if (!this.#hasWarned) console.warn(message);
    this.#hasWarned = true;
  }

  async #readAll(query: Query, options: ReadOptions): Promise<FoundBatch<E>> {
    const all: FoundBatch<E> = { events: [], cursor: START };
    for await (const { events, cursor } of this.#pages(query, options, undefined)) {
      all.events.push(...events);
      all.cursor = cursor;
    }
    return all;
  }

  /** Yields only pages that advance. */
  async *#batches(query: Query, options: ReadOptions, waitSecs: number | undefined): AsyncGenerator<Batch<E, OnErased>, void> {
    let position = options.after?.position ?? null;
    for await (const { events, cursor } of this.#pages(query, options, waitSecs)) {
      if (cursor.position === position) continue;
      position = cursor.position;
      yield { events: this.#accepted(events), cursor };
    }
  }

  /** Yields at least one page. With `waitSecs`, it does not end. */
  async *#pages(query: Query, { after, signal }: ReadOptions, waitSecs: number | undefined): AsyncGenerator<FoundBatch<E>, void> {
    let cursor = checkCursor(after);
    // The first request does not wait, so that a wrong cursor is noticed at once.
    for (let wait: number | undefined; ; wait = waitSecs) {
      const request = { ...this.#readRequest(query, cursor, wait), signal };
      const { body: page } = await this.#connection.call<Page<E>>(request).catch((error: unknown) => {
        throw this.#explain(error, cursor);
      });
      this.#checkContinues(page, cursor);
      cursor = { position: page.head, history: page.history };
      yield { events: page.events, cursor: { ...cursor } };
      if (!page.has_more && !waitSecs) return;
    }
  }

  /** Only a long query goes into the body, because earlier releases of Leat lack that route. */
  #readRequest(query: Query, { position, history }: Cursor, wait: number | undefined): Request {
    const parameters = { basin: this.#options.basin, after: position, history, wait };
    const request = { expects: "events", waitMs: 1_000 * (wait ?? 0) };
    const json = JSON.stringify(query);
    if (encodeURIComponent(json).length <= URL_QUERY_BYTES_MAX) {
      return { ...request, path: `${this.#path}/events`, parameters: { ...parameters, query: json } };
    }
    return { ...request, path: `${this.#path}/events/query`, parameters, body: JSON.stringify({ query }) };
  }

  /** Gives a read that Leat has refused the error that `#checkContinues` has for the same cause. */
  #explain(error: unknown, cursor: Cursor): unknown {
    if (!(error instanceof LeatError)) return error;
    // A history that Leat has never issued is `invalid`. In earlier releases, so is every other one.
    const isOtherHistory = error.code === "invalid" && cursor.history !== null && error.message.includes("`history`");
    if (isOtherHistory || error.code === "other_history") return this.#otherHistory();
    if (error.code === "beyond_end") return this.#beyondEnd(cursor);
    if (error.code === "events_gone" && error.oldest !== undefined) return this.#eventsGone(error.oldest, cursor.history);
    return error;
  }

  /** Leat accepts a read from the start although events are gone, and its earlier releases accept any position. */
  #checkContinues({ head, oldest, history }: Page<E>, cursor: Cursor): void {
    const position = cursor.position ?? -1;
    if (position > (head ?? -1)) throw this.#beyondEnd(cursor);
    if (oldest > position + 1) throw this.#eventsGone(oldest, history);
  }

  #otherHistory(): LeatError {
    return new LeatError("other_history", `${this.#name} was deleted, restored or recovered, or the cursor is from another stream. Read from the start.`);
  }

  #beyondEnd({ position }: Cursor): LeatError {
    return new LeatError("beyond_end", `Position ${position} is beyond the end of ${this.#name}.`);
  }

  #eventsGone(oldest: number, history: string | null): LeatError {
    const remedy = `To go on without them, read after ${JSON.stringify({ position: oldest - 1, history })}.`;
    return new LeatError("events_gone", `The first ${oldest} events of ${this.#name} have expired or were trimmed. ${remedy}`, { oldest });
  }

  #idInUse(commandId: string | undefined, position: number, details: { cause?: unknown } = {}): LeatError {
    const fact = `The commandId ${JSON.stringify(commandId)} has stored events at position ${position} of ${this.#name}, and this call does not decide the same.`;
    const remedy = "Another command needs another id. If this is a repeat, keep the time and random values out of the tags and data of its events.";
    return new LeatError("id_in_use", `${fact} ${remedy}`, { ...details, position });
  }

  #accepted(events: Found<E>[]): ReadEvent<E, OnErased>[] {
    return events.filter((event) => this.#accepts(event)) as ReadEvent<E, OnErased>[];
  }

  /** Throws for an event without its content, unless the user wants it delivered or skipped. */
  #accepts({ erased, lost, position }: Found<E>): boolean {
    if (!erased && !lost) return true;
    const kind = lost ? "lost" : "erased";
    if (this.#options[kind] === "deliver") return true;
    if (this.#options[kind] === "skip") return false;
    const remedy = lost
      ? 'To go on without lost events, set the option lost: "skip".'
      : 'Your state may depend on it. To get its type and tags, set the option erased: "deliver", and handle events whose field erased is true.';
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
