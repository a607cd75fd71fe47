// A store in memory for unit tests. It replaces only `fetch`, so all logic of the client is the real one.

import { toBase64Url, utf8 } from "../common/bytes.js";
import { shareClass } from "../common/shared.js";
import type { AnyEvent, Options } from "../common/types.js";
import type { DeclaredEvents } from "../events/define.js";
import type { SqsAnswer, SqsEvent } from "../reactions/types.js";
import { EventStream } from "../stream.js";
import { attempt, malformed, Refusal } from "./checks.js";
import { Clock } from "./clock.js";
import { randomId } from "./log.js";
import { Routes } from "./routes.js";
import type { Call, Subscription } from "./subscription.js";

/** Calls at one time after which `deliver` gives up, because reactions seem to cause each other without end. */
const CALLS_MAX = 10_000;
const DEFAULT_TIMEOUT_MS = 30_000;

/** `passed` has the positions that will not come again. */
type Outcome = { passed: number[]; parked?: number; hasFailed: boolean };

/**
 * Has the events, states, erasures, links, feeds and subscriptions of Leat. It keeps all events, and checks no tokens.
 * It allows any address for a receiver, and parks an event only after a `BadEventError`.
 */
export class MemoryStore {
  readonly #clock = new Clock();
  readonly #routes = new Routes(this.#clock);
  readonly #keyId = randomId();
  #keyPair: Promise<CryptoKeyPair> | undefined;

