// Waits for work of other requests without sharing a promise.

const POLL_MS = 10;

/**
 * Returns whether the condition has held within the limit.
 *
 * It polls, because workerd cancels a request that waits for a promise of another, and never settles the promises of a
 * request that it has cancelled.
 */
export async function pollUntil(condition: () => boolean, limitMs: number): Promise<boolean> {
  const end = performance.now() + limitMs;
  while (!condition()) {
    if (performance.now() >= end) return false;
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
  return true;
}
