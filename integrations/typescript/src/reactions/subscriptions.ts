// Creates, changes and deletes the subscriptions of a stream.

import type { Query } from "../common/types.js";
import { checkArray, checkOptions, checkWholeNumber, hasCode, LeatError } from "../errors.js";
import type { Client } from "../events/client.js";
import { FEED_NAME } from "../events/feed.js";
import type { Reader } from "../events/pages.js";
import { canonicalQuery, matchesEverything } from "../events/queries.js";
import type { Declarations } from "../events/stored-form.js";
import type { Connection } from "../http/connection.js";
import type { SubscribeOptions } from "./types.js";

const OPTIONS = [
  "url",
  "queue",
  "groupByTag",
  "query",
  "changeQuery",
  "delayMs",
  "when",
  "from",
  "parkAfter",
  "batchEvents",
  "batchBytes",
  "timeoutMs",
  "headers",
  "signal",
];

/** A subscription as Leat shows it. */
type Shown = Record<string, unknown> & {
  stream?: string | null;
  queue?: string | null;
  format?: string;
  query?: Query;
  group_by_tag?: string | null;
  position: number;
  when: "arrival" | "due";
  /** Whether it has not chosen `when`, and so stops at a timer that is not yet due. */
  stops_at_timers?: boolean;
};

export class Subscriptions {
  readonly #connection: Connection;
  readonly #declarations: Declarations;
  readonly #reader: Reader;
  readonly #basin: string;
  readonly #stream: string;

  constructor({ connection, declarations, reader, options: { basin, stream } }: Client) {
    this.#declarations = declarations;
    this.#connection = connection;
    this.#reader = reader;
    this.#basin = basin;
    this.#stream = stream;
  }

  async subscribe(name: string, given: SubscribeOptions): Promise<void> {
    checkSubscribeOptions(given);
    const options = { ...given, query: given.query && this.#declarations.expand(given.query) };
    const ensure = async () => {
      const found = await this.#find(name, options.signal);
      return found ? this.#change(name, found, options) : this.#create(name, options);
    };
    // Another process can create or delete the subscription between the two requests.
    const isRace = (error: unknown) =>
      hasCode(error, "resource_already_exists") || hasCode(error, "subscription_not_found");
    await this.#connection.retry(ensure, isRace, options.signal);
  }

  async unsubscribe(name: string, signal: AbortSignal | undefined): Promise<void> {
    const found = await this.#find(name, signal);
    if (!found) return;
    await this.#checkIsOwn(name, found, signal);
    await this.#connection.call({ method: "DELETE", path: this.#pathOf(name), signal });
  }

  async #find(name: string, signal: AbortSignal | undefined): Promise<Shown | undefined> {
    try {
      return (await this.#connection.call<Shown>({ path: this.#pathOf(name), expects: "position", signal })).body;
    } catch (error) {
      if (hasCode(error, "subscription_not_found")) return undefined;
      throw error;
    }
  }

  async #create(name: string, options: SubscribeOptions): Promise<void> {
    const { query, groupByTag, when, signal } = options;
    const fixed = { format: "events", stream: this.#stream, query, group_by_tag: groupByTag, when };
    const body = JSON.stringify({ ...fixed, ...startOf(options), ...settingsOf(options) });
    await this.#connection.call({ method: "PUT", path: this.#pathOf(name), body, expects: "position", signal });
  }

  /** Sends only differences, because each change costs a write and ends the pause after a failed call. */
  async #change(name: string, found: Shown, options: SubscribeOptions): Promise<void> {
    await this.#checkIsOwn(name, found, options.signal);
    checkWhen(name, found, options.when ?? "arrival");
    const fixed = fixedDifference(found, options);
    if (fixed) {
      const remedy =
        `Choose a new name, or call unsubscribe and then subscribe with from: ${found.position}, ` +
        "which is its position now. unsubscribe drops its parked events, so resend those first.";
      const loss = found.when === "due" ? " It also drops the timers that are due, and not yet sent." : "";
      const fact = `The subscription ${JSON.stringify(name)} has ${fixed}, which cannot be changed.`;
      throw new LeatError("other_subscription", `${fact} ${remedy}${loss}`, { position: found.position });
    }
    checkRemovals(name, found, options);
    if (hasOtherQuery(found, options) && !options.changeQuery) throw otherQuery(name, found, options);
    // Resuming would let a trial restore call the real receivers, and would overrule an operator.
    if (found.status === "paused") {
      console.warn(
        `The subscription ${JSON.stringify(name)} is paused, as after a restore. ` +
          "It sends nothing until you resume it in the console.",
      );
    }
    const changes = changesTo(found, options);
    if (changes.length === 0) return;
    const body = JSON.stringify(Object.fromEntries(changes));
    const { signal } = options;
    await this.#connection.call({ method: "PATCH", path: this.#pathOf(name), body, expects: "position", signal });
    const dropped = droppedTypes(found, options.query ?? []);
    if (dropped) console.warn(`The subscription ${JSON.stringify(name)} has a new query. ${dropped}`);
  }

