// Lets the commands of one client on a model wait for each other.

type Waiter = { resolve(): void; reject(error: unknown): void };

/** The right to decide on some models. */
export type Turn = {
  hasWaited: boolean;
  /** Lets the next commands begin. Further calls do nothing. */
  end(): void;
  /** Fails the commands that wait for this turn. */
  failWaiters(error: unknown): void;
};

export class Turns {
  /** A key is present while a command has its turn. The waiters are in the order of their arrival. */
  readonly #queues = new Map<string, Set<Waiter>>();

  async take(keys: readonly string[], signal: AbortSignal | undefined): Promise<Turn> {
    const held: string[] = [];
    const end = () => held.splice(0).forEach((key) => this.#passOn(key));
    const failWaiters = (error: unknown) => held.forEach((key) => this.#queues.get(key)?.forEach((waiter) => waiter.reject(error)));
    let hasWaited = false;
    try {
      // With one order for all commands, no two can wait for each other.
      for (const key of [...new Set(keys)].sort()) {
        signal?.throwIfAborted();
        const queue = this.#queues.get(key);
        if (queue) {
          hasWaited = true;
          await waitIn(queue, signal);
        } else {
          this.#queues.set(key, new Set());
        }
        held.push(key);
      }
    } catch (error) {
      end();
      throw error;
    }
    return { hasWaited, end, failWaiters };
  }

  #passOn(key: string): void {
    const [next] = this.#queues.get(key) ?? [];
    if (next) next.resolve();
    else this.#queues.delete(key);
  }
}

/** A waiter leaves its queue at the moment at which it is resolved or rejected, so no turn goes to one that has given up. */
function waitIn(queue: Set<Waiter>, signal: AbortSignal | undefined): Promise<void> {
  return new Promise((resolve, reject) => {
    const abort = () => waiter.reject(signal?.reason);
    const leave = () => {
      queue.delete(waiter);
      signal?.removeEventListener("abort", abort);
    };
    const waiter: Waiter = {
      resolve() {
        leave();
        resolve();
      },
      reject(error) {
        leave();
        reject(error);
      },
    };
    queue.add(waiter);
    signal?.addEventListener("abort", abort);
  });
}
