// The routes of Leat that the client uses, on streams in memory.

import type { Query } from "../common/types.js";
import { FEED_NAME } from "../events/feed.js";
import { FOREVER } from "../events/setup.js";
import { Basin } from "./basin.js";
import { attempt, fieldsOf, invalid, malformed, parseQuery, Refusal, required, START, taken } from "./checks.js";
import type { Clock } from "./clock.js";
import { Links } from "./links.js";
import type { Log, Read } from "./log.js";
import { isMark } from "./marks.js";
import { Subscription } from "./subscription.js";

const RANGE_PARAMETERS = ["after", "before", "from_time", "until", "history", "backwards", "limit"];
const READ_PARAMETERS = ["basin", "link", "query", ...RANGE_PARAMETERS, "wait", "max_age_ms", "state", "since"];
/** The only kind of feed in memory is the one that `setUp` enables. */
const FEED = { name: FEED_NAME, bodies: true, history: true, ...FOREVER, state: "active" };

/** `path` has the decoded segments after `/v1/`. */
export type Call = {
  method: string;
  path: string[];
  parameters: URLSearchParams;
  body: unknown;
  signal: AbortSignal | undefined;
};

export class Routes {
  readonly #basins = new Map<string, Basin>();
  readonly #links = new Links();
  readonly #clock: Clock;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  get subscriptions(): Subscription[] {
    return [...this.#basins.values()].flatMap(({ subscriptions }) => [...subscriptions.values()]);
  }

