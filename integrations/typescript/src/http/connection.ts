// Sends HTTP requests to Leat, with timeouts and retries, and turns their failures into a `LeatError`.
//
// Gateways and Lambda stand between the client and Leat. They throttle, cut long polls off, and can send their own
// error with the status 200. So a request can name a field without which its response does not count. Temporary
// failures are retried with exponential backoff until the client's timeout, so a request must be idempotent, or be sent
// only once.
//
// A request that fails may still take effect, even later. `isIndefinite` says which failures allow that, and
// `events/append` tracks them across all attempts, so that an append that may be stored is never reported as refused.

import { isBuiltIn } from "../common/built-ins.js";
import type { Options } from "../common/types.js";
import { LeatError, messageOf, withAdvice } from "../errors.js";
import { CurrentLink, hasExpiredOnItsWay } from "./link.js";
import type { Renewal } from "./link.js";
import { LongPoll, WaitLimit } from "./long-poll.js";
import { Refreshes } from "./refreshes.js";
import type { Pause } from "./refreshes.js";
import { attemptMs, DEFAULT_TIMEOUT_MS, dropsMethod, isFrameworkSignal, isIndefiniteFailure } from "./retries.js";
import { describeBody, isRedirect, isTemporaryFailure, OutageWarning, pause, retry } from "./retries.js";
import { overHttp1, withoutCache } from "./retries.js";
import { Tab } from "./tab.js";
import { noteThrottling } from "./throttling.js";

/** What ends the requests of a call early. */
export type Limits = {
  signal?: AbortSignal;
  /** How long the call has queued behind other calls, which counts against its timeout. */
  waitedMs?: number;
};

export type Request = Limits & {
  /** The part after `/v1/`. */
  path: string;
  parameters?: Record<string, string | number | null | undefined>;
  /** JSON to send. */
  body?: string;
  /** By default, a request with a body is a POST, and any other a GET. */
  method?: "PUT" | "PATCH" | "DELETE";
  /** A field that a successful response must have. Otherwise it is incomplete, or comes from a gateway. */
  expects?: string;
  /** How long Leat may hold this long poll. The client shortens the wait if a gateway has cut off earlier ones. */
  waitSecs?: number;
  /** Whether to send the request only once, because the caller retries by itself or can do without the response. */
  isSingleAttempt?: boolean;
  /** Intercepts each attempt, so that a read-ahead can supply a response that it has prefetched. */
  ahead?: { exchange(request: Request, send: Exchange): Promise<Exchanged> };
};

export type Exchanged = [response: Response, text: string];
export type Exchange = (request: Request) => Promise<Exchanged>;

export type Answer<Body> = { body: Body; text: string; headers: Headers };

const TIMEOUT_MS_MAX = 2 ** 31;
/** Longest time for which a caller waits for a request that it does not need. */
const OPTIONAL_REQUEST_MS_MAX = 5_000;
/** How often one attempt renews its link. A new link with little time left can expire before it reaches Leat. */
const RENEWALS_MAX = 3;
/** The codes with which Node reports that it has no connection. */
const CONNECT_CODES = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];
/** A page with a higher `limit` is a large one. */
export const PAGE_EVENTS_MAX = 1_000;
const LOOPBACK_HOST = /^(localhost|127(\.\d+){3}|\[::1\])$/;

export class Connection {
  readonly timeoutMs: number;
  readonly link: CurrentLink;
  readonly refreshes = new Refreshes();
  /** The tab in which the client runs, if it is in a browser. */
  readonly tab: Tab | undefined;
  /** Until then, each read gets its own request, because Leat or a gateway has refused several in one. */
  readsAloneUntilMs = -Infinity;
  readonly #url: string;
  readonly #headers: Headers;
  readonly #headersOfLargePage: Headers;
  readonly #outages: OutageWarning;
  readonly #waitLimit = new WaitLimit();
  readonly #fetch: NonNullable<Options["fetch"]>;
  #lastDate: string | null = null;

