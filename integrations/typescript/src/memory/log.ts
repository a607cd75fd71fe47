// The events and saved states of one stream or feed in memory.

import { isSameEvent } from "../commands/repeats.js";
import { utf8 } from "../common/bytes.js";
import type { Query } from "../common/types.js";
import type { Warned } from "../common/warnings.js";
import { otherDueTime } from "../events/due-time.js";
import type { Page } from "../events/pages.js";
import { itemsOf, matchesEverything, matchesQuery } from "../events/queries.js";
import type { ConditionItem } from "../events/queries.js";
import { BATCH_BYTES_MAX, BATCH_EVENTS_MAX, bytesOf, checkName, checkRange, fieldsOf, invalid } from "./checks.js";
import { namesStream, parseCondition, parseEvents, parseQuery, Refusal, required, START } from "./checks.js";
import type { Event } from "./checks.js";
import type { Clock } from "./clock.js";
import { Marks } from "./marks.js";
import { selectNew } from "./selection.js";

const STATE_BYTES_MAX = 1 << 20;
/** The limits of a page whose `limit` is above that of a batch. */
const LARGE_PAGE_EVENTS_MAX = 10_000;
const LARGE_PAGE_BYTES_MAX = 4 << 20;
const ERASED_DATA =
  "the data of its append was erased and cannot be compared, so nothing was stored. If this request is a retry, keep " +
  "the id, and let code that can run twice, such as a reaction, use appendSkippingStored. To store new data, use a " +
  "new id";

export type Stored = Event & { position: number; timestamp: number; erased?: true; stream?: string };
/** `copy` is the event's entry in the feed, and there `origin` is the metadata that the feed has added. */
export type Entry = { event: Stored; bytes: number; arrivalMs: number; copy?: Entry; origin?: Record<string, string> };
export type Receipt = Warned & { first: number; last: number; timestamp?: number; isRepeat: boolean };

export type Read = {
  query: Query;
  after?: number;
  before?: number;
  fromTime?: number;
  until?: number;
  history?: string;
  isBackwards: boolean;
  limit?: number;
  waitSecs?: number;
  state?: string;
  since?: string;
  /** Throws if the link of a read has expired while it waited. */
  checkAccess?: () => void;
};

export class Log {
  readonly history = randomId();
  readonly #entries: Entry[] = [];
  readonly #states = new Map<string, { query: Query; state: { position: number; data: unknown } }>();
  readonly #marks = new Marks(randomId());
  readonly #followers = new Set<() => void>();
  /** A stream gets an edition with its first event. */
  #edition: string | undefined;
  #exists = false;
  readonly #name: string;
  readonly #feed: Log | undefined;

  /** A stream copies its changes into `feed`. A log without one is itself the feed. */
  constructor(name: string, feed?: Log) {
    this.#name = name;
    this.#feed = feed;
  }

  get isFeed(): boolean {
    return this.#feed === undefined;
  }

  get exists(): boolean {
    return this.#exists;
  }

  create({ requestMs }: Clock): void {
    this.#exists = true;
    if (this.isFeed) this.#edition ??= randomId();
    // Leat sends `null` as the type of a feed's own events.
    this.#copyToFeed("created", { position: 0, timestamp: requestMs, type: null as never, tags: [] }, requestMs);
  }

  /** The position of the next event. */
  get tail(): number {
    return this.#entries.length;
  }

  /** The entries that match, from a position up to another, which is excluded. */
  matching(query: Query, from: number, to = this.tail): Entry[] {
    return this.#entries.slice(from, to).filter(({ event }) => matchesQuery(query, event));
  }

  append(body: unknown, clock: Clock): Receipt {
    const given = fieldsOf(body, { events: "list", condition: "any", skip_stored: "flag" });
    const condition = fieldsOf(given.condition ?? {}, {
      fail_if_events_match: "list",
      after: "after",
      history: "text",
    });
    const events = parseEvents(required(given.events, "events"));
    if (given.skip_stored) {
      if (given.condition != null) throw invalid("`skip_stored` cannot be combined with a `condition`");
      return this.#appendNew(events, clock);
    }
    const items = parseCondition(condition.fail_if_events_match);
    this.checkQuery(items);
    const id = events[0]?.id;
    if (id === undefined && items.some(({ tolerate }) => tolerate)) {
      throw invalid("with `tolerate`, the first event needs an `id`");
    }
    this.checkCursor(condition.after, condition.history);
    const from = (condition.after ?? -1) + 1;

    const earlier = id === undefined ? undefined : this.matching([], from).find(({ event }) => event.id === id);
    if (earlier) return this.#repeat(events, earlier.event, clock.requestMs);
    if (given.condition != null) this.#checkCondition(items, from);

    const first = this.tail;
    const timestamp = this.#store(events, clock);
    return { first, last: this.tail - 1, timestamp, isRepeat: false };
  }