  /** The option `fetch` for a client. It ignores the host of the URL, and sends nothing. */
  readonly fetch = async (url: string, { method = "GET", body, signal }: RequestInit = {}): Promise<Response> => {
    signal?.throwIfAborted();
    const { pathname, searchParams: parameters } = new URL(url);
    const path = pathname
      .replace(/^.*?(\/v1)+\//, "")
      .split("/")
      .map(decodeURIComponent);
    if (path.join("/") === "stream/__ds/jwks.json") return Response.json({ keys: [await this.#publicKey()] });
    try {
      const json: unknown = body == null ? null : attempt(() => JSON.parse(String(body)));
      if (json === undefined) throw malformed("the body is not JSON");
      const response = await this.#routes.answer({ method, path, parameters, body: json, signal: signal ?? undefined });
      response.headers.set("date", new Date(this.#clock.requestMs).toUTCString());
      return response;
    } catch (error) {
      if (error instanceof Refusal) return Response.json(error.body, { status: error.status });
      throw error;
    }
  };

  /**
   * Returns a client of a stream in this store, and creates the stream if it is missing. For `$all`, it enables the
   * feed, and lets the basin create streams on append.
   *
   * @example
   * const shop = new MemoryStore().open({ events });
   * @throws {TypeError} if an option is wrong.
   */
  open<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never, In extends AnyEvent = E>(
    options: Partial<Options<OnErased>> & { events?: DeclaredEvents<E, In, OnErased> } = {},
  ): EventStream<E, OnErased, In> {
    const { url = "http://memory.invalid", basin = "unit-tests", stream = "events" } = options;
    const client = new EventStream<E, OnErased, In>({ ...options, url, basin, stream, fetch: this.fetch });
    this.#routes.ensureStream(basin, stream);
    return client;
  }

  /** Returns the time of the store. As `asOf`, it includes all events so far, and no later one. */
  now(): Date {
    return new Date(this.#clock.reserveTimestamp());
  }

  /**
   * Lets time pass for delays, timers, links and timestamps. The clock of the store stands still otherwise.
   *
   * @throws {TypeError} unless the duration is a whole number of at least 0.
   */
  advance(durationMs: number): void {
    if (!Number.isSafeInteger(durationMs) || durationMs < 0) {
      throw new TypeError(`advance needs a whole number of milliseconds, but got ${durationMs}.`);
    }
    this.#clock.advance(durationMs);
    this.#routes.wakeFollowers();
  }

  /**
   * Sends signed requests for all subscriptions with a URL, until no event is due. That includes the events which the
   * handler appends. The calls come in the order of their times, and what they append is dated to those times.
   *
   * An event that the handler refuses as bad is parked. An event comes again only after a failure.
   *
   * @throws {Error} if no subscription has a URL, or at any other failure. The next call begins with the failed event.
   */
  deliver(handler: (request: Request) => Response | Promise<Response>): Promise<void> {
    return this.#deliver("url", async (subscription, call) => {
      const { name, settings } = subscription;
      const { body } = call;
      const headers = {
        ...settings.headers,
        "content-type": "application/json",
        "leat-attempt": String(call.attempt),
        "leat-timeout-ms": String(settings.timeout_ms ?? DEFAULT_TIMEOUT_MS),
        "webhook-signature": await this.#sign(body),
      };
      const response = await handler(new Request(settings.url!, { method: "POST", headers, body }));
      const { passed, parked, hasFailed } = outcomeOf(response, call);
      subscription.acknowledge(passed);
      if (parked !== undefined) subscription.parked.push(parked);
      if (!hasFailed) return;
      const text = await response.text();
      throw new Error(`The receiver of ${JSON.stringify(name)} has answered ${response.status}: ${text}`);
    });
  }

  /**
   * Sends a Lambda event for each due event of the subscriptions with a queue.
   *
   * @throws {Error} if no subscription has a queue, or the message fails. The next call then sends it again.
   */
  deliverSqs(handler: (event: SqsEvent) => Promise<SqsAnswer | void>): Promise<void> {
    return this.#deliver("queue", async (subscription, call) => {
      const attributes = { ApproximateReceiveCount: String(call.attempt) };
      const answer = await handler({ Records: [{ messageId: randomId(), body: call.body, attributes }] });
      if (!answer?.batchItemFailures?.length) return subscription.acknowledge(call.positions);
      throw new Error(`The receiver of ${JSON.stringify(subscription.name)} has reported its message as failed.`);
    });
  }

  /**
   * Returns the positions of the events that a subscription has parked.
   *
   * @throws {Error} if there is no such subscription.
   */
  parked(name: string): number[] {
    const named = this.#routes.subscriptions.filter((subscription) => subscription.name === name);
    // A test that expects no parked event would pass.
    if (named.length === 0) throw new Error(`There is no subscription ${JSON.stringify(name)}.`);
    return named.flatMap(({ parked }) => parked);
  }

  /** `send` acknowledges what is done, and throws at a failure. */
  async #deliver(
    target: "url" | "queue",
    send: (subscription: Subscription, call: Call) => Promise<void>,
  ): Promise<void> {
    const subscriptions = () => this.#routes.subscriptions.filter(({ settings }) => settings[target] !== undefined);
    // A test that expects no reaction would pass.
    if (subscriptions().length === 0) throw new Error(`No subscription has a ${target}. Call subscribe first.`);
    const presentMs = this.#clock.nowMs;
    let latestMs = -Infinity;
    for (let calls = 0; calls < CALLS_MAX; calls++) {
      const times = subscriptions().map(({ nextCallMs }) => nextCallMs);
      const callMs = Math.min(...times);
      if (callMs > this.#clock.nowMs) return checkNoneHasStopped(subscriptions());
      // A reaction that repeats itself with a delay ends when it reaches the present.
      if (callMs > latestMs && callMs <= presentMs) calls = 0;
      latestMs = callMs;
      const subscription = subscriptions()[times.indexOf(callMs)]!;
      try {
        await this.#clock.during(callMs, () => send(subscription, subscription.beginCall()));
      } catch (error) {
        subscription.countFailure();
        throw error;
      }
    }
    throw new Error(
      `Events are still due after ${CALLS_MAX} calls. A reaction may append an event that causes it again.`,
    );
  }

  /** The receiver compares the time of a signature with the real clock. */
  async #sign(body: string): Promise<string> {
    const seconds = Math.floor(Date.now() / 1_000);
    const signature = await crypto.subtle.sign("Ed25519", (await this.#keys()).privateKey, utf8(`${seconds}.${body}`));
    return `t=${seconds},kid=${this.#keyId},ed25519=${toBase64Url(new Uint8Array(signature))}`;
  }

  async #publicKey(): Promise<object> {
    const { kty, crv, x } = await crypto.subtle.exportKey("jwk", (await this.#keys()).publicKey);
    return { kty, crv, x, kid: this.#keyId };
  }

  #keys(): Promise<CryptoKeyPair> {
    this.#keyPair ??= crypto.subtle.generateKey("Ed25519", false, ["sign", "verify"]) as Promise<CryptoKeyPair>;
    return this.#keyPair;
  }
}

shareClass("MemoryStore", MemoryStore);

/** Leat shows this in the status of the subscription, at which no test would look. */
function checkNoneHasStopped(subscriptions: readonly Subscription[]): void {
  const stopped = subscriptions.find(({ stop }) => stop !== undefined);
  if (stopped) throw new Error(stopped.stop);
}

/** Reads an answer as Leat does. A header counts only if it names an event of the call. */
function outcomeOf({ ok, status, headers }: Response, { positions, nextPosition }: Call): Outcome {
  const namedBy = (header: string) => positions.find((position) => String(position) === headers.get(header));
  const next = namedBy("leat-next");
  const refused = status === 422 ? namedBy("leat-refused") : undefined;
  const isComplete = next === undefined && [null, String(nextPosition)].includes(headers.get("leat-next"));
  if (ok && isComplete && !headers.has("leat-refused")) return { passed: positions, hasFailed: false };
  // Timers do not come in the order of their positions.
  const before = (position: number) => positions.slice(0, positions.indexOf(position));
  if (refused !== undefined) {
    if (headers.has("leat-next") && next !== refused) return { passed: [], hasFailed: true };
    return { passed: [...before(refused), refused], parked: refused, hasFailed: false };
  }
  const passed = next === undefined ? [] : before(next);
  return { passed, hasFailed: status !== 413 || passed.length === 0 };
}
