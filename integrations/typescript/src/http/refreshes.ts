// Lets `refresh` end the pauses of a client's followers.
//
// A request that is under way may have been answered before the write that the user wants to see. So a refresh that
// finds a follower outside a pause ends its next one. Any number of refreshes then cause one further request.

/** Waits for a time, or until the signal aborts. */
export type Pause = (durationMs: number, signal: AbortSignal | undefined) => Promise<void>;

export class Refreshes {
  #count = 0;
  readonly #pauses = new Set<AbortController>();

  request(): void {
    this.#count++;
    for (const pause of this.#pauses) pause.abort();
  }

  /** Returns the pause of one follower, which also ends if there has been a refresh since its previous pause. */
  interrupting(pause: Pause): Pause {
    let handled = this.#count;
    return async (durationMs, signal) => {
      const ending = new AbortController();
      const end = () => ending.abort();
      this.#pauses.add(ending);
      signal?.addEventListener("abort", end);
      if (signal?.aborted || handled < this.#count) end();
      await pause(durationMs, ending.signal);
      signal?.removeEventListener("abort", end);
      this.#pauses.delete(ending);
      handled = this.#count;
    };
  }
}