  #appendNew(events: Event[], clock: Clock): Receipt {
    const stored = this.#entries.map(({ event }) => event);
    const { fresh, ...receipt } = selectNew(events, stored, clock.requestMs);
    if (fresh.length > 0) this.#store(fresh, clock);
    const { positions } = receipt;
    return { first: Math.min(...positions), last: Math.max(...positions), isRepeat: fresh.length === 0, ...receipt };
  }

  /** Returns the timestamp of the events. */
  #store(events: Event[], clock: Clock): number {
    const { arrivalMs, timestamp } = clock.stamp();
    for (const event of events) {
      const entry = this.#push({ position: this.tail, timestamp, ...event }, arrivalMs);
      entry.copy = this.#copyToFeed("record", entry.event, arrivalMs);
    }
    return timestamp;
  }

  #push(event: Stored, arrivalMs: number, origin?: Entry["origin"]): Entry {
    const entry = { event, bytes: bytesOf(event), arrivalMs, origin };
    this.#entries.push(entry);
    this.#edition ??= randomId();
    this.wakeFollowers();
    return entry;
  }

  #copyToFeed(change: "created" | "record", event: Stored, arrivalMs: number): Entry | undefined {
    if (!this.#feed) return undefined;
    const origin = {
      "leat-type": change,
      "leat-incarnation": this.history.repeat(2),
      "leat-seq-num": String(event.position),
      "leat-timestamp": String(event.timestamp),
    };
    const metadata = { ...origin, ...event.metadata };
    return this.#feed.#push({ ...event, position: this.#feed.tail, stream: this.#name, metadata }, arrivalMs, origin);
  }

  /** A read waits in real time, as its client does. */
  async read(read: Read, signal: AbortSignal | undefined): Promise<Page> {
    if (this.isFeed && (read.fromTime ?? read.until) !== undefined) {
      throw invalid("a feed cannot be read by time: read its streams, or use `after` and `before`");
    }
    this.checkQuery(read.query);
    const isSlice = read.limit !== undefined && read.history === undefined && read.waitSecs === undefined;
    this.checkCursor(isSlice ? undefined : read.after, read.history);
    const deadline = performance.now() + 1_000 * (read.waitSecs ?? 0);
    for (;;) {
      const page = this.#page(read);
      const hasEnded = read.isBackwards || this.tail >= (read.before ?? Infinity);
      const waitMs = deadline - performance.now();
      const hasNewMark = read.since !== undefined && page.mark !== read.since;
      if (page.events.length > 0 || hasNewMark || hasEnded || waitMs <= 0) return page;
      await this.#nextChange(waitMs, signal);
      signal?.throwIfAborted();
      read.checkAccess?.();
    }
  }

  wakeFollowers(): void {
    for (const wake of this.#followers) wake();
  }

  saveState(body: unknown): void {
    const given = fieldsOf(body, { name: "text", query: "list", position: "number", edition: "text", data: "any" });
    const name = required(given.name, "name");
    const query = parseQuery(required(given.query, "query"));
    const position = required(given.position, "position");
    const data = required(given.data, "data");
    this.checkQuery(query);
    checkName("the name of a state", name);
    checkRange("the bytes of a state", utf8(JSON.stringify(data)).length, 0, STATE_BYTES_MAX);
    if (checkedId("edition", required(given.edition, "edition")) !== this.#edition) {
      throw new Refusal(409, "other_edition", "the stream has another `edition`, or none, so the state was not saved");
    }
    checkRange("`position`", position, 0, this.tail - 1);
    this.#states.set(stateKey(name, query), { query, state: { position, data } });
  }

  erase(body: unknown): object {
    const given = fieldsOf(body, {
      query: "list",
      positions: "list",
      dry_run: "flag",
      confirm_all: "flag",
      copies_only: "flag",
    });
    if (!given.query === !given.positions) throw invalid("an erasure needs either `positions` or a `query`");
    const query = parseQuery(given.query);
    this.checkQuery(query);
    if (this.isFeed && !given.copies_only) {
      const remedy = 'erase the events in their streams, or add `"copies_only":true`';
      throw invalid(
        `this stream is a feed, so an erasure removes only its copies, and the streams keep the data: ${remedy}`,
      );
    }
    if (!this.isFeed && given.copies_only) throw invalid("this stream holds no copies: leave `copies_only` out");
    const reachesEverybody = itemsOf(query).some(({ tags, stream }) => !tags?.length && !stream);
    if (given.query && reachesEverybody && !given.confirm_all && !given.dry_run) {
      const matched = matchesEverything(query) ? "event" : "event of a type, because one of its items has no tag";
      const remedy = 'name a tag in each item, or, to erase all these events, add `"confirm_all":true`';
      throw invalid(`this query matches every ${matched}: ${remedy} (\`confirmAll\` in TypeScript)`);
    }
    const selected = given.positions ? this.#entriesAt(given.positions) : this.matching(query, 0);
    const entries = selected.filter(({ event }) => !event.erased && event.type !== null);
    const copied = entries.flatMap(({ copy }) => (copy && !copy.event.erased ? copy : []));
    const copies = this.#feed?.exists ? copied.length : 0;
    const numbers = { records: entries.length, copies, searched: this.tail, is_complete: true };
    if (given.dry_run) {
      const named = query.flatMap(({ tags = [] }) => tags);
      const otherTags = entries.flatMap(({ event }) => [...new Set(event.tags)]).filter((tag) => !named.includes(tag));
      return { ...numbers, types: countsOf(entries.map(({ event }) => event.type)), other_tags: countsOf(otherTags) };
    }
    this.#eraseEntries(entries);
    if (this.#feed) this.#feed.#eraseEntries(copied);
    return numbers;
  }

  #entriesAt(positions: readonly unknown[]): Entry[] {
    checkRange("the positions of an erasure", positions.length, 1, BATCH_EVENTS_MAX);
    return [...new Set(positions)].map((position) => {
      const entry = typeof position === "number" && this.#entries[position];
      if (!entry) throw invalid(`the stream has no position ${position}`);
      return entry;
    });
  }

  #eraseEntries(entries: readonly Entry[]): void {
    for (const entry of entries) {
      entry.event = {
        ...entry.event,
        data: undefined,
        data_base64: undefined,
        metadata: { ...entry.origin, "leat-erased": "true" },
        erased: true,
      };
      entry.bytes = bytesOf(entry.event);
    }
    for (const [key, saved] of this.#states) {
      const isTouched = entries.some(
        ({ event }) => event.position <= saved.state.position && matchesQuery(saved.query, event),
      );
      if (isTouched) this.#states.delete(key);
    }
    if (entries.length > 0) this.#beginEdition(entries.map(({ event }) => event.position));
  }

  dropStates(): void {
    this.#states.clear();
    this.#beginEdition([]);
  }

  #beginEdition(erased: readonly number[]): void {
    this.#edition &&= randomId();
    this.#marks.advance(erased);
    this.wakeFollowers();
  }

  #page(read: Read): Page {
    const { query, after, before = Infinity, until, isBackwards, limit: wanted, state: stateName, since } = read;
    const limit = Math.min(wanted ?? BATCH_EVENTS_MAX, LARGE_PAGE_EVENTS_MAX);
    const bytesMax = limit > BATCH_EVENTS_MAX ? LARGE_PAGE_BYTES_MAX : BATCH_BYTES_MAX;
    const mark = this.#edition && this.#marks.current;
    const erased = since === undefined ? undefined : this.#marks.erasedSince(since);
    const state = stateName === undefined ? undefined : this.#states.get(stateKey(stateName, query))?.state;
    const from = Math.max((state?.position ?? after ?? -1) + 1, this.#firstPositionFrom(read.fromTime ?? 0));
    const end = Math.min(before, this.#firstPositionFrom(until ?? Infinity));
    const found = this.matching(query, from, end);
    const events = firstBatch(isBackwards ? found.reverse() : found, limit, bytesMax).map(({ event }) => event);
    // A full page ends at its last event. Any other has searched its whole range.
    const isFull = events.length < found.length || events.length === limit;
    const last = isFull ? events.at(-1)?.position : undefined;
    // As in Leat, `head` and the other small fields follow the events.
    const common = { oldest: 0, history: this.#exists ? this.history : null, edition: this.#edition, mark, erased };
    if (isBackwards) {
      const next = last ?? Math.min(from, end);
      return { state, events, head: positionOrNull(end - 1, after), next, has_more: next > from, ...common };
    }
    const head = last ?? end - 1;
    return {
      state,
      events,
      head: positionOrNull(head, after),
      next: positionOrNull(Math.max(head, from - 1), after),
      has_more: head < end - 1,
      ...common,
    };
  }

  /** The position of the first event with this timestamp or a later one, or else the end of the stream. */
  #firstPositionFrom(timestamp: number): number {
    if (timestamp === Infinity) return this.tail;
    return this.#entries.find(({ event }) => event.timestamp >= timestamp)?.event.position ?? this.tail;
  }

  checkQuery(query: Query): void {
    if (!this.isFeed && namesStream(query)) throw invalid("only a query for a feed can name a `stream`: leave it out");
  }

  checkCursor(after: number | undefined, history: string | undefined): void {
    if (history !== undefined && checkedId("history", history) !== this.history) {
      throw new Refusal(409, "other_history", "the stream has another `history`: read the events again");
    }
    if (after !== undefined && after >= this.tail) {
      throw new Refusal(409, "beyond_end", `\`after\` is ${after}, but the stream has only ${this.tail} positions`, {
        after,
        events: this.tail,
      });
    }
  }

  #checkCondition(items: ConditionItem[], from: number): void {
    const all: ConditionItem[] = items.length > 0 ? items : [{}];
    const excess = all.flatMap((item) => this.matching([item], from)[item.tolerate ?? 0]?.event.position ?? []);
    if (excess.length === 0) return;
    const position = Math.min(...excess);
    throw new Refusal(412, "condition_failed", `the event at position ${position} matches the condition`, { position });
  }

  #repeat(events: Event[], { position, timestamp }: Stored, nowMs: number): Receipt {
    const stored = this.#entries.slice(position, position + events.length).map(({ event }) => event);
    const isStored = (event: Event, index: number) => {
      const earlier = stored[index];
      return earlier?.timestamp === timestamp && earlier.id === event.id && isSameEvent(event, earlier);
    };
    const explain = (reason: string) =>
      `the event at position ${position} has the \`id\` of the first event, but ${reason}`;
    if (!events.every(isStored)) {
      throw new Refusal(409, "id_in_use", explain("its append had other events"), { position });
    }
    const difference = otherDueTime(events, stored, nowMs);
    const message = explain(`another \`due_at\`: ${difference?.text}`);
    if (difference?.kind === "moved") throw new Refusal(409, "id_in_use", message, { position });
    if (events.some((event, index) => stored[index]?.erased && hasData(event))) {
      throw new Refusal(409, "id_in_use", explain(ERASED_DATA), { position, reason: "erased" });
    }
    const receipt = { first: position, last: position + events.length - 1, timestamp, isRepeat: true };
    if (!difference) return receipt;
    return { ...receipt, warning: message, warning_details: [{ code: "other_due_time", position }] };
  }

  #nextChange(waitMs: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve) => {
      const wake = () => {
        clearTimeout(timer);
        this.#followers.delete(wake);
        signal?.removeEventListener("abort", wake);
        resolve();
      };
      const timer = setTimeout(wake, signal?.aborted ? 0 : waitMs);
      this.#followers.add(wake);
      signal?.addEventListener("abort", wake);
    });
  }
}