  /** Creates a stream or the feed, and its basin, as far as they are missing. */
  ensureStream(basinName: string, stream: string): void {
    if (!this.#basins.has(basinName)) this.#createBasin(basinName);
    const basin = this.#basin(basinName);
    if (stream === FEED_NAME) {
      basin.enableFeed();
      basin.createsOnAppend = true;
    }
    if (!basin.has(stream)) basin.createStream(stream);
  }

  /** Lets all reads that wait check their links again. */
  wakeFollowers(): void {
    for (const basin of this.#basins.values()) basin.wakeFollowers();
  }

  /** Throws a `Refusal` for any answer that is no success. */
  async answer(call: Call): Promise<Response> {
    const { method, path, parameters, body } = call;
    const [collection, name = "", ...rest] = path;
    const route = `${method} ${[collection, ...(path.length > 1 ? ["*"] : []), ...rest].join("/")}`;
    const basin = parameters.get("basin") ?? "";
    const reads = route === "POST streams/*/events/query" && (body as { reads?: unknown } | null)?.reads;
    if (Array.isArray(reads)) {
      const pages = await Promise.all(reads.map((read) => this.#pageOrNull(basin, name, call, read)));
      return Response.json({ pages });
    }
    if (route === "GET streams/*/events" || route === "POST streams/*/events/query") {
      return this.#read(basin, name, call);
    }
    if (parameters.has("link")) throw new Refusal(403, "permission_denied", "a link permits only to read events");
    if (collection === "basins" && rest[0] === "subscriptions" && rest[1]) {
      return this.#subscription(name, rest[1], call);
    }
    switch (route) {
      case "POST basins": {
        const given = fieldsOf(body, { basin: "text", config: "any" });
        this.#createBasin(required(given.basin, "basin"), Object(given.config));
        return Response.json({}, { status: 201 });
      }
      case "GET basins/*":
        return Response.json({ create_stream_on_append: this.#basin(name).createsOnAppend });
      case "GET basins/*/feed":
        if (!this.#basin(name).hasFeed) throw new Refusal(404, "feed_not_found", `basin \`${name}\` has no feed`);
        return Response.json(FEED);
      case "PUT basins/*/feed":
        checkFeed(body);
        this.#basin(name).enableFeed();
        return Response.json(FEED);
      case "POST streams":
        this.#basin(basin).createStream(required(fieldsOf(body, { stream: "text", config: "any" }).stream, "stream"));
        return Response.json({}, { status: 201 });
      case "GET streams/*":
        this.#log(basin, name);
        return Response.json(FOREVER);
      case "POST streams/*/events": {
        const { isRepeat, ...receipt } = this.#basin(basin).append(name, body);
        return Response.json(receipt, { headers: isRepeat ? { "leat-repeat": "true" } : {} });
      }
      case "PUT streams/*/state":
        this.#log(basin, name).saveState(body);
        return new Response(null, { status: 204 });
      case "DELETE streams/*/state":
        this.#log(basin, name).dropStates();
        return new Response(null, { status: 204 });
      case "POST streams/*/erase":
        return Response.json(this.#log(basin, name).erase(body));
      case "POST links":
        return Response.json(this.#links.issue(body, this.#clock.nowMs), { status: 201 });
      default:
        throw lacking(call);
    }
  }

  async #read(basin: string, stream: string, { method, parameters, body, signal }: Call): Promise<Response> {
    const query =
      method === "POST" ? parseQuery(required(fieldsOf(body, { query: "list" }).query, "query")) : queryIn(parameters);
    const read = parseRead(parameters, query);
    const link = parameters.get("link");
    if (link !== null) {
      const permit = () => this.#links.permit(link, { basin, stream, query }, this.#clock.nowMs);
      read.query = permit();
      read.checkAccess = permit;
      read.state = undefined;
    }
    const log = this.#basin(basin).logForRead(stream, query);
    if (parameters.has("types") && !log.isFeed) throw invalid("`types` filters a feed, and this stream is none");
    return Response.json(await log.read(read, signal));
  }

  /** Answers one of several reads. After `null`, the client sends it alone, and gets the refusal. */
  async #pageOrNull(basin: string, stream: string, call: Call, read: Record<string, unknown>): Promise<unknown> {
    const { query, ...fields } = read;
    const parameters = new URLSearchParams(call.parameters);
    for (const [name, value] of Object.entries(fields)) {
      if (value !== null) parameters.set(name, String(value));
    }
    try {
      const response = await this.#read(basin, stream, { ...call, parameters, body: { query } });
      return await response.json();
    } catch (error) {
      if (error instanceof Refusal) return null;
      throw error;
    }
  }

  #subscription(basin: string, name: string, call: Call): Response {
    const { subscriptions } = this.#basin(basin);
    const found = subscriptions.get(name);
    if (call.method === "DELETE") {
      subscriptions.delete(name);
      return new Response(null, { status: 204 });
    }
    if (call.method === "PUT") {
      const created = new Subscription(basin, name, call.body, this.#clock, (stream) => this.#log(basin, stream));
      if (found && !found.hasSettingsOf(created)) throw taken(`subscription \`${name}\``);
      subscriptions.set(name, found ?? created);
      return Response.json((found ?? created).describe(), { status: found ? 200 : 201 });
    }
    if (!found) throw new Refusal(404, "subscription_not_found", `subscription \`${name}\` does not exist`);
    if (call.method === "PATCH") found.change(call.body);
    else if (call.method !== "GET") throw lacking(call);
    return Response.json(found.describe());
  }

  #createBasin(name: string, config: { create_stream_on_append?: boolean } = {}): void {
    if (!/^[a-z\d][a-z\d-]{6,46}[a-z\d]$/.test(name)) {
      throw malformed(
        `a basin name must have 8 to 48 characters of a-z, 0-9 and "-", without "-" at its ends, ` +
          `got ${JSON.stringify(name)}`,
      );
    }
    if (this.#basins.has(name)) throw taken(`basin \`${name}\``);
    this.#basins.set(name, new Basin(this.#clock, config.create_stream_on_append === true));
  }

  #basin(name: string): Basin {
    const basin = this.#basins.get(name);
    if (!basin) throw new Refusal(404, "basin_not_found", `basin \`${name}\` does not exist`);
    return basin;
  }

  #log(basin: string, name: string): Log {
    return this.#basin(basin).log(name);
  }
}

function checkFeed(body: unknown): void {
  const { history, retention_policy } = fieldsOf(body, { history: "flag", retention_policy: "any" });
  if (!history || !retention_policy) throw invalid('a feed in memory needs `"history":true` and a `retention_policy`');
}

function queryIn(parameters: URLSearchParams): Query {
  const json = parameters.get("query") ?? "[]";
  try {
    return parseQuery(fieldsOf({ query: attempt(() => JSON.parse(json)) ?? json }, { query: "list" }).query);
  } catch (error) {
    throw error instanceof Refusal && error.status === 400
      ? badParameter(`query parameter \`query\`: ${error.message}`)
      : error;
  }
}

function parseRead(parameters: URLSearchParams, query: Query): Read {
  for (const name of parameters.keys()) {
    // The client sends this filter only in an empty read, to recognise a feed.
    if (name === "types" && parameters.get("before") === "0") continue;
    if (!READ_PARAMETERS.includes(name)) throw badParameter(`a store in memory lacks the query parameter \`${name}\``);
  }
  const after = parameters.get("after") === String(START) ? START : numberIn(parameters, "after");
  const [before, fromTime, until, limit, waitSecs] = ["before", "from_time", "until", "limit", "wait"].map((name) =>
    numberIn(parameters, name),
  );
  const isBackwards = parameters.get("backwards") === "true";
  const state = parameters.get("state") ?? undefined;
  if (limit === 0) throw invalid("query parameter `limit` must be at least 1, got 0");
  if (state !== undefined && (isBackwards || (after ?? START) !== START || (before ?? waitSecs) !== undefined)) {
    throw invalid("`state` cannot be combined with `after`, `before`, `backwards` or `wait`, except for `after=-1`");
  }
  if ((fromTime ?? until) !== undefined && (state ?? waitSecs) !== undefined) {
    throw invalid("`from_time` and `until` cannot be combined with `state` or `wait`");
  }
  const since = parameters.get("since") ?? undefined;
  if (since !== undefined && !isMark(since)) throw badParameter(`\`since\` must be a \`mark\`, got \`${since}\``);
  if (since !== undefined && state !== undefined) throw badParameter("`since` cannot be combined with `state`");
  const history = parameters.get("history") || undefined;
  return { query, after, before, fromTime, until, limit, waitSecs, isBackwards, state, since, history };
}

function numberIn(parameters: URLSearchParams, name: string): number | undefined {
  const text = parameters.get(name);
  if (text === null) return undefined;
  if (!/^\d+$/.test(text)) throw badParameter(`query parameter \`${name}\` must be a whole number, got \`${text}\``);
  return Number(text);
}

function badParameter(message: string): Refusal {
  return new Refusal(400, "bad_query", message);
}

function lacking({ method, path }: Call): Refusal {
  return new Refusal(
    404,
    "not_supported",
    `a store in memory has only the routes that the client uses, and lacks ${method} /v1/${path.join("/")}`,
  );
}
