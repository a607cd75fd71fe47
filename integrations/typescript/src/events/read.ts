// Reads events for the user: forwards, backwards, in batches, and as of the past.

import type { AsOf, CatchUpOptions, Cursor, Query, RangeOptions } from "../common/types.js";
import { checkWholeNumber, LeatError } from "../errors.js";
import { PAGE_EVENTS_MAX } from "../http/connection.js";
import type { Client } from "./client.js";
import { hasCopiedTag, itemForRead } from "./command-tag.js";
import { LongRead } from "./long-read.js";
import { checkCursor, START } from "./pages.js";
import type { Pace, Range } from "./pages.js";
import type { Found } from "./found.js";

type Result = { events: Found[]; cursor: Cursor };

export class Reads {
  readonly #client: Client;

  constructor(client: Client) {
    this.#client = client;
  }

  async forwards(given: Query, options: RangeOptions): Promise<Result> {
    const { reader } = this.#client;
    const query = this.#queryOf(given);
    const { after, before, limit = Infinity, signal } = await this.#rangeOf(query, options);
    const result: Result = { events: [], cursor: after };
    const read = new LongRead(reader, query);
    try {
      for (let hasMore = !isEmpty({ after, before }); hasMore && result.events.length < limit;) {
        const missing = limit - result.events.length;
        const range = { before, limit: missing < PAGE_EVENTS_MAX ? missing : undefined, signal };
        // A read with a limit may not need the pages ahead.
        const page = await (limit === Infinity
          ? read.page(result.cursor, range)
          : reader.page(query, result.cursor, range));
        result.events.push(...reader.delivered(page.events));
        result.cursor = { position: page.head, history: page.history };
        hasMore = page.has_more;
      }
    } finally {
      read.close();
    }
    return result;
  }

  async backwards(given: Query, options: RangeOptions): Promise<Result> {
    const query = this.#queryOf(given);
    return this.#client.reader.backwards(query, await this.#rangeOf(query, options));
  }

  /** Yields only batches that advance. */
  async *batches(given: Query, options: CatchUpOptions, pace: Pace = {}): AsyncGenerator<Result, void> {
    const { reader } = this.#client;
    const query = this.#queryOf(given);
    const range = await this.#rangeOf(query, options);
    if (isEmpty(range)) return;
    let { position } = range.after;
    for await (const { events, cursor } of reader.batches(query, range, { signal: options.signal, ...pace })) {
      if (cursor.position === position) continue;
      position = cursor.position;
      yield { events: reader.delivered(events), cursor };
    }
  }

  /** Returns the cursor of the stream at a moment of its past. The query only has to be one that the token permits. */
  async cursorAsOf(query: Query, asOf: AsOf, signal: AbortSignal | undefined): Promise<Cursor> {
    const { reader } = this.#client;
    const { stream } = this.#client.options;
    const { cursor, until } = boundOf(asOf);
    const before = cursor && (cursor.position ?? -1) + 1;
    const start = { ...START, history: cursor?.history ?? null };
    const probe = { before, until, backwards: true, limit: 1, mayBeginLate: true, signal } as const;
    const { head, history } = await reader.page(query, start, probe);
    if (!cursor) return { position: head, history };
    if ((cursor.position ?? -1) <= (head ?? -1)) return { position: cursor.position, history };
    const fact = `asOf is the position ${cursor.position}, which is beyond the end of ${JSON.stringify(stream)}.`;
    throw new LeatError("beyond_end", `${fact} For a time, pass a Date.`);
  }

  /** Unlike a decision, a read can mean the events of one command on one entity. */
  checkTags(query: Query): void {
    const item = Array.isArray(query) ? query.find(hasCopiedTag) : undefined;
    if (!item) return;
    const fact = `The query ${JSON.stringify(item)} matches only the events of one command.`;
    const remedy = "If you have copied the tags of an event, leave its last one out.";
    this.#client.warnings.once("copied tag", `${fact} ${remedy}`);
  }

  #queryOf(given: Query): Query {
    const query = Array.isArray(given) ? given.map(itemForRead) : given;
    this.checkTags(query);
    return query;
  }

  /** Turns `fromTime` into `after`, and `until` and `asOf` into `before`. Each also fixes the history of all pages. */
  async #rangeOf(query: Query, options: RangeOptions): Promise<RangeOptions & { after: Cursor }> {
    const { asOf, until, limit, signal } = options;
    checkWholeNumber("limit", limit, 1);
    checkWholeNumber("before", options.before, 0);
    const lastMoment = until === undefined ? undefined : new Date(timeOf("until", until) - 1);
    let { after, before } = await this.#rangeFromTime(query, options);
    before = before === undefined ? options.before : Math.min(before, options.before ?? Infinity);
    for (const moment of [lastMoment, asOf]) {
      if (moment === undefined) continue;
      const { position, history } = await this.cursorAsOf(query, moment, signal);
      after = { ...after, history: after.history ?? history };
      before = Math.min((position ?? -1) + 1, before ?? Infinity);
    }
    return { after, before, limit, signal };
  }

  async #rangeFromTime(query: Query, { after, fromTime, signal }: RangeOptions): Promise<Range> {
    const cursor = checkCursor(after);
    if (fromTime === undefined) return { after: cursor };
    const timeMs = timeOf("fromTime", fromTime);
    return this.#client.reader.rangeFrom(query, cursor, timeMs, signal);
  }
}

function isEmpty({ after, before }: Range): boolean {
  return before !== undefined && before <= (after.position ?? -1) + 1;
}

/** Checks the option of this name, and returns it as a timestamp. */
function timeOf(name: string, date: Date): number {
  const timeMs = millisecondsOf(date);
  if (timeMs === undefined) throw new TypeError(`${name} must be a valid Date.`);
  return Math.max(timeMs, 0);
}

/** The time of a valid `Date`. Fake timers and test runners have their own class of that name. */
function millisecondsOf(value: AsOf): number | undefined {
  const timeMs = value && typeof value === "object" && "getTime" in value ? value.getTime() : undefined;
  return Number.isFinite(timeMs) ? timeMs : undefined;
}

/** `until` is the first millisecond that does not count. */
function boundOf(asOf: AsOf): { cursor?: Cursor; until?: number } {
  if (typeof asOf === "number") {
    checkWholeNumber("asOf", asOf, 0);
    return { cursor: { position: asOf, history: null } };
  }
  const timeMs = millisecondsOf(asOf);
  if (timeMs !== undefined) return { until: Math.max(timeMs + 1, 0) };
  if (asOf && typeof asOf === "object" && "history" in asOf) return { cursor: checkCursor(asOf, "asOf") };
  throw new TypeError("asOf must be a position, the cursor of a read, or a valid Date.");
}
