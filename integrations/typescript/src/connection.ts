// Sends requests to Leat, with time limits and retries.

import { LeatError } from "./errors.js";
import { attemptMs, DEFAULT_TIMEOUT_MS, isIndefiniteFailure, isTemporaryFailure, retry } from "./retries.js";
import type { Options } from "./types.js";

export type Request = {
  /** The part after `/v1/`. */
  path: string;
  parameters?: Record<string, string | number | null | undefined>;
  /** JSON to post. */
  body?: string;
  /** A field without which an answer is not from Leat. */
  expects?: string;
  /** Time for which Leat may hold the request. */
  waitMs?: number;
  signal?: AbortSignal;
};

type Answer<Body> = { body: Body; headers: Headers };

const TIMEOUT_MS_MAX = 2 ** 31;

export class Connection {
  readonly #url: string;
  readonly #headers: Headers;
  readonly #timeoutMs: number;
  readonly #fetch: NonNullable<Options["fetch"]>;

  constructor({ url, accessToken, timeoutMs = DEFAULT_TIMEOUT_MS, fetch: ownFetch }: Options<"deliver">) {
    if (!/^https?:\/\/[^?#@]+$/.test(url) || !URL.canParse(url) || /\/v1\/*$/.test(url)) {
      throw new TypeError(`url must be an address such as http://127.0.0.1:4437, without /v1, but is ${JSON.stringify(url)}.`);
    }
    if (!(timeoutMs >= 1 && timeoutMs <= TIMEOUT_MS_MAX) || !Number.isInteger(timeoutMs)) {
      throw new TypeError(`timeoutMs must be a whole number from 1 to ${TIMEOUT_MS_MAX}, but is ${timeoutMs}.`);
    }
    this.#url = url.replace(/\/+$/, "");
    this.#headers = new Headers({ "content-type": "application/json", ...(accessToken && { authorization: `Bearer ${accessToken}` }) });
    this.#timeoutMs = timeoutMs;
    // Browsers refuse `fetch` as a method of another object.
    this.#fetch = (url, init) => (ownFetch ?? fetch)(url, init);
  }

  /** Sends a request, and repeats it while it fails with a temporary error. `onFailure` sees each failed attempt. */
  call<Body>(request: Request, onFailure?: (error: unknown) => void): Promise<Answer<Body>> {
    const attempt = () =>
      this.#send<Body>(request).catch((error: unknown) => {
        onFailure?.(error);
        throw error;
      });
    return this.retry(attempt, isTemporary);
  }

  /** Repeats an operation after growing pauses. The time limit begins with its first failure. */
  retry<Result>(operation: () => Promise<Result>, mayRepeat: (error: unknown) => boolean): Promise<Result> {
    return retry(operation, { timeoutMs: this.#timeoutMs, mayRepeat });
  }

  async #send<Body>(request: Request): Promise<Answer<Body>> {
    const [{ ok, status, headers }, text] = await this.#exchange(request);
    const answer = parseObject(text);
    if (ok && answer && (!request.expects || request.expects in answer)) return { body: answer as Body, headers };
    // A function that ends early can leave a part of its response, or an error of its platform with the status 200.
    if (ok) throw new LeatError("no_answer", `The answer of ${this.#url} is incomplete, or not from Leat: ${text.slice(0, 200)}`);
    const { code = "gateway", message = text.slice(0, 200), position, oldest } = answer ?? {};
    throw new LeatError(code, `Leat at ${this.#url} has answered ${status}: ${message}`, { status, position, oldest });
  }

  async #exchange({ path, parameters = {}, body, waitMs = 0, signal }: Request): Promise<[Response, string]> {
    signal?.throwIfAborted();
    const query = Object.entries(parameters).flatMap(([name, value]) => (value == null ? [] : `${name}=${encodeURIComponent(value)}`));
    const url = `${this.#url}/v1/${path}${query.length > 0 ? "?" : ""}${query.join("&")}`;
    const attempt = new AbortController();
    const abort = () => attempt.abort(new Error("the time is over"));
    const timer = setTimeout(abort, attemptMs(this.#timeoutMs, waitMs));
    signal?.addEventListener("abort", abort);
    try {
      const response = await this.#fetch(url, { method: body ? "POST" : "GET", headers: this.#headers, body, signal: attempt.signal });
      return [response, await response.text()];
    } catch (cause) {
      signal?.throwIfAborted();
      const reason = (cause instanceof Error && cause.cause) || cause;
      throw new LeatError("no_answer", `Leat at ${this.#url} has not answered: ${reason}`, { cause });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }
}

/** Whether a request that failed with this error may have an effect. */
export function isIndefinite(error: unknown): boolean {
  return !(error instanceof LeatError) || isIndefiniteFailure(error);
}

function isTemporary(error: unknown): boolean {
  return error instanceof LeatError && isTemporaryFailure(error);
}

function parseObject(text: string): { code?: string; message?: string; position?: number; oldest?: number } | null {
  try {
    const value = JSON.parse(text);
    return typeof value === "object" ? value : null;
  } catch {
    return null;
  }
}
