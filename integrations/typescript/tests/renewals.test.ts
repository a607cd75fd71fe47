// The calls of `renewLink`: for the first link, and shared by many watches. They run in simulated time.

import assert from "node:assert/strict";
import { setMaxListeners } from "node:events";
import type { EventStream, LeatError, Options } from "leat-events";
import { added, lose, MINE, numbers, range } from "./support.js";
import type { Added } from "./support.js";
import { MINUTE_MS, simulated, sum } from "./world.js";
import type { World } from "./world.js";

const WATCHES = range(20);
const NO_LINK = { link: undefined, start: undefined };

/** A backend that counts its calls, each of which takes 200 ms. */
class Issuer {
  readonly #world: World;
  calls = 0;
  answer: NonNullable<Options["renewLink"]>;

  constructor(world: World) {
    this.#world = world;
    this.answer = () => world.backend.link(sum);
  }

  page(options: Partial<Options> = {}): Promise<EventStream<Added>> {
    const renewLink = () => {
      this.calls++;
      return this.#world.sleep(200).then(this.answer);
    };
    return this.#world.page({ renewLink, ...options });
  }
}

async function watchMany(world: World, page: EventStream<Added>, gapMs = 1): Promise<void> {
  setMaxListeners(WATCHES.length, world.stop.signal);
  for (const index of WATCHES) {
    world.after(index * gapMs, () => void world.watch(page, { intervalMs: 5_000, onOffline: () => {} }));
  }
  await world.sleep(4_900);
}

const expireLinks = (world: World) => world.store.advance(120 * MINUTE_MS);
const inEach = (value: unknown) => WATCHES.map(() => value);

for (const gapMs of [1, 200]) {
  simulated(`watches that are ${gapMs} ms apart share the first link, an expiry and an erasure`, async (world) => {
    const issuer = new Issuer(world);
    // Some refusals arrive after the renewal has ended.
    world.fault = (forward) => forward().finally(() => world.sleep(world.below(600)));
    await watchMany(world, await issuer.page(NO_LINK), gapMs);
    assert.deepEqual([world.seen.splice(0), issuer.calls], [inEach(1), 1]);
    expireLinks(world);
    await world.backend.append(added(2));
    await world.sleep(10_000);
    assert.deepEqual([world.seen.splice(0), issuer.calls], [inEach(3), 2]);
    await world.backend.erase(MINE);
    await world.sleep(10_000);
    assert.deepEqual([world.seen, issuer.calls, world.warnings], [inEach(0), 3, []]);
    // Each read continues a state of the backend.
    assert.ok(world.requests.every((parameters) => parameters.has("link") && parameters.has("after")));
  });
}

simulated("watches ask a backend that is down at most once a second", async (world) => {
  const issuer = new Issuer(world);
  const page = await issuer.page();
  const { answer } = issuer;
  issuer.answer = lose;
  expireLinks(world);
  await watchMany(world, page);
  assert.ok(issuer.calls <= 5, String(issuer.calls));
  issuer.answer = answer;
  await world.sleep(MINUTE_MS);
  assert.deepEqual(world.seen, inEach(1));
});

simulated("without a login, all calls fail and send nothing, and a later call asks again", async (world) => {
  const issuer = new Issuer(world);
  const page = await issuer.page(NO_LINK);
  const { answer } = issuer;
  issuer.answer = async () => null;
  assert.equal(issuer.calls, 0);
  await watchMany(world, page);
  assert.deepEqual([world.seen.map((error) => (error as LeatError).code), issuer.calls], [inEach("authn"), 1]);
  await assert.rejects(page.append(added(2)), { code: "authn", message: /renewLink has returned null/ });
  assert.equal(world.requests.length, 0);
  issuer.answer = answer;
  assert.equal(await page.state(sum), 1);
});

simulated("a caller that leaves does not end the renewal for the others", async (world) => {
  const issuer = new Issuer(world);
  const page = await issuer.page();
  const leaving = new AbortController();
  expireLinks(world);
  world.after(100, () => leaving.abort());
  const [left, stayed] = [page.state(sum, { signal: leaving.signal }), page.state(sum)];
  await assert.rejects(left, { name: "AbortError" });
  assert.deepEqual([await stayed, issuer.calls], [1, 1]);
});

simulated("a call of renewLink that hangs is replaced, and its late link is ignored", async (world) => {
  const issuer = new Issuer(world);
  const old = await world.backend.link(sum);
  expireLinks(world);
  issuer.answer = () => (issuer.calls === 1 ? world.sleep(MINUTE_MS).then(() => old) : world.backend.link(sum));
  await watchMany(world, await issuer.page(NO_LINK));
  await world.sleep(2 * MINUTE_MS);
  assert.deepEqual([world.seen, issuer.calls], [inEach(1), 2]);
});

simulated("a slow request renews again if the link that another has fetched has expired, too", async (world) => {
  const issuer = new Issuer(world);
  const page = await issuer.page();
  expireLinks(world);
  world.fault = (forward) => {
    world.fault = undefined;
    return forward().finally(() => world.sleep(10_000));
  };
  const slow = page.state(sum);
  await page.state(sum);
  expireLinks(world);
  assert.deepEqual([await slow, issuer.calls], [1, 2]);
});

simulated("a read outlasts a failure of the first link, and takes its query", async (world) => {
  const issuer = new Issuer(world);
  issuer.answer = () => (issuer.calls === 1 ? lose() : world.backend.link(MINE));
  const page = await issuer.page(NO_LINK);
  assert.deepEqual(numbers(await page.read()), [1]);
  assert.deepEqual(JSON.parse(world.requests[0]!.get("query")!)[0].tags, MINE[0]!.tags);
  await assert.rejects(issuer.page({ ...NO_LINK, accessToken: "secret" }), /either a link or an accessToken/);
});
