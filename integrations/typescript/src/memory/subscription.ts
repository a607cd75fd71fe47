// One subscription in memory: its settings, its position and its next batch.

import { utf8 } from "../common/bytes.js";
import type { Query } from "../common/types.js";
import { BATCH_EVENTS_MAX, checkRange, fieldsOf, invalid, malformed, parseQuery, required } from "./checks.js";
import { firstBatch } from "./log.js";
import type { Log, Stored } from "./log.js";

const MESSAGE_BYTES_MAX = 256 << 10;
/** Room for the fields of a body that surround its events. */
const ENVELOPE_BYTES = 512;
const DELAY_MS_MAX = 3_660 * 86_400_000;
/** Headers that Leat or the connection sets. */
const OWN_HEADER =
  /^(connection|expect|host|keep-alive|te|trailer|transfer-encoding|upgrade|content-.*|webhook-.*|leat-timeout-ms)$/i;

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
const FIXED = { format: "text", stream: "text", query: "list", group_by_tag: "text" } as const;
const START = { position: "number", history: "text" } as const;

type Settings = ReturnType<typeof fieldsOf<typeof CHANGEABLE>>;

/** The body of a call or message, the positions of its events, and the position that follows them. */
export type Call = { body: string; positions: number[]; nextPosition: number };

export class Subscription {
  readonly name: string;
  /** The first position that was not delivered yet. */
  position: number;
  settings: Settings;
  /** The positions of the events that the receiver has refused for good. */
  readonly parked: number[] = [];
  readonly #basin: string;
  readonly #fixed: { format: string; stream: string; query: Query; group_by_tag: string | undefined };
  readonly #log: Log;

  constructor(basin: string, name: string, body: unknown, logOf: (stream: string) => Log) {
    const fields = fieldsOf(body, { ...CHANGEABLE, ...FIXED, ...START });
    const { format, stream, query, group_by_tag, position, history, ...settings } = fields;
    if (settings.url === undefined && settings.queue === undefined) throw malformed("missing field `url` or `queue`");
    if (format !== "events") throw invalid('a subscription in memory needs `"format":"events"`');
    this.name = name;
    this.settings = checked(settings, group_by_tag);
    this.#basin = basin;
    this.#fixed = { format, stream: required(stream, "stream"), query: parseQuery(query), group_by_tag };
    this.#log = logOf(this.#fixed.stream);
    this.#log.checkCursor(undefined, history);
    checkRange("`position`", position, 0, this.#log.tail);
    this.position = position ?? this.#log.tail;
  }

  hasSettingsOf(other: Subscription): boolean {
    return JSON.stringify([this.#fixed, this.settings]) === JSON.stringify([other.#fixed, other.settings]);
  }

  change(body: unknown): void {
    const { query, ...changes } = fieldsOf(body, { ...CHANGEABLE, query: FIXED.query });
    const nextQuery = query ? parseQuery(query) : this.#fixed.query;
    const isNewUrl = changes.url !== undefined && changes.url !== this.settings.url;
    if (isNewUrl && Object.keys(this.settings.headers ?? {}).length > 0 && !changes.headers) {
      throw invalid("a new `url` needs the `headers` again, or `{}` to remove them");
    }
    const removals = Object.entries(body as object).flatMap(([field, value]) =>
      value === null ? [[field, undefined]] : [],
    );
    this.settings = checked(
      { ...this.settings, ...changes, ...Object.fromEntries(removals) },
      this.#fixed.group_by_tag,
    );
    if (!query) return;
    // Leat has already passed the events that the former query does not match.
    this.position = this.#log.matching(this.#fixed.query, this.position)[0]?.event.position ?? this.#log.tail;
    this.#fixed.query = nextQuery;
  }

  describe(): object {
    return {
      name: this.name,
      ...this.#fixed,
      ...this.settings,
      headers: undefined,
      position: this.position,
      tail: this.#log.tail,
    };
  }

  /** The next call, if an event is due. */
  nextCall(nowMs: number): Call | undefined {
    const { queue, delay_ms = 0, batch_events = BATCH_EVENTS_MAX, batch_bytes = Infinity } = this.settings;
    const due = this.#log
      .matching(this.#fixed.query, this.position)
      .filter(({ arrivalMs }) => arrivalMs + delay_ms <= nowMs);
    const room = Math.min(batch_bytes, queue ? MESSAGE_BYTES_MAX : Infinity) - ENVELOPE_BYTES;
    const events: Stored[] = [];
    let bytes = 0;
    for (const { event } of firstBatch(due, queue ? 1 : batch_events)) {
      const sent = jsonBytes(event) > room ? referenceTo(event) : event;
      bytes += jsonBytes(sent) + 1;
      if (bytes > room && events.length > 0) break;
      events.push(sent);
    }
    const last = events.at(-1);
    if (!last) return undefined;
    const nextPosition = last.position + 1;
    const { history } = this.#log;
    const sender = { subscription_id: this.name, basin: this.#basin, feed: history, history };
    const body = JSON.stringify({ ...sender, next_position: nextPosition, events });
    return { body, positions: events.map(({ position }) => position), nextPosition };
  }
}

function checked(settings: Settings, groupByTag: string | undefined): Settings {
  const { url, queue, headers = {} } = settings;
  if (url !== undefined && queue !== undefined) throw invalid("give either `url` or `queue`");
  if (url !== undefined && !(URL.canParse(url) && /^https?:/i.test(url))) {
    throw invalid("`url` must be an address with http or https");
  }
  if (groupByTag !== undefined && !queue?.endsWith(".fifo")) {
    throw invalid("`group_by_tag` needs a `queue` whose name ends with `.fifo`");
  }
  for (const name of Object.keys(headers)) {
    if (queue !== undefined) throw invalid("only a subscription with a `url` has `headers`");
    if (OWN_HEADER.test(name)) {
      throw invalid(`\`headers\`: ${JSON.stringify(name)} is reserved for Leat and the connection`);
    }
  }
  checkRange("`delay_ms`", settings.delay_ms, 0, DELAY_MS_MAX);
  checkRange("`batch_events`", settings.batch_events, 1, BATCH_EVENTS_MAX);
  checkRange("`batch_bytes`", settings.batch_bytes, 4_096, 8 << 20);
  checkRange("`timeout_ms`", settings.timeout_ms, 1_000, 30_000);
  checkRange("`park_after`", settings.park_after, 1, 10_000);
  return settings;
}

function referenceTo(event: Stored): Stored & { reference: true } {
  return { ...event, data: undefined, data_base64: undefined, metadata: undefined, reference: true };
}

function jsonBytes(value: unknown): number {
  return utf8(JSON.stringify(value)).length;
}
