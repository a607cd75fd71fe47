// Remembers that Leat or its platform has refused a request of this process for lack of capacity.

const THROTTLED_MS = 60_000;

let throttledAtMs = -Infinity;

export function noteThrottling(): void {
  throttledAtMs = performance.now();
}

/** Whether a request has got a 429 in the last minute. */
export function isThrottled(): boolean {
  const ageMs = performance.now() - throttledAtMs;
  // The fake clock of a test can go back.
  return ageMs >= 0 && ageMs < THROTTLED_MS;
}