  constructor(options: Options<"deliver">) {
    const { url, accessToken, timeoutMs = DEFAULT_TIMEOUT_MS, fetch: ownFetch } = options;
    if (!/^https?:\/\/[^?#@]+$/.test(url) || !URL.canParse(url)) {
      // The message leaves out the URL, which may have a password or a link.
      throw new TypeError("url must be an address such as http://127.0.0.1:4437, without a user name, ? or #.");
    }
    if (!(timeoutMs >= 1 && timeoutMs <= TIMEOUT_MS_MAX) || !Number.isInteger(timeoutMs)) {
      throw new TypeError(`timeoutMs must be a whole number from 1 to ${TIMEOUT_MS_MAX}, but is ${timeoutMs}.`);
    }
    this.link = new CurrentLink(options);
    this.tab = Tab.of(options);
    this.#outages = new OutageWarning(timeoutMs, (error) => (isTemporary(error) ? messageOf(error) : undefined));
    this.#url = rootOf(url);
    const token = checkedToken(accessToken);
    this.#headers = new Headers(token ? { authorization: `Bearer ${token}` } : {});
    this.#headersOfLargePage = new Headers(this.#headers);
    // Within one machine, compression would double the work for a large page. Browsers ignore this header.
    if (LOOPBACK_HOST.test(new URL(url).hostname)) this.#headersOfLargePage.set("accept-encoding", "identity");
    this.timeoutMs = timeoutMs;
    // Browsers refuse `fetch` as a method of another object.
    this.#fetch = (url, init) => (ownFetch ? ownFetch(url, init) : fetch(url, { ...init, ...overHttp1() }));
  }

  /** The time of the store at its latest response, in whole seconds. If a browser hides it, this is the local time. */
  get storeTimeMs(): number {
    return Date.parse(this.#lastDate ?? "") || Date.now();
  }

  /** Returns the function with which one follower waits for its next poll or retry. */
  pauseOfFollower(): Pause {
    return this.refreshes.interrupting(this.tab?.pause.bind(this.tab) ?? pause);
  }

  /** Runs work that depends on the link. If `renewLink` has yet to bring the first one, it waits for that. */
  withFirstLink<Result>(
    { signal, waitedMs = 0, isSingleAttempt }: Limits & Pick<Request, "isSingleAttempt">,
    work: () => Promise<Result>,
  ): Promise<Result> {
    if (!this.link.isMissing) return work();
    const attempt = async () => {
      if (this.link.isMissing) await this.link.renew(attemptMs(this.timeoutMs, 0), signal);
      if (!this.link.isMissing) return;
      throw new LeatError("authn", "This client has no link, because renewLink has returned null.", { status: 401 });
    };
    if (isSingleAttempt) return attempt().then(work);
    return this.retry(this.#outages.observe(attempt, 0, signal), isTemporary, signal, () => waitedMs).then(work);
  }

  /** Sends a request, and retries it after temporary errors. `onFailure` sees each failed attempt. */
  call<Body>(request: Request, onFailure?: (error: unknown) => void): Promise<Answer<Body>> {
    return this.withFirstLink(request, () => this.#call<Body>(request, onFailure));
  }

  #call<Body>(request: Request, onFailure?: (error: unknown) => void): Promise<Answer<Body>> {
    const { signal, waitSecs, waitedMs = 0 } = request;
    const exchange: Exchange = (sent) => this.#exchange(sent, attemptMs(this.timeoutMs, 1_000 * (sent.waitSecs ?? 0)));
    const send = async (fittingSecs: number | undefined) => {
      signal?.throwIfAborted();
      const sent = { ...request, waitSecs: fittingSecs };
      try {
        return this.#answerOf<Body>(sent, await (sent.ahead?.exchange(sent, exchange) ?? exchange(sent)));
      } catch (error) {
        onFailure?.(error);
        throw error;
      }
    };
    const poll = new LongPoll(this.#waitLimit, { waitSecs, send, failureOf, signal });
    // A short link would also expire during a second wait, and then look like one that Leat refuses.
    const sendWithoutWait = () => send(undefined);
    const attempt = () => this.#withRenewals(() => poll.attempt(), sendWithoutWait, signal);
    if (request.isSingleAttempt) return attempt();
    const observed = this.#outages.observe(attempt, 1_000 * (waitSecs ?? 0), signal);
    return this.retry(observed, isTemporary, signal, () => waitedMs + poll.failingMs);
  }

  /** Sends a request once, and waits for it only briefly. It does not throw, but returns the error if there is one. */
  async sendOptional(request: Request): Promise<unknown> {
    const limitMs = Math.min(attemptMs(this.timeoutMs, 0), OPTIONAL_REQUEST_MS_MAX);
    try {
      this.#answerOf(request, await this.#exchange(request, limitMs));
      return undefined;
    } catch (error) {
      return error;
    }
  }

  /**
   * Retries an operation with exponential backoff. The timeout begins with its first failure. The operation must obey
   * the signal.
   */
  retry<Result>(
    operation: () => Promise<Result>,
    mayRepeat: (error: unknown) => boolean,
    signal?: AbortSignal,
    spentMs?: () => number,
  ): Promise<Result> {
    return retry(operation, {
      timeoutMs: this.timeoutMs,
      spentMs,
      mayRepeat: (error) => !isAbort(error, signal) && mayRepeat(error),
      wake: signal,
    });
  }

  /** Sends a request. After a 401 for a renewable link, it gets a new link, and calls `sendAgain`. */
  async #withRenewals<Result>(
    send: () => Promise<Result>,
    sendAgain: () => Promise<Result>,
    signal?: AbortSignal,
  ): Promise<Result> {
    const { link } = this;
    let awaited: Renewal | undefined;
    for (let renewals = 0; ; renewals++) {
      const known = link.lastRenewal;
      try {
        return await (renewals === 0 ? send() : sendAgain());
      } catch (error) {
        if (!link.isRenewable || !isUnauthenticated(error)) throw error;
        const isFinal = renewals === RENEWALS_MAX || (awaited && !hasExpiredOnItsWay(awaited));
        if (isFinal) throw withAdvice(error, "renewLink has just returned this link.");
        // Another request may have renewed the link meanwhile. That can be long ago, so its refusal is not final.
        awaited = link.lastRenewal === known ? await link.renew(attemptMs(this.timeoutMs, 0), signal) : undefined;
        if (link.lastRenewal?.link === null) throw error;
      }
    }
  }

  #answerOf<Body>(request: Request, [response, text]: Exchanged): Answer<Body> {
    const { ok, status, headers } = response;
    this.#lastDate = headers.get("date");
    if (isRedirect(status)) {
      const target = withoutQuery(headers.get("location") ?? "another address");
      const fact = `${this.#url} has answered ${status}, a redirect to ${target}, which a write cannot follow.`;
      throw new LeatError("redirect", `${fact} Set url to the address of Leat itself.`, { status });
    }
    const source = response.redirected ? `${this.#url} (after a redirect to ${withoutQuery(response.url)})` : this.#url;
    const answer = status === 204 ? {} : parseObject(text);
    if (ok && answer && (!request.expects || request.expects in answer)) return { body: answer as Body, text, headers };
    // A function that ends early can leave a part of its response, or an error of its platform with the status 200.
    if (ok) {
      throw new LeatError(
        "no_answer",
        `The answer of ${source} is incomplete, or not from Leat: ${describeBody(text, headers)}`,
      );
    }
    const { code = "gateway", message = describeBody(text, headers), position, index, oldest, reason } = answer ?? {};
    const details = { status, position, index, oldest, reason, namespace: namespaceOf(headers) };
    throw new LeatError(code, `Leat at ${source} has answered ${status}: ${message}`, details);
  }

  async #exchange(request: Request, limitMs: number): Promise<Exchanged> {
    const { path, parameters = {}, body, method, waitSecs, signal } = request;
    signal?.throwIfAborted();
    const given = Object.entries({ ...parameters, wait: waitSecs, link: this.link.text });
    const query = given.flatMap(([name, value]) => (value == null ? [] : `${name}=${encodeURIComponent(value)}`));
    const url = `${this.#url}/v1/${path}${query.length > 0 ? "?" : ""}${query.join("&")}`;
    const attempt = new AbortController();
    const abort = () => attempt.abort(new Error("the time is over"));
    const timer = setTimeout(abort, limitMs);
    signal?.addEventListener("abort", abort);
    try {
      const isLargePage = Number(parameters.limit) > PAGE_EVENTS_MAX;
      const headers = new Headers(isLargePage ? this.#headersOfLargePage : this.#headers);
      // On a GET with a link, this header alone would make a browser send a preflight request for each new URL.
      if (body) headers.set("content-type", "application/json");
      const init = { method: method ?? (body ? "POST" : "GET"), headers, body, signal: attempt.signal };
      const response = await this.#fetchAsSent(url, { ...init, ...withoutCache() });
      if (response.status === 429) noteThrottling();
      return [response, await response.text()];
    } catch (cause) {
      signal?.throwIfAborted();
      if (isFrameworkSignal(cause)) throw cause;
      const reason = (isBuiltIn(cause, "Error") && cause.cause) || cause;
      throw new LeatError("no_answer", `Leat at ${this.#url} has not answered: ${reason}`, { cause });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }

  /** Follows only those redirects that keep the method. */
  async #fetchAsSent(url: string, init: RequestInit & { method: string }): Promise<Response> {
    if (init.method === "GET") return this.#fetch(url, init);
    const response = await this.#fetch(url, { ...init, redirect: "manual" });
    // Browsers hide the status of a redirect.
    const isMoved = response.type === "opaqueredirect" || isRedirect(response.status);
    if (!isMoved || dropsMethod(init.method, response.status)) return response;
    await response.body?.cancel();
    return this.#fetch(url, init);
  }
}

/**
 * The address to which the routes add `/v1`. Only one final `/v1` is dropped, because a gateway's stage can have that
 * name, too. So links and other clients must get the address as it was given.
 */
function rootOf(url: string): string {
  return url.replace(/\/+$/, "").replace(/^(https?:\/\/.+)\/v1$/, "$1");
}

/** Removes the white space around a token. The error of `Headers` for a second line would quote the token. */
function checkedToken(accessToken: string | undefined): string {
  const token = String(accessToken || "").trim();
  if (/[^ -~]/.test(token)) throw new TypeError("accessToken must be one line of ASCII.");
  return token;
}

/** Stands for the prefix that the token puts before the names of streams, if it has one. */
export function namespaceOf(headers: Headers): string | undefined {
  return headers.get("leat-namespace") ?? undefined;
}

/** Whether a request that failed with this error may have an effect. */
export function isIndefinite(error: unknown): boolean {
  if (!(error instanceof LeatError)) return !isFrameworkSignal(error);
  return isIndefiniteFailure(error) && !hasNotConnected(error.cause);
}

/** Whether the error is the reason of the signal, which can be any value, also the `LeatError` of another call. */
export function isAbort(error: unknown, signal: AbortSignal | undefined): boolean {
  return signal?.aborted === true && error === signal.reason;
}

/** Whether `fetch` has failed before it had a connection. Browsers do not tell. */
function hasNotConnected(failure: unknown): boolean {
  type Details = { code?: string; syscall?: string; errors?: unknown; cause?: Details };
  const outer = (failure ?? {}) as Details;
  const reason = outer.cause ?? outer;
  // A name with several addresses has an error for each.
  const attempts: (Details | undefined)[] = Array.isArray(reason.errors) ? reason.errors : [reason];
  return (
    attempts.length > 0 &&
    attempts.every((attempt) => attempt?.syscall === "connect" || CONNECT_CODES.includes(attempt?.code ?? ""))
  );
}

export function isTemporary(error: unknown): boolean {
  return error instanceof LeatError && isTemporaryFailure(error);
}

function failureOf(error: unknown): LeatError | undefined {
  return error instanceof LeatError ? error : undefined;
}

function isUnauthenticated(error: unknown): error is LeatError {
  return error instanceof LeatError && error.status === 401;
}

/** Removes the query string from a URL for an error message, because it can contain a link, which is a secret. */
function withoutQuery(url: string): string {
  return url.replace(/\?.*/s, "");
}

type ErrorBody = {
  code?: string;
  message?: string;
  position?: number;
  index?: number;
  oldest?: number;
  reason?: string;
};

function parseObject(text: string): ErrorBody | null {
  try {
    const value = JSON.parse(text);
    return typeof value === "object" ? value : null;
  } catch {
    return null;
  }
}