  /** All streams of a basin share the names of subscriptions. One of the feed names no stream. */
  async #checkIsOwn(name: string, { stream }: Shown, signal: AbortSignal | undefined): Promise<void> {
    if (stream === this.#stream) return;
    if (!stream && ((await this.#reader.isFeed({ signal })) ?? this.#stream === FEED_NAME)) return;
    const followed = stream ? `the stream ${JSON.stringify(stream)}` : "the feed";
    throw new LeatError(
      "other_subscription",
      `The subscription ${JSON.stringify(name)} follows ${followed}, not ${JSON.stringify(this.#stream)}.`,
    );
  }

  #pathOf(name: string): string {
    if (typeof name !== "string" || !/^(?!\.)[\w.:-]{1,128}$/.test(name)) {
      const rule = 'must have 1 to 128 letters, digits, "-", "_", "." or ":", and no dot at its start';
      throw new TypeError(`The name of a subscription ${rule}, but is ${JSON.stringify(name)}.`);
    }
    return `basins/${encodeURIComponent(this.#basin)}/subscriptions/${name}`;
  }
}

/** The first position of a new subscription, and the history to which it belongs. */
function startOf({ from = "end" }: SubscribeOptions): { position?: number; history?: string } {
  if (from === "end") return {};
  if (from === "start") return { position: 0 };
  if (isPosition(from)) return { position: from };
  const { position, history } = from ?? {};
  if ((position === null || isPosition(position)) && (history === null || typeof history === "string")) {
    return { position: (position ?? -1) + 1, history: history ?? undefined };
  }
  throw new TypeError(`from must be "start", "end", a cursor or a position, but is ${JSON.stringify(from)}.`);
}

function isPosition(value: unknown): value is number {
  return Number.isSafeInteger(value) && Number(value) >= 0;
}

/** The fields that Leat can change later. */
function settingsOf(options: SubscribeOptions): Record<string, unknown> {
  const { url, queue, delayMs, parkAfter, batchEvents, batchBytes, timeoutMs, headers } = options;
  const limits = { park_after: parkAfter, batch_events: batchEvents, batch_bytes: batchBytes, timeout_ms: timeoutMs };
  return { url, queue, delay_ms: delayMs || undefined, headers, ...limits };
}

/**
 * Missing settings stay as an operator may have set them. Leat does not show headers, so they always differ.
 */
function changesTo(found: Shown, options: SubscribeOptions): [string, unknown][] {
  const wanted: Record<string, unknown> = { ...settingsOf(options), delay_ms: options.delayMs || null };
  // Leat shows the URL of a queue that was given by its name.
  if (found.queue?.endsWith(`/${options.queue}`)) delete wanted.queue;
  if (hasOtherQuery(found, options)) wanted.query = options.query ?? [];
  const changes = Object.entries(wanted).filter(
    ([field, value]) => value !== undefined && value !== (found[field] ?? null),
  );
  // Leat also shows `arrival` for a subscription that has not chosen it. A new query can make that choice matter.
  const choosesArrival = options.when === "arrival" && (found.stops_at_timers || "query" in wanted);
  return choosesArrival ? [...changes, ["when", "arrival"]] : changes;
}

/** The usual advice, to subscribe again from the same position, would lose timers or send deadlines early. */
function checkWhen(name: string, { when, position }: Shown, wanted: string): void {
  if (when === wanted) return;
  const fact = `The subscription ${JSON.stringify(name)} has when: "${when}", which cannot be changed.`;
  const remedy = "Pass that, or choose a new name, and keep this one until it has sent its waiting events.";
  throw new LeatError("other_subscription", `${fact} ${remedy}`, { position });
}

/** A call that leaves the delay or the query out may mean to keep it or to remove it, so it must say which. */
function checkRemovals(name: string, found: Shown, { delayMs, query }: SubscribeOptions): void {
  const refusal = (text: string) =>
    new LeatError("other_subscription", `The subscription ${JSON.stringify(name)} ${text}`, {
      position: found.position,
    });
  if (found.delay_ms && delayMs === undefined) {
    const remedy = "Pass the delay in each call. To remove it, and send all waiting events now, pass delayMs: 0.";
    throw refusal(`has a delay of ${found.delay_ms} ms, and this call has no delayMs. ${remedy}`);
  }
  if (query === undefined && !matchesEverything(found.query ?? [])) {
    const remedy = "Pass the query in each call. To get all events, pass query: [] and changeQuery: true.";
    throw refusal(`has the query ${JSON.stringify(found.query)}, and this call has none. ${remedy}`);
  }
}

function hasOtherQuery(found: Shown, { query = [] }: SubscribeOptions): boolean {
  return canonicalQuery(found.query ?? []) !== canonicalQuery(query);
}

function otherQuery(name: string, found: Shown, { query = [] }: SubscribeOptions): LeatError {
  const fact =
    `The subscription ${JSON.stringify(name)} has the query ${JSON.stringify(found.query ?? [])}, ` +
    `and this call needs ${JSON.stringify(query)}, which has all stored names of its types.`;
  const remedy =
    "To change it, pass changeQuery: true. It then goes on as with " +
    `from: ${found.position}, its position now, and keeps its parked events.`;
  const message = [fact, droppedTypes(found, query), remedy].filter(Boolean).join(" ");
  return new LeatError("other_subscription", message, { position: found.position });
}

/** Describes the types that a new query no longer names. After a rollback, these are the names of a later release. */
function droppedTypes(found: Shown, query: NonNullable<SubscribeOptions["query"]>): string | undefined {
  const hasAllTypes = query.length === 0 || query.some(({ types }) => !types?.length);
  const kept = query.flatMap(({ types }) => types ?? []);
  const dropped = (found.query ?? []).flatMap(({ types }) => types ?? []).filter((type) => !kept.includes(type));
  if (hasAllTypes || dropped.length === 0) return undefined;
  const fact = `With the new query, events of the types ${JSON.stringify([...new Set(dropped)])} are never sent.`;
  return `${fact} If a later release of your application has added these names, this one needs them, too.`;
}

/** Describes a setting of the subscription that differs from the options, and that Leat cannot change. */
function fixedDifference(found: Shown, { url, groupByTag }: SubscribeOptions): string | undefined {
  if (Boolean(found.url) !== (url !== undefined)) {
    return found.url ? "a url instead of a queue" : "a queue instead of a url";
  }
  if (found.format !== "events") return 'the format "records"';
  if ((found.group_by_tag ?? undefined) !== (groupByTag ?? undefined)) {
    return `groupByTag ${JSON.stringify(found.group_by_tag ?? null)}`;
  }
  return undefined;
}

function checkSubscribeOptions(options: SubscribeOptions): void {
  checkOptions("subscribe", options, OPTIONS);
  const { url, queue, query = [], changeQuery = false, when = "arrival" } = options;
  if ((url === undefined) === (queue === undefined)) throw new TypeError("subscribe needs either a url or a queue.");
  checkArray(query, "query");
  if (typeof changeQuery !== "boolean") throw new TypeError("changeQuery must be true or false.");
  if (when !== "arrival" && when !== "due") {
    throw new TypeError(`when must be "arrival" or "due", but is ${JSON.stringify(when)}.`);
  }
  if (when === "due" && options.delayMs) throw new TypeError('when: "due" excludes delayMs. Add the delay to dueAt.');
  startOf(options);
  // JSON turns NaN into null, which would remove the setting.
  for (const name of ["delayMs", "parkAfter", "batchEvents", "batchBytes", "timeoutMs"] as const) {
    checkWholeNumber(name, options[name], 0);
  }
}