/** The entries that fit into one page or call. The first one always fits. */
export function firstBatch(entries: Entry[], limit: number, bytesMax = BATCH_BYTES_MAX): Entry[] {
  const batch: Entry[] = [];
  let bytes = 0;
  for (const entry of entries.slice(0, limit)) {
    bytes += entry.bytes;
    if (bytes > bytesMax && batch.length > 0) break;
    batch.push(entry);
  }
  return batch;
}

function hasData({ data, data_base64 }: Event): boolean {
  return data !== undefined || Boolean(data_base64);
}

export function randomId(): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(8)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

function checkedId(name: string, id: string): string {
  if (/^[\da-f]{16}$/.test(id)) return id;
  const message = `\`${name}\` must be the value from a page, got ${JSON.stringify(id)}`;
  throw name === "history" ? new Refusal(422, "invalid", message, { reason: "malformed_history" }) : invalid(message);
}

/** As in Leat, the order of items, types and tags is a part of the key. */
function stateKey(name: string, query: Query): string {
  return JSON.stringify([name, query.map(({ types = [], tags = [], stream }) => [types, tags, stream])]);
}

/** Only a read that has sent -1 gets it back. */
function positionOrNull(position: number, after: number | undefined): number | null {
  return position < 0 && after !== START ? null : position;
}

function countsOf(names: string[]): Record<string, number> {
  const counts = new Map<string, number>();
  for (const name of names) counts.set(name, (counts.get(name) ?? 0) + 1);
  return Object.fromEntries(counts);
}
