// Remembers that Leat or its platform has refused a request of this process for lack of capacity.

import { shared } from "../common/shared.js";

const THROTTLED_MS = 60_000;

const throttled = shared("throttled", { atMs: -Infinity });

export function noteThrottling(): void {
  throttled.atMs = performance.now();
}

/** Whether a request has got a 429 in the last minute. */
export function isThrottled(): boolean {
  const ageMs = performance.now() - throttled.atMs;
  // The fake clock of a test can go back.
  return ageMs >= 0 && ageMs < THROTTLED_MS;
}
