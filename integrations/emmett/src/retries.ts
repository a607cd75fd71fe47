// The rules for retries, caches and connections.
//
// `leat-events` and `leat-emmett` each have this file, so that neither depends on the other. It imports nothing.
// Change both copies: `.ci/lint` compares them.

export const DEFAULT_TIMEOUT_MS = 30_000;
const FIRST_PAUSE_MS = 20;
const PAUSE_MS_MAX = 1_000;
/** Time for which a request is repeated without a warning. */
const SILENT_MS = 2_000;
const QUOTED_CHARS_MAX = 200;

/** A failed request. It has no `status` if it got no answer. */
export type Failure = { status?: number; code?: string };

export type RetryOptions = {
  /** Time for which a failing operation is repeated. */
  timeoutMs: number;
  /**
   * Time that the first attempt may take before `timeoutMs` begins. By default, `timeoutMs` begins when that attempt
   * fails.
   */
  waitMs?: number;
  /** Returns the part of `timeoutMs` that the caller has already used. */
  spentMs?: () => number;
  mayRepeat: (error: unknown) => boolean;
  stop?: AbortSignal;
  /** Ends a pause early. Unlike `stop`, it leaves the choice of the error to the operation. */
  wake?: AbortSignal;
};

/** What sends the requests of `fetch` in Node, which has that from the library undici. */
type Dispatcher = { isMockActive?: boolean; dispatch(options: object, handler: object): boolean };

let cacheOption: { cache?: "no-store" } | undefined;

/** Keeps answers out of the caches of browsers and frameworks. Workers from before November 2024 refuse it. */
export function withoutCache(): { cache?: "no-store" } {
  if (cacheOption) return cacheOption;
  try {
    cacheOption = { cache: "no-store" };
    new Request("http://localhost/", { method: "GET", ...cacheOption });
  } catch {
    cacheOption = {};
  }
  return cacheOption;
}

/**
 * Keeps the `fetch` of Node 26 on HTTP/1.1, where a timeout closes the connection. Over HTTP/2, it would cancel only
 * the request, so each retry would take the same dead connection. The global dispatcher still sends the request, with
 * its proxy and certificates. Other runtimes have no such dispatcher.
 */
export function overHttp1(): { dispatcher?: never } {
  const current: Dispatcher | undefined = Reflect.get(globalThis, Symbol.for("undici.globalDispatcher.2"));
  if (!current || current.isMockActive) return {};
  const legacy: Dispatcher = Reflect.get(globalThis, Symbol.for("undici.globalDispatcher.1"));
  const dispatch: Dispatcher["dispatch"] = (options, handler) => {
    // A process can have two versions of undici, and the `fetch` of an earlier one has other handlers.
    const dispatcher = "onRequestStart" in handler ? current : legacy;
    return dispatcher.dispatch({ ...options, allowH2: false }, handler);
  };
  // The types of Node ask for a whole dispatcher, but `fetch` only calls this method.
  return { dispatcher: { dispatch } as never };
}

/**
 * Whether Next.js has thrown this from its `fetch`, to leave a page that it renders ahead of time. It has sent no
 * request, and must get the very same error back.
 */
export function isFrameworkSignal(error: unknown): boolean {
  if (typeof error !== "object" || error === null) return false;
  const { digest, code } = error as { digest?: unknown; code?: unknown };
  return typeof digest === "string" || code === "NEXT_STATIC_GEN_BAILOUT" || "$$typeof" in error;
}

/** Whether the same request may succeed later. */
export function isTemporaryFailure({ status, code = "gateway" }: Failure): boolean {
  // Each conflict of Leat has a code. Lambda Web Functions send a 409 without one until their endpoint is active.
  if (status === 409 && code === "gateway") return true;
  if (status === undefined || status === 408 || status === 429 || code === "transaction_conflict") return true;
  // Gateways have statuses of their own, such as 499 or 521. Only 501 says that the request will never be supported.
  return status >= 499 && status !== 501;
}

/** Describes a body that is not from Leat, for the message of an error. The markup of a page would hide the cause. */
export function describeBody(text: string, headers: Headers): string {
  if (!text.trimStart().startsWith("<")) return text.slice(0, QUOTED_CHARS_MAX);
  const cause = headers.get("lambda-web-error-type") ?? /<title>([^<]*)/i.exec(text)?.[1]?.trim();
  return cause ? `a page of a gateway (${cause.slice(0, QUOTED_CHARS_MAX)})` : "a page of a gateway";
}

/** Whether the request may have an effect, although it has failed. */
export function isIndefiniteFailure({ status, code }: Failure): boolean {
  // A gateway can report with 499 that it has stopped waiting for Leat.
  const isRefused = status !== undefined && status >= 300 && status < 499;
  return !isRefused && code !== "server_draining";
}

export function isRedirect(status: number): boolean {
  return [301, 302, 303, 307, 308].includes(status);
}

/** Whether `fetch` would follow this answer with a GET, and so turn a write into a read. */
export function dropsMethod(method: string, status: number): boolean {
  return status === 303 || (method === "POST" && (status === 301 || status === 302));
}

/** The time limit of one attempt, which Leat may hold for `waitMs`. */
export function attemptMs(timeoutMs: number, waitMs: number): number {
  return Math.ceil(timeoutMs / 2) + waitMs;
}

/** Warns once in each outage, so that a call which repeats its request does not seem to hang. */
export class OutageWarning {
  readonly #timeoutMs: number;
  readonly #describe: (error: unknown) => string | undefined;
  #hasWarned = false;

  /** `describe` returns nothing for an error that is no outage. */
  constructor(timeoutMs: number, describe: (error: unknown) => string | undefined) {
    this.#timeoutMs = timeoutMs;
    this.#describe = describe;
  }

  /** Returns the operation for `retry`. Leat may hold its first attempt for `waitMs`. */
  observe<Result>(operation: () => Promise<Result>, waitMs: number, stop?: AbortSignal): () => Promise<Result> {
    let failingSince = performance.now() + waitMs;
    return async () => {
      try {
        const result = await operation();
        this.#hasWarned = false;
        return result;
      } catch (error) {
        failingSince = Math.min(failingSince, performance.now());
        if (performance.now() - failingSince >= SILENT_MS && !stop?.aborted) this.#warn(error);
        throw error;
      }
    };
  }

  #warn(error: unknown): void {
    const cause = this.#describe(error);
    if (this.#hasWarned || cause === undefined) return;
    this.#hasWarned = true;
    console.warn(`A request keeps failing, and is repeated for up to ${this.#timeoutMs / 1_000} s. ${cause}`);
  }
}

/** Repeats a failing operation after growing pauses. */
export async function retry<Result>(operation: () => Promise<Result>, options: RetryOptions): Promise<Result> {
  const { timeoutMs, waitMs = Infinity, spentMs, mayRepeat, stop, wake } = options;
  const waitEnd = performance.now() + waitMs;
  let deadline: number | undefined;
  for (let pauseMs = FIRST_PAUSE_MS; ; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
    try {
      return await operation();
    } catch (error) {
      stop?.throwIfAborted();
      const now = performance.now();
      deadline ??= Math.min(now, waitEnd) + Math.max(timeoutMs - (spentMs?.() ?? 0), 0);
      if (!mayRepeat(error) || now > deadline) throw error;
    }
    await pause(pauseMs * (0.5 + Math.random()), wake);
  }
}

export function pause(durationMs: number, wake: AbortSignal | undefined): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      wake?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, wake?.aborted ? 0 : durationMs);
    wake?.addEventListener("abort", end);
  });
}
