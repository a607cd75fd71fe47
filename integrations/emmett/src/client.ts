// The connection to Leat: time limits, retries, and the creation of basins and feeds.

import { S2, S2Error } from "@s2-dev/streamstore";
import { LongPoll, WaitLimit } from "./long-poll.js";
import {
  attemptMs,
  DEFAULT_TIMEOUT_MS,
  describeBody,
  dropsMethod,
  isIndefiniteFailure,
  isRedirect,
} from "./retries.js";
import { isFrameworkSignal, isTemporaryFailure, OutageWarning, overHttp1, retry, withoutCache } from "./retries.js";
import type { Failure } from "./retries.js";

export const FOREVER = { retentionPolicy: { infinite: {} } };

export type ClientOptions = {
  /** Address of a server or function. `/v1` is always added, so only a stage named `v1` ends with that. */
  url: string;
  /** Root token or access token, if Leat requires one. */
  accessToken?: string;
  /** A failing request is repeated for this long, and one attempt may take half of it. Default: 30,000. */
  timeoutMs?: number;
};

type FeedSettings = { state: string; name: string; retention_policy: { age?: number } };

export class Client {
  readonly s2: S2;
  readonly timeoutMs: number;
  readonly #endpoint: string;
  readonly #accessToken: string;
  readonly #outages: OutageWarning;
  readonly #waitLimit = new WaitLimit();

