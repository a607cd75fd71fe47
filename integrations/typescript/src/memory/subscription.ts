// One subscription in memory: its settings, its position and its next batch.

import { utf8 } from "../common/bytes.js";
import type { Query } from "../common/types.js";
import { describeDueTime } from "../events/due-time.js";
import { Agenda } from "./agenda.js";
import type { Item, When } from "./agenda.js";
import { BATCH_EVENTS_MAX, checkRange, fieldsOf, invalid, malformed, parseQuery, required } from "./checks.js";
import type { Clock } from "./clock.js";
import { firstBatch } from "./log.js";
import type { Entry, Log, Stored } from "./log.js";

const MESSAGE_BYTES_MAX = 256 << 10;
/** Room for the fields of a body that surround its events. */
const ENVELOPE_BYTES = 512;
const DELAY_MS_MAX = 3_660 * 86_400_000;
/** Headers that Leat or the connection sets. */
const OWN_HEADERS = [
  /^(connection|expect|host|keep-alive|te|trailer|transfer-encoding|upgrade|content-.*)$/i,
  /^(webhook-.*|leat-attempt|leat-timeout-ms)$/i,
];

const CHANGEABLE = {
  url: "text",
  queue: "text",
  delay_ms: "number",
  batch_events: "number",
  batch_bytes: "number",
  timeout_ms: "number",
  park_after: "number",
  headers: "map",
} as const;
const FIXED = { format: "text", stream: "text", query: "list", group_by_tag: "text", when: "text" } as const;
const START = { position: "number", history: "text" } as const;

type Fixed = { format: string; stream: string; query: Query; group_by_tag: string | undefined; when: When };
type Settings = ReturnType<typeof fieldsOf<typeof CHANGEABLE>>;

/** The body of a call or message, the positions of its events, the one after them, and the attempt of the first. */
export type Call = { body: string; positions: number[]; nextPosition: number; attempt: number };

export class Subscription {
  readonly name: string;
  settings: Settings;
  /** The positions of the events that the receiver has refused for good. */
  readonly parked: number[] = [];
  readonly #basin: string;
  readonly #fixed: Fixed;
  readonly #log: Log;
  readonly #clock: Clock;
  readonly #agenda: Agenda;
  /** Without `when`, it stops at a timer that is not yet due, if its query names that type. */
  #hasChosenWhen: boolean;
  /** The calls that have failed since an event was done. */
  #failures = 0;
  /** The time of its creation, last change or last call. No call is dated earlier. */
  #activeMs: number;

