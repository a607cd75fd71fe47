// The lifetime of a handler's call, and the order of overlapping calls.

import { pollUntil } from "../common/polling.js";
import { isRecent } from "./signatures.js";

/** Later calls wait this long for a reaction whose call has ended. One that hangs must not block them for good. */
const OVERRUN_MS_MAX = 30_000;
/** After its signal, a reaction has this long to report its own error, or a twentieth of the call if that is less. */
const GRACE_MS = 200;
const TIMER_MS_MAX = 2 ** 31 - 1;

/** A call ends when its connection closes, or when only the time for its answer is left. */
export class Call {
  readonly #controller = new AbortController();
  readonly #timer: ReturnType<typeof setTimeout>;
  readonly #limitMs: number;
  #endsAt: number;

  constructor(limitMs: number) {
    this.#limitMs = limitMs;
    this.#endsAt = performance.now() + limitMs;
    this.#timer = setTimeout(() => this.#expire(), Math.min(Math.max(limitMs, 0), TIMER_MS_MAX));
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  /** It is negative after the end. */
  get remainingMs(): number {
    return this.#endsAt - performance.now();
  }

  /** It asks the clock, because no timer fires while reactions block the event loop. */
  get hasEnded(): boolean {
    return this.signal.aborted || this.remainingMs <= 0;
  }

  get isHalfOver(): boolean {
    return this.remainingMs <= this.#limitMs / 2;
  }

  /** Returns the result of the work, or nothing when the answer can wait no longer. The work then goes on. */
  async waitFor<Result>(work: () => Promise<Result>): Promise<Result | undefined> {
    const waitMs = Math.max(this.remainingMs + Math.min(GRACE_MS, this.#limitMs / 20), 0);
    let timer: ReturnType<typeof setTimeout> | undefined;
    const overdue = new Promise<undefined>((resolve) => {
      timer = setTimeout(() => {
        this.#expire();
        // If the event loop was blocked, the reaction has not seen its signal yet.
        timer = setTimeout(() => resolve(undefined));
      }, waitMs);
    });
    try {
      return await Promise.race([work(), overdue]);
    } finally {
      clearTimeout(timer);
    }
  }

  throwIfEnded(): void {
    if (this.hasEnded) this.#expire();
    this.signal.throwIfAborted();
  }

  end(reason: DOMException): void {
    this.#endsAt = Math.min(this.#endsAt, performance.now());
    this.#controller.abort(reason);
  }

  /** Removes the timer when the handler returns. */
  release(): void {
    clearTimeout(this.#timer);
  }

  #expire(): void {
    this.end(new DOMException("The time limit of the call has passed.", "TimeoutError"));
  }
}

/** When Leat has signed a call, by its own clock, and how long it has waited from then. */
export type Sending = { signedAtMs: number; timeoutMs: number };

/**
 * Lets the webhook calls of one subscription react one after the other.
 *
 * Leat makes one call at a time. Calls overlap when it has given one up, whose reaction may still be running.
 */
export class CallOrder {
  readonly #subscription: string;
  /** In the order of their arrival. */
  readonly #calls = new Set<Call>();
  #newestSignedAtMs = -Infinity;

  constructor(subscription: string) {
    this.#subscription = subscription;
  }

  /** Runs the work after that of earlier calls. It returns the reason if it has not run it. */
  async run(call: Call, { signedAtMs, timeoutMs }: Sending, work: () => Promise<void>): Promise<string | undefined> {
    // No signature of that time is valid now, for example because a clock was set back.
    if (!isRecent(this.#newestSignedAtMs)) this.#newestSignedAtMs = -Infinity;
    // A proxy or a cold start can hold a call back until its repeat has come.
    if (this.#newestSignedAtMs - signedAtMs >= timeoutMs) return "A later call has overtaken this one.";
    this.#newestSignedAtMs = Math.max(this.#newestSignedAtMs, signedAtMs);
    this.#calls.add(call);
    try {
      // The answer must reach Leat in time. Without one, Leat would blame the events of this call.
      const mayGoOn = await pollUntil(() => call.hasEnded || this.#isFirst(call), call.remainingMs / 2);
      if (!mayGoOn) return "A reaction of an earlier call is still running.";
      await work();
      return undefined;
    } finally {
      this.#calls.delete(call);
    }
  }

  #isFirst(call: Call): boolean {
    for (const earlier of this.#calls) {
      if (earlier === call) break;
      if (earlier.remainingMs > -OVERRUN_MS_MAX) return false;
      this.#calls.delete(earlier);
      const fact = `A reaction to ${JSON.stringify(this.#subscription)} has not returned after the end of its call.`;
      console.warn(`${fact} Later events no longer wait for it. Let it obey its signal.`);
    }
    return true;
  }
}