  constructor({ url, accessToken, timeoutMs = DEFAULT_TIMEOUT_MS }: ClientOptions) {
    if (!/^https?:\/\/[^?#@]+$/.test(url) || !URL.canParse(url)) {
      // The message leaves out the URL, which may have a password or a link.
      throw new TypeError("url must begin with http:// or https:// and a host, without a user name, ? or #.");
    }
    if (!Number.isInteger(timeoutMs) || timeoutMs < 1) {
      throw new TypeError(`timeoutMs must be a positive integer, but is ${timeoutMs}.`);
    }
    this.timeoutMs = timeoutMs;
    this.#accessToken = checkedToken(accessToken) || "unused";
    this.#endpoint = `${url.replace(/\/+$/, "")}/v1`;
    const describe = (error: unknown) => (isTemporary(error) ? `Leat at ${url}: ${error}` : undefined);
    this.#outages = new OutageWarning(timeoutMs, describe);
    const endpoints = { account: this.#endpoint, basin: this.#endpoint };
    // Retries in the SDK would hide that an earlier attempt had an unknown outcome.
    this.s2 = new S2({ accessToken: this.#accessToken, endpoints, retry: { maxAttempts: 1 } });
  }

  /** The time limit of one attempt. */
  timeout(waitMs = 0): AbortSignal {
    return AbortSignal.timeout(attemptMs(this.timeoutMs, waitMs));
  }

  /**
   * Repeats an operation while it fails with a temporary error. A read with `waitSecs` gets the time for which each
   * attempt may wait at Leat, and the wait of its first attempt does not count as failing.
   */
  retry<Result>(send: (waitSecs?: number) => Promise<Result>, stop?: AbortSignal, waitSecs?: number): Promise<Result> {
    const poll = new LongPoll(this.#waitLimit, {
      waitSecs,
      send,
      failureOf: (error) => (error instanceof S2Error ? failureOf(error) : undefined),
      signal: stop,
    });
    const waitMs = 1_000 * (waitSecs ?? 0);
    const observed = this.#outages.observe(() => poll.attempt(), waitMs, stop);
    const spentMs = () => poll.failingMs;
    return retry(observed, { timeoutMs: this.timeoutMs, waitMs, spentMs, mayRepeat: isTemporary, stop, wake: stop });
  }

  /** Sends one request through the SDK, and keeps its answer out of caches. */
  async send<Options extends object, Result>(
    request: (options: Options) => Promise<Result>,
    options: Options,
  ): Promise<Result> {
    let failure: unknown;
    // Next.js repeats the answer to a request within a page, unless the options have a signal.
    const fetchUncached = (sent: Request) =>
      fetch(sent, { ...withoutCache(), ...overHttp1(), signal: sent.signal }).then(fromLeat, (error: unknown) => {
        failure = error;
        throw error;
      });
    try {
      return await request({ ...options, fetch: fetchUncached });
    } catch (error) {
      // The SDK replaces each error with its own.
      throw isFrameworkSignal(failure) ? failure : error;
    }
  }

  /** Sends one POST through the SDK, and follows only a redirect that keeps the method. */
  async post<Result>(send: (options: { signal: AbortSignal }) => Promise<Result>): Promise<Result> {
    // The SDK passes further options on to `fetch`.
    const options = { signal: this.timeout(), redirect: "manual" };
    try {
      return await this.send(send, options);
    } catch (error) {
      if (!(error instanceof S2Error) || !isRedirect(error.status)) throw error;
      const { status } = error;
      if (!dropsMethod("POST", status)) return this.send(send, { signal: options.signal });
      const fact = `${this.#endpoint} has answered ${status}, a redirect, which a write cannot follow.`;
      const message = `${fact} Set url to the address of Leat itself.`;
      throw new S2Error({ message, code: "redirect", status, origin: "server" });
    }
  }

  /** Creates a basin, unless it exists. */
  async createBasin(basin: string): Promise<void> {
    const config = { createStreamOnAppend: true, defaultStreamConfig: FOREVER };
    const create = () => this.post((options) => this.s2.basins.create({ basin, config }, options));
    await this.retry(create).catch(ignore("resource_already_exists"));
  }

  /** Enables the feed of a basin. A feed that exists keeps its settings. */
  async enableFeed(basin: string, name: string): Promise<FeedSettings> {
    const fresh = { name, history: true, retention_policy: { infinite: {} } };
    return this.retry(async () => {
      const found = await this.#requestFeed("GET", basin).catch(ignore("feed_not_found"));
      const kept = found?.state === "removing" ? undefined : found;
      if (kept && kept.name !== name) {
        throw new Error(`The feed of ${basin} is named ${JSON.stringify(kept.name)}: set the option feed to that.`);
      }
      return kept?.state === "active" ? kept : this.#requestFeed("PUT", basin, JSON.stringify(kept ? {} : fresh));
    });
  }

  /** Feeds are not part of S2, so the SDK has no such request. */
  async #requestFeed(method: string, basin: string, body?: string): Promise<FeedSettings> {
    const url = `${this.#endpoint}/basins/${basin}/feed`;
    const headers = { authorization: `Bearer ${this.#accessToken}`, "content-type": "application/json" };
    const [{ ok, status }, answer] = await fetch(url, {
      method,
      headers,
      body,
      signal: this.timeout(),
      ...withoutCache(),
      ...overHttp1(),
    })
      .then(fromLeat)
      .then(async (response) => [response, await response.json()] as const)
      .catch((error: unknown) => {
        throw isFrameworkSignal(error) ? error : new S2Error({ message: `${method} ${url}: ${error}` });
      });
    if (ok) return answer as FeedSettings;
    const { code, message = JSON.stringify(answer) } = answer as { code?: string; message?: string };
    throw new S2Error({ message: `${method} ${url}: ${status} ${message}`, code, status, origin: "server" });
  }
}

/**
 * Gives the error of a gateway the form of Leat's errors, and throws for a success without JSON. The SDK would quote
 * the markup of a page, and take a read without a body for one without records.
 */
async function fromLeat(response: Response): Promise<Response> {
  const { ok, status, headers } = response;
  const isJson = headers.get("content-type")?.startsWith("application/json") && headers.get("content-length") !== "0";
  if (isJson || (!ok && status < 400)) return response;
  const message = describeBody(await response.text(), headers);
  if (ok) throw new Error(`The response is incomplete, or not from Leat: ${message}`);
  return Response.json({ code: "gateway", message }, { status });
}

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof S2Error && error.code === code;
}

/** A handler that throws all errors but those with this code. */
export function ignore(code: string): (error: unknown) => undefined {
  return (error) => {
    if (!hasCode(error, code)) throw error;
  };
}

/** Whether a request that failed with this error may have an effect. The SDK also knows if no connection was made. */
export function isIndefinite(error: unknown): boolean {
  if (!(error instanceof S2Error)) return !isFrameworkSignal(error);
  return isIndefiniteFailure(failureOf(error)) && !error.hasNoSideEffects();
}

function isTemporary(error: unknown): boolean {
  return error instanceof S2Error && isTemporaryFailure(failureOf(error));
}

/** The SDK reports timeouts as status 0 or 499. */
function failureOf({ status, code }: S2Error): Failure {
  return status === 0 || status === 499 ? { code } : { status, code };
}

/** Removes the white space around a token. The error of `Headers` for a second line would quote the token. */
function checkedToken(accessToken: string | undefined): string {
  const token = String(accessToken || "").trim();
  if (/[^ -~]/.test(token)) throw new TypeError("accessToken must be one line of ASCII.");
  return token;
}
