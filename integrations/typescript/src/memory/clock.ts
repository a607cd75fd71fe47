// The clock of a store in memory.

export class Clock {
  #nowMs = Date.now();
  /** The time at which Leat would have made the call that is running. */
  #callMs: number | undefined;
  #lastArrivalMs = 0;
  #lastTimestamp = 0;

  /** The time up to which events are due. */
  get nowMs(): number {
    return this.#nowMs;
  }

  /** The time at which a request arrives. During a call, that is the time of the call. */
  get requestMs(): number {
    return this.#callMs ?? this.#nowMs;
  }

  advance(durationMs: number): void {
    this.#nowMs += durationMs;
  }

  /** Dates an append. Its delays count from `arrivalMs`. */
  stamp(): { arrivalMs: number; timestamp: number } {
    this.#lastArrivalMs = Math.max(this.#lastArrivalMs, this.requestMs);
    // The clock stands still, but clients tell appends apart by their timestamps.
    this.#lastTimestamp = Math.max(this.#lastArrivalMs, this.#lastTimestamp + 1);
    return { arrivalMs: this.#lastArrivalMs, timestamp: this.#lastTimestamp };
  }

  /** Returns a timestamp that no append so far exceeds, and that all later ones will exceed. */
  reserveTimestamp(): number {
    this.#lastTimestamp = Math.max(this.#lastTimestamp, this.requestMs);
    return this.#lastTimestamp;
  }

  /** Dates the appends of a call to a time that `advance` has passed over. */
  async during(callMs: number, call: () => Promise<void>): Promise<void> {
    this.#callMs = callMs;
    try {
      await call();
    } finally {
      this.#callMs = undefined;
    }
  }
}
