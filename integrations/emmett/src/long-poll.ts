// Fits the wait of a long poll to the timeout of a gateway.
//
// A gateway ends a request that is quiet for too long, with an error status or by closing the connection. That looks
// like an outage, so the client sends the same read without a wait, and only the failure of that read counts. If two
// long polls in a row are cut off, later ones wait for a shorter time.
//
// `leat-events` and `leat-emmett` each have this file. Change both copies: `.ci/lint` compares them.

import { pause } from "./retries.js";
import type { Failure } from "./retries.js";

/** A response can come this much later than its wait ends. After that, the wait is not the cause of a failure. */
const LATENCY_MS_MAX = 2_000;
/** The rest of a gateway's timeout is left for the latency. */
const SHARE_OF_TIMEOUT = 0.75;
/** Time after which the client tries the full wait again. It doubles whenever a gateway cuts that off, too. */
const FIRST_SHORTENED_MS = 600_000;
/** Leat waits for whole seconds. If not even one fits, the client polls at this interval. */
const POLL_MS = 1_000;
/** A gateway may close the connection after its error, and the next request must not take that connection. */
const RECONNECT_MS = 20;
const CODES_OF_LEAT = ["server_draining", "storage", "unavailable"];

/** What a client has learned about the time for which its requests may wait. */
export class WaitLimit {
  /** The last long poll that was cut off, unless a longer one has got its response since. */
  #cut: { atMs: number; heldMs: number } | undefined;
  #waitSecs = 0;
  #shortenedUntilMs = -Infinity;
  #shortenedMs = FIRST_SHORTENED_MS;

  fit(waitSecs: number): number {
    return performance.now() < this.#shortenedUntilMs ? Math.min(this.#waitSecs, waitSecs) : waitSecs;
  }

  noteResponse(startMs: number): void {
    if (!this.#cut || performance.now() - startMs < this.#cut.heldMs) return;
    this.#cut = undefined;
    this.#shortenedMs = FIRST_SHORTENED_MS;
  }

  noteCut(startMs: number, waitSecs: number): void {
    const earlier = this.#cut;
    // One restart of a server cuts off all long polls that are under way.
    if (earlier && startMs < earlier.atMs) return;
    const atMs = performance.now();
    this.#cut = { atMs, heldMs: Math.min(atMs - startMs, 1_000 * waitSecs) };
    if (!earlier) return;
    const timeoutSecs = Math.max(earlier.heldMs, this.#cut.heldMs) / 1_000;
    this.#waitSecs = Math.min(Math.floor(SHARE_OF_TIMEOUT * timeoutSecs), waitSecs - 1);
    if (atMs < this.#shortenedUntilMs) return;
    this.#shortenedUntilMs = atMs + this.#shortenedMs;
    this.#shortenedMs *= 2;
  }
}

type Read<Result> = {
  /** Without it, the read is an ordinary request. */
  waitSecs: number | undefined;
  /** Sends the request once, and obeys the signal. */
  send: (waitSecs: number | undefined) => Promise<Result>;
  /** Returns nothing for an error that is not the failure of a request. */
  failureOf: (error: unknown) => Failure | undefined;
  signal: AbortSignal | undefined;
};

/** The attempts of one read that may wait at Leat. */
export class LongPoll<Result> {
  readonly #limit: WaitLimit;
  readonly #read: Read<Result>;
  #cutAtMs: number | undefined;

  constructor(limit: WaitLimit, read: Read<Result>) {
    this.#limit = limit;
    this.#read = read;
  }

  /** The time since the wait was cut off, which counts against the timeout if that was the start of an outage. */
  get failingMs(): number {
    return this.#cutAtMs === undefined ? 0 : performance.now() - this.#cutAtMs;
  }

  async attempt(): Promise<Result> {
    const { waitSecs: wantedSecs, send, failureOf, signal } = this.#read;
    if (!wantedSecs || this.#cutAtMs !== undefined) return send(undefined);
    const waitSecs = this.#limit.fit(wantedSecs);
    if (waitSecs === 0) return this.#sendAfter(POLL_MS);
    const startMs = performance.now();
    try {
      const result = await send(waitSecs);
      this.#limit.noteResponse(startMs);
      return result;
    } catch (error) {
      const failure = failureOf(error);
      if (signal?.aborted || !failure || !mayBeFromGateway(failure)) throw error;
      this.#cutAtMs = performance.now();
      this.#limit.noteCut(startMs, waitSecs);
      if (this.#cutAtMs - startMs >= 1_000 * waitSecs + LATENCY_MS_MAX) throw error;
    }
    return this.#sendAfter(RECONNECT_MS);
  }

  async #sendAfter(pauseMs: number): Promise<Result> {
    await pause(pauseMs, this.#read.signal);
    return this.#read.send(undefined);
  }
}

/** Gateways report their timeout with many statuses, such as 408, 499, 504, 524 or 599. */
function mayBeFromGateway({ status, code = "" }: Failure): boolean {
  return status === undefined || status === 408 || (status >= 499 && !CODES_OF_LEAT.includes(code));
}
