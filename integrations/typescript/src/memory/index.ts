// A store in memory for unit tests. It replaces only `fetch`, so all logic of the client is the real one.

import { toBase64Url, utf8 } from "../common/bytes.js";
import type { AnyEvent, Options } from "../common/types.js";
import type { DeclaredEvents } from "../events/define.js";
import type { SqsAnswer, SqsEvent } from "../reactions/types.js";
import { EventStream } from "../stream.js";
import { attempt, malformed, Refusal } from "./checks.js";
import { randomId } from "./log.js";
import { Routes } from "./routes.js";
import type { Call, Subscription } from "./subscription.js";

/** Calls after which `deliver` gives up, because reactions seem to cause each other without end. */
const CALLS_MAX = 10_000;
const DEFAULT_TIMEOUT_MS = 30_000;

/** Has the events, states, erasures, links and subscriptions of Leat. It keeps all events, and checks no tokens. */
export class MemoryStore {
  readonly #routes = new Routes(() => this.#nowMs);
  readonly #keyId = randomId();
  #keyPair: Promise<CryptoKeyPair> | undefined;
  #nowMs = Date.now();

  /** The option `fetch` for a client. It ignores the host of the URL, and sends nothing. */
  readonly fetch = async (url: string, { method = "GET", body, signal }: RequestInit = {}): Promise<Response> => {
    signal?.throwIfAborted();
    const { pathname, searchParams: parameters } = new URL(url);
    const path = pathname
      .slice(pathname.indexOf("/v1/") + "/v1/".length)
      .split("/")
      .map(decodeURIComponent);
    if (path.join("/") === "stream/__ds/jwks.json") return Response.json({ keys: [await this.#publicKey()] });
    try {
      const json: unknown = body == null ? null : attempt(() => JSON.parse(String(body)));
      if (json === undefined) throw malformed("the body is not JSON");
      return await this.#routes.answer({ method, path, parameters, body: json, signal: signal ?? undefined });
    } catch (error) {
      if (error instanceof Refusal) return Response.json(error.body, { status: error.status });
      throw error;
    }
  };

  /**
   * Returns a client of a stream in this store, and creates the stream if it is missing.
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

  /**
   * Lets time pass for delays, links and timestamps. The clock of the store stands still otherwise.
   *
   * @throws {TypeError} unless the duration is a whole number of at least 0.
   */
  advance(durationMs: number): void {
    if (!Number.isSafeInteger(durationMs) || durationMs < 0) {
      throw new TypeError(`advance needs a whole number of milliseconds, but got ${durationMs}.`);
    }
    this.#nowMs += durationMs;
    this.#routes.wakeFollowers();
  }

  /**
   * Sends signed requests for all subscriptions with a URL, until no event is due. That includes the events which the
   * handler appends.
   *
   * An event that the handler refuses as bad is parked.
   *
   * @throws {Error} if no subscription has a URL, or at any other failure. The next call sends these events again.
   */
  deliver(handler: (request: Request) => Response | Promise<Response>): Promise<void> {
    return this.#deliver("url", async ({ name, settings, parked }, { body, positions, nextPosition }) => {
      const headers = {
        ...settings.headers,
        "content-type": "application/json",
        "leat-timeout-ms": String(settings.timeout_ms ?? DEFAULT_TIMEOUT_MS),
        "webhook-signature": await this.#sign(body),
      };
      const response = await handler(new Request(settings.url!, { method: "POST", headers, body }));
      if (response.ok) return nextPosition;
      const refused = positions.find((position) => String(position) === response.headers.get("leat-refused"));
      if (response.status === 422 && refused !== undefined) {
        parked.push(refused);
        return refused + 1;
      }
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
    return this.#deliver("queue", async ({ name }, { body, nextPosition }) => {
      const answer = await handler({ Records: [{ messageId: randomId(), body }] });
      if (!answer?.batchItemFailures?.length) return nextPosition;
      throw new Error(`The receiver of ${JSON.stringify(name)} has reported its message as failed.`);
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

  /** `send` returns the position at which the subscription continues. */
  async #deliver(
    target: "url" | "queue",
    send: (subscription: Subscription, call: Call) => Promise<number>,
  ): Promise<void> {
    const subscriptions = () => this.#routes.subscriptions.filter(({ settings }) => settings[target] !== undefined);
    // A test that expects no reaction would pass.
    if (subscriptions().length === 0) throw new Error(`No subscription has a ${target}. Call subscribe first.`);
    for (let calls = 0; calls < CALLS_MAX; calls++) {
      const subscription = subscriptions().find((candidate) => candidate.nextCall(this.#nowMs));
      const call = subscription?.nextCall(this.#nowMs);
      if (!subscription || !call) return;
      subscription.position = await send(subscription, call);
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
