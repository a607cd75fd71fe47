// Ends a wait when a signal aborts.

/** Work that hangs, such as a decision, must not keep its call from ending with the signal. */
export function untilAborted<Result>(
  result: Result | PromiseLike<Result>,
  signal: AbortSignal | undefined,
): Promise<Result> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal?.reason);
    signal?.addEventListener("abort", abort);
    const settled = Promise.resolve(result).then(resolve, reject);
    void settled.then(() => signal?.removeEventListener("abort", abort));
    if (signal?.aborted) abort();
  });
}
