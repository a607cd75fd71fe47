// Lets the commands of one client on a model wait for each other.
//
// A turn only spares conflicts, so no wait is without end. In workerd, the commands belong to different requests. There
// each must have a timer of its own, must not touch that of another, and can vanish without ending its turn.

/** A command loses its turn after this part of the time limit, and has as much left when it stops waiting. */
const HOLD_SHARE = 1 / 6;
/** No command is done in less, however short the time limit is. */
const HOLD_MS_MIN = 100;

/** A command that waits. It looks at the queue again at `dueMs`, unless it has vanished. */
type Waiter = { dueMs: number; wake(): void };

/** The waiters are in the order of their arrival. */
type Queue = { holder: Waiter; heldSinceMs: number; waiters: Set<Waiter> };

export type Turn = {
  hasWaited: boolean;
  /** Lets the next commands begin. Further calls do nothing. */
  end(): void;
};

export class Turns {
  /** A key is present while a command has its turn. */
  readonly #queues = new Map<string, Queue>();
  readonly #holdMsMax: number;
  readonly #waitMsMax: number;

  constructor(timeoutMs: number) {
    this.#holdMsMax = Math.max(HOLD_SHARE * timeoutMs, HOLD_MS_MIN);
    this.#waitMsMax = Math.max(timeoutMs - this.#holdMsMax, HOLD_MS_MIN);
  }

  /** A command that has run since `startMs` waits only for so long, and then goes on without the turns it lacks. */
  async take(keys: readonly string[], startMs: number, signal: AbortSignal | undefined): Promise<Turn> {
    const deadlineMs = startMs + this.#waitMsMax;
    const waiter: Waiter = { dueMs: 0, wake() {} };
    const end = () => keys.forEach((key) => this.#leave(key, waiter));
    let hasWaited = false;
    try {
      // With one order for all commands, no two wait for each other.
      for (const key of [...new Set(keys)].sort()) {
        signal?.throwIfAborted();
        while (!this.#tryToTake(key, waiter, deadlineMs)) {
          hasWaited = true;
          await sleep(waiter, signal);
          signal?.throwIfAborted();
        }
      }
    } catch (error) {
      end();
      throw error;
    }
    return { hasWaited, end };
  }

  /** Returns whether the wait for this key is over. Otherwise the waiter is in its queue. */
  #tryToTake(key: string, waiter: Waiter, deadlineMs: number): boolean {
    const nowMs = performance.now();
    const queue = this.#queues.get(key);
    if (queue?.holder === waiter) return true;
    if (!queue || nowMs >= queue.heldSinceMs + this.#holdMsMax) {
      queue?.waiters.delete(waiter);
      this.#queues.set(key, { holder: waiter, heldSinceMs: nowMs, waiters: queue?.waiters ?? new Set() });
      return true;
    }
    if (nowMs >= deadlineMs) {
      queue.waiters.delete(waiter);
      return true;
    }
    waiter.dueMs = Math.min(queue.heldSinceMs + this.#holdMsMax, deadlineMs);
    queue.waiters.add(waiter);
    return false;
  }

  #leave(key: string, leaving: Waiter): void {
    const queue = this.#queues.get(key);
    queue?.waiters.delete(leaving);
    if (queue?.holder !== leaving) return;
    const nowMs = performance.now();
    for (const next of queue.waiters) {
      queue.waiters.delete(next);
      // An overdue waiter has vanished, or is about to join the queue again.
      if (next.dueMs < nowMs) continue;
      this.#queues.set(key, { holder: next, heldSinceMs: nowMs, waiters: queue.waiters });
      next.wake();
      return;
    }
    this.#queues.delete(key);
  }
}

/** Ends when the waiter is due or woken, or when the signal aborts. */
async function sleep(waiter: Waiter, signal: AbortSignal | undefined): Promise<void> {
  const woken = new Promise<void>((resolve) => (waiter.wake = () => resolve()));
  const timer = setTimeout(waiter.wake, Math.ceil(waiter.dueMs - performance.now()));
  signal?.addEventListener("abort", waiter.wake);
  await woken;
  clearTimeout(timer);
  signal?.removeEventListener("abort", waiter.wake);
}
