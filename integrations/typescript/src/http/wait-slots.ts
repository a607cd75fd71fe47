// Limits the long polls of a browser, so that they leave connections for other requests.
//
// Over HTTP/1.1, a browser opens six connections to an origin, for all its tabs together, and a long poll occupies one.
// So each long poll needs one of a few *slots*. All clients of a page share the slots, and Web Locks extend that to the
// other windows of the site. The browser releases the locks of a page that closes or crashes.

import { shared } from "../common/shared.js";

/** The other three connections serve the followers that poll, and the rest of the page. */
const SLOTS = 3;
/** Servers usually allow at least 100 concurrent requests on a connection of HTTP/2 or HTTP/3. */
const MULTIPLEXED_SLOTS = 50;

type Release = () => void;

const takenSlots = shared("taken-wait-slots", new Set<string>());
const multiplexedOrigins = new Set<string>();
let protocolObserver: PerformanceObserver | undefined;

/** Takes a slot for a long poll, and returns the function that releases it. Returns nothing if all slots are taken. */
export async function takeWaitSlot(origin: string): Promise<Release | undefined> {
  protocolObserver ??= observeProtocols();
  const slots = multiplexedOrigins.has(origin) ? MULTIPLEXED_SLOTS : SLOTS;
  for (let slot = 0; slot < slots; slot++) {
    const name = `leat-events wait ${slot} at ${origin}`;
    if (takenSlots.has(name)) continue;
    takenSlots.add(name);
    const unlock = await tryLock(name);
    if (unlock) {
      return () => {
        takenSlots.delete(name);
        unlock();
      };
    }
    takenSlots.delete(name);
  }
  return undefined;
}

/** Takes a Web Lock unless another window has it. Insecure and sandboxed pages have no locks, and always succeed. */
function tryLock(name: string): Promise<Release | undefined> {
  return new Promise((resolve) => {
    const goOnWithoutLock = () => resolve(() => {});
    const hold = (lock: Lock | null) => (lock ? new Promise<void>((unlock) => resolve(unlock)) : resolve(undefined));
    const locks = globalThis.navigator?.locks;
    if (locks) locks.request(name, { ifAvailable: true }, hold).catch(goOnWithoutLock);
    else goOnWithoutLock();
  });
}

/** A browser reveals the protocol of another origin only if its responses have the header `timing-allow-origin`. */
function observeProtocols(): PerformanceObserver | undefined {
  if (typeof PerformanceObserver === "undefined") return undefined;
  const observer = new PerformanceObserver((list) => {
    for (const { name, nextHopProtocol } of list.getEntries() as PerformanceResourceTiming[]) {
      if (/^h[23]/.test(nextHopProtocol)) multiplexedOrigins.add(new URL(name).origin);
      else if (nextHopProtocol) multiplexedOrigins.delete(new URL(name).origin);
    }
  });
  observer.observe({ type: "resource", buffered: true });
  return observer;
}