  constructor(basin: string, name: string, body: unknown, clock: Clock, logOf: (stream: string) => Log) {
    const fields = fieldsOf(body, { ...CHANGEABLE, ...FIXED, ...START });
    const { format, stream, query, group_by_tag, when = "arrival", position, history, ...settings } = fields;
    if (settings.url === undefined && settings.queue === undefined) throw malformed("missing field `url` or `queue`");
    if (format !== "events") throw invalid('a subscription in memory needs `"format":"events"`');
    if (when !== "arrival" && when !== "due") throw malformed("`when` must be `arrival` or `due`");
    this.name = name;
    this.#basin = basin;
    this.#hasChosenWhen = fields.when !== undefined;
    this.#fixed = { format, stream: required(stream, "stream"), query: parseQuery(query), group_by_tag, when };
    this.#log = logOf(this.#fixed.stream);
    this.#log.checkQuery(this.#fixed.query);
    this.settings = checked(settings, this.#fixed, this.#log);
    this.#log.checkCursor(undefined, history);
    checkRange("`position`", position, 0, this.#log.tail);
    this.#agenda = new Agenda(this.#log, when, position ?? this.#log.tail, clock.nowMs);
    this.#clock = clock;
    this.#activeMs = clock.nowMs;
  }

  hasSettingsOf(other: Subscription): boolean {
    return JSON.stringify([this.#fixed, this.settings]) === JSON.stringify([other.#fixed, other.settings]);
  }

  change(body: unknown): void {
    const { query, when, ...changes } = fieldsOf(body, { ...CHANGEABLE, query: FIXED.query, when: FIXED.when });
    if (when !== undefined && (when !== "arrival" || this.#fixed.when !== "arrival")) {
      throw invalid("`when` cannot be changed");
    }
    const removed = Object.entries(body as object).flatMap(([field, value]) => (value === null ? [field] : []));
    const nextQuery = query || removed.includes("query") ? parseQuery(query) : undefined;
    if (nextQuery) this.#log.checkQuery(nextQuery);
    const isNewUrl = changes.url !== undefined && changes.url !== this.settings.url;
    if (isNewUrl && Object.keys(this.settings.headers ?? {}).length > 0 && !changes.headers) {
      throw invalid("a new `url` needs the `headers` again, or `{}` to remove them");
    }
    const removals = Object.fromEntries(
      removed.filter((field) => field !== "query").map((field) => [field, undefined]),
    );
    const settings = checked({ ...this.settings, ...changes, ...removals }, this.#fixed, this.#log);
    if (nextQuery) {
      this.#skipOthers();
      this.#fixed.query = nextQuery;
    }
    this.settings = settings;
    this.#hasChosenWhen ||= when !== undefined;
    this.#activeMs = this.#clock.nowMs;
  }

  describe(): object {
    return {
      name: this.name,
      ...this.#fixed,
      ...this.settings,
      stream: this.#log.isFeed ? null : this.#fixed.stream,
      headers: undefined,
      stops_at_timers: this.#typesOfStop.length > 0 || undefined,
      position: this.#agenda.position,
      tail: this.#log.tail,
    };
  }

  /** When Leat would make the next call. A call that has failed is repeated at the present time. */
  get nextCallMs(): number {
    const first = this.#agenda.items.find((item) => this.#matchOf(item));
    if (!first) return Infinity;
    return Math.max(
      this.#dueMsOf(first),
      this.#stopMsOf(first),
      this.#failures > 0 ? this.#clock.nowMs : this.#activeMs,
    );
  }

  /** Says why the subscription has stopped, if its next event is a timer for which it has not chosen `when`. */
  get stop(): string | undefined {
    const first = this.#dueAt(this.#clock.nowMs).find((item) => this.#matchOf(item));
    if (!first || this.#stopMsOf(first) <= this.#clock.nowMs) return undefined;
    const dueTime = describeDueTime(this.#stopMsOf(first));
    const timer = `the timer at position ${first.position}, which is not due until ${dueTime}`;
    const remedy =
      'To get timers at their due times, subscribe with when: "due". To get them at once, pass when: "arrival".';
    return `The subscription ${JSON.stringify(this.name)} has stopped at ${timer}. ${remedy}`;
  }

  /** Returns the call with the events that are due at `nextCallMs`. An event must be waiting. */
  beginCall(): Call {
    const { queue, batch_events = BATCH_EVENTS_MAX, batch_bytes = Infinity } = this.settings;
    this.#activeMs = this.nextCallMs;
    const items = this.#dueAt(this.#activeMs);
    const end = items.findIndex((item) => this.#stopMsOf(item) > this.#activeMs);
    const due = (end < 0 ? items : items.slice(0, end)).flatMap((item) => this.#matchOf(item) ?? []);
    const room = Math.min(batch_bytes, queue ? MESSAGE_BYTES_MAX : Infinity) - ENVELOPE_BYTES;
    const events: Stored[] = [];
    let bytes = 0;
    for (const { event, origin } of firstBatch(due, queue ? 1 : batch_events)) {
      const sent = jsonBytes(event) > room ? referenceTo(event, origin) : event;
      bytes += jsonBytes(sent) + 1;
      if (bytes > room && events.length > 0) break;
      events.push(sent);
    }
    const when = this.#fixed.when === "due" ? "due" : undefined;
    const nextPosition = when ? this.#log.tail : events.at(-1)!.position + 1;
    const { history } = this.#log;
    const sender = { subscription_id: this.name, basin: this.#basin, feed: history, history };
    const body = JSON.stringify({ ...sender, when, next_position: nextPosition, events });
    return { body, positions: events.map(({ position }) => position), nextPosition, attempt: this.#failures + 1 };
  }

  /** Counts the events at these positions as done. */
  acknowledge(positions: readonly number[]): void {
    if (positions.length > 0) this.#failures = 0;
    this.#agenda.pass(positions);
    this.#skipOthers();
  }

  countFailure(): void {
    this.#failures++;
  }

  #matchOf({ position }: Item): Entry | undefined {
    return this.#log.matching(this.#fixed.query, position, position + 1)[0];
  }

  get #typesOfStop(): string[] {
    return this.#hasChosenWhen ? [] : this.#fixed.query.flatMap(({ types = [] }) => types);
  }

  /** The time until which the subscription stops at an event, or 0. */
  #stopMsOf(item: Item): number {
    const event = this.#matchOf(item)?.event;
    return event && this.#typesOfStop.includes(event.type) ? (event.due_at ?? 0) : 0;
  }

  #dueMsOf({ timeMs }: Item): number {
    return timeMs + (this.settings.delay_ms ?? 0);
  }

  #dueAt(timeMs: number): Item[] {
    return this.#agenda.items.filter((item) => this.#dueMsOf(item) <= timeMs);
  }

  /** Passes the events that are due and do not match, as Leat has done by now. */
  #skipOthers(): void {
    const due = this.#dueAt(this.#clock.nowMs);
    const firstMatch = due.findIndex((item) => this.#matchOf(item));
    const others = firstMatch < 0 ? due : due.slice(0, firstMatch);
    this.#agenda.pass(others.map(({ position }) => position));
  }
}

function checked(settings: Settings, { group_by_tag: groupByTag, when }: Fixed, log: Log): Settings {
  const { url, queue, headers = {} } = settings;
  if ((url === undefined) === (queue === undefined)) throw invalid("give either `url` or `queue`");
  if (url !== undefined && !(URL.canParse(url) && /^https?:/i.test(url))) {
    throw invalid("`url` must be an address with http or https");
  }
  if (groupByTag !== undefined && !queue?.endsWith(".fifo")) {
    throw invalid("`group_by_tag` needs a `queue` whose name ends with `.fifo`");
  }
  for (const name of Object.keys(headers)) {
    if (queue !== undefined) throw invalid("only a subscription with a `url` has `headers`");
    if (OWN_HEADERS.some((pattern) => pattern.test(name))) {
      throw invalid(`\`headers\`: ${JSON.stringify(name)} is reserved for Leat and the connection`);
    }
  }
  if (when === "due" && settings.delay_ms) throw invalid('`"when":"due"` excludes `delay_ms`');
  if (log.isFeed && settings.delay_ms) throw invalid("a subscription of the feed has no `delay_ms`: use a timer");
  checkRange("`delay_ms`", settings.delay_ms, 0, DELAY_MS_MAX);
  checkRange("`batch_events`", settings.batch_events, 1, BATCH_EVENTS_MAX);
  checkRange("`batch_bytes`", settings.batch_bytes, 4_096, 8 << 20);
  checkRange("`timeout_ms`", settings.timeout_ms, 1_000, 30_000);
  checkRange("`park_after`", settings.park_after, 1, 10_000);
  return settings;
}

/** As in Leat, a reference to a copy keeps the metadata that names the original. */
function referenceTo(event: Stored, origin: Stored["metadata"]): Stored & { reference: true } {
  return { ...event, data: undefined, data_base64: undefined, metadata: origin, reference: true };
}

function jsonBytes(value: unknown): number {
  return utf8(JSON.stringify(value)).length;
}
