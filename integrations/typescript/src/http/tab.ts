// Schedules the requests of `watch` and `follow` in a tab of a browser.
//
// A page can have more followers than the browser has connections. A follower that gets no slot from `wait-slots`
// therefore polls, and tries for a slot again with its next request. Each follower still sends its own query with its
// own link, so followers share neither rights nor errors.
//
// A hidden tab would pay for changes that nobody sees. So hiding it aborts these requests, and they are sent again when
// it is shown. They are reads after a cursor, so no event is lost.

import type { Options } from "../common/types.js";
import type { Pause } from "./refreshes.js";
import { pause } from "./retries.js";
import { takeWaitSlot } from "./wait-slots.js";

/** The pause before a request that may not wait at Leat. */
const POLL_MS = 1_000;

type Timing = { waitSecs?: number; signal?: AbortSignal };
/** Sends a read, and obeys the signal. */
type Send<Result> = (timing: Timing) => Promise<Result>;

export class Tab {
  readonly #origin: string;
  readonly #pausesWhileHidden: boolean;

  /** Returns nothing outside a browser. Tests in Node can have a `document`, but no limit of connections. */
  static of({ url, whileHidden = "pause" }: Options<"deliver">): Tab | undefined {
    if (!["pause", "continue"].includes(whileHidden)) {
      throw new TypeError(`whileHidden must be "pause" or "continue", but is ${JSON.stringify(whileHidden)}.`);
    }
    const { process } = globalThis as { process?: { release?: { name?: string } } };
    const isBrowser = globalThis.document?.visibilityState !== undefined && process?.release?.name !== "node";
    return isBrowser ? new Tab(url, whileHidden) : undefined;
  }

  private constructor(url: string, whileHidden: Options["whileHidden"]) {
    this.#origin = new URL(url).origin;
    this.#pausesWhileHidden = whileHidden === "pause";
  }

  /** Sends a follower's request for new events, as soon as the tab is shown and with the wait that it can afford. */
  async follow<Result>({ waitSecs, signal }: Timing, pauseOfFollower: Pause, send: Send<Result>): Promise<Result> {
    for (;;) {
      // A tab that has been hidden catches up at once.
      const pollMs = this.#isPaused ? 0 : POLL_MS;
      await this.#untilShown(signal);
      signal?.throwIfAborted();
      const attempt = new AbortController();
      const stopListening = onVisibilityOrAbort(signal, () => {
        if (this.#isPaused || signal?.aborted) attempt.abort(signal?.reason);
      });
      try {
        const untilPoll = () => pauseOfFollower(pollMs, attempt.signal);
        return await this.#waitOrPoll({ waitSecs, signal: attempt.signal }, untilPoll, send);
      } catch (error) {
        if (!attempt.signal.aborted) throw error;
      } finally {
        stopListening();
      }
    }
  }

  /** Waits for a polling interval or a backoff. If the tab is hidden, the wait instead ends when it is shown. */
  async pause(durationMs: number, signal: AbortSignal | undefined): Promise<void> {
    const wake = new AbortController();
    const wakeIfInterrupted = () => {
      if (this.#isPaused || signal?.aborted) wake.abort();
    };
    const stopListening = onVisibilityOrAbort(signal, wakeIfInterrupted);
    wakeIfInterrupted();
    await pause(durationMs, wake.signal);
    stopListening();
    await this.#untilShown(signal);
  }

  /** Waits until followers may send requests, or the signal aborts. */
  async #untilShown(signal: AbortSignal | undefined): Promise<void> {
    while (this.#isPaused && !signal?.aborted) {
      await new Promise<void>((resolve) => {
        const stopListening = onVisibilityOrAbort(signal, () => {
          stopListening();
          resolve();
        });
      });
    }
  }

  get #isPaused(): boolean {
    return this.#pausesWhileHidden && document.visibilityState === "hidden";
  }

  async #waitOrPoll<Result>(
    { waitSecs, signal }: Timing,
    untilPoll: () => Promise<void>,
    send: Send<Result>,
  ): Promise<Result> {
    if (!waitSecs) return send({ waitSecs, signal });
    const release = await takeWaitSlot(this.#origin);
    if (release) return send({ waitSecs, signal }).finally(release);
    await untilPoll();
    return send({ waitSecs: undefined, signal });
  }
}

/** Calls the listener when the tab is hidden or shown, or the signal aborts. Returns the function that removes it. */
function onVisibilityOrAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  document.addEventListener("visibilitychange", listener);
  signal?.addEventListener("abort", listener);
  return () => {
    document.removeEventListener("visibilitychange", listener);
    signal?.removeEventListener("abort", listener);
  };
}
