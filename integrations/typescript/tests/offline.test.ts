// Intervals, outages, gateways, the expiry of links and the end of iterators, in simulated time.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { readFileSync } from "node:fs";
import { Readable } from "node:stream";
import { test } from "node:test";
import { EventStream } from "leat-events";
import type { LeatError, Options } from "leat-events";
import { added, gate, lose, MINE, refuse } from "./support.js";
import type { Added, Fault } from "./support.js";
import { MINUTE_MS, simulated, sum } from "./world.js";

const hang: Fault = (_, signal) =>
  new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
const OUTAGES: Record<string, Fault> = {
  "without a network": lose,
  "of half-open connections": hang,
  "of throttling": async () => Response.json({ Message: "Rate Exceeded." }, { status: 429 }),
  "of a failing store": refuse(503, "unavailable"),
  "of a status that only a gateway has": async () => new Response("<html>", { status: 521 }),
  "behind a captive portal": async () => new Response("<html>"),
};

for (const [name, fault] of Object.entries(OUTAGES)) {
  for (const intervalMs of [undefined, 5_000]) {
    simulated(`a watch with the interval ${intervalMs} reports and outlasts 30 minutes ${name}`, async (world) => {
      const { seen } = world;
      const listeners = { onOffline: () => seen.push("offline"), onOnline: () => seen.push("online") };
      void world.watch(await world.page(), { intervalMs, ...listeners });
      await world.sleep(100);
      world.fault = fault;
      await world.sleep(fault === hang ? 56_000 : 21_000);
      assert.deepEqual(seen, [1, "offline"]);
      await world.backend.append(added(2));
      await world.sleep(30 * MINUTE_MS);
      assert.ok(world.requests.length < 200, String(world.requests.length));
      world.fault = undefined;
      await world.sleep(30_000);
      assert.deepEqual([seen, world.warnings], [[1, "offline", "online", 3], []]);
    });
  }
}

simulated("a watch that begins offline warns once, and an abort ends its pause", async (world) => {
  world.fault = lose;
  const watching = world.watch(await world.page(), {});
  await world.sleep(5 * MINUTE_MS);
  world.stop.abort();
  await watching;
  assert.deepEqual([world.nowMs, world.seen, world.warnings.length], [5 * MINUTE_MS, [], 1]);
  assert.match(world.warnings[0]!, /"sum" is offline, and keeps trying.*memory.invalid/);
});

simulated("an erasure and an abort each end the wait of a watch at once", async (world) => {
  const watching = world.watch(await world.page(), {});
  await world.sleep(100);
  await world.backend.erase(MINE);
  await world.sleep(100);
  world.stop.abort();
  await watching;
  assert.deepEqual([world.nowMs, world.seen], [200, [1, 0]]);
});

simulated("a watch and a follower each send one request in an interval, which does not wait", async (world) => {
  const page = await world.page();
  void world.watch(page, { intervalMs: 5_000 });
  const batches = page.follow(MINE, { intervalMs: 5_000, signal: world.stop.signal });
  await batches.next();
  world.after(58_000, () => void world.backend.append(added(2)));
  assert.equal((await batches.next()).value?.events[0]?.data, 2);
  const last = batches.next();
  await world.sleep(100);
  world.stop.abort();
  assert.ok((await last).done);
  assert.deepEqual([world.nowMs, world.seen, world.requests.length], [60_100, [1, 3], 2 * 13]);
  assert.ok(world.requests.every((parameters) => !parameters.has("wait")));
});

for (const method of ["watch", "follow"] as const) {
  simulated(`refresh makes ${method} poll at once, also during a request that has missed the write`, async (world) => {
    const page = await world.page();
    world.fault = (forward) => forward().finally(() => world.sleep(100));
    void world[method](page, { intervalMs: MINUTE_MS });
    await world.sleep(1_000);
    await world.backend.append(added(2));
    page.refresh();
    await world.sleep(50);
    await world.backend.append(added(4));
    page.refresh();
    page.refresh();
    await world.sleep(200);
    assert.deepEqual(world.seen, [1, 3, 7]);
    await world.sleep(MINUTE_MS - 1_000);
    assert.equal(world.requests.length, 3);
  });
}

simulated("refresh ends the backoff of a watch", async (world) => {
  const page = await world.page();
  world.fault = lose;
  void world.watch(page, { intervalMs: MINUTE_MS });
  await world.sleep(10_000);
  world.fault = undefined;
  page.refresh();
  await world.sleep(10);
  assert.deepEqual(world.seen, [1]);
});

simulated("a link that has expired offline is renewed, also if that fails at first", async (world) => {
  const failures = [lose, () => new Promise<never>(() => {})];
  const renewLink = () => failures.shift()?.() ?? world.backend.link(sum);
  void world.watch(await world.page({ renewLink }), { intervalMs: 5_000 });
  await world.sleep(100);
  world.fault = lose;
  world.store.advance(120 * MINUTE_MS);
  await world.backend.append(added(2));
  await world.sleep(MINUTE_MS);
  world.fault = undefined;
  await world.sleep(MINUTE_MS);
  assert.deepEqual(world.seen, [1, 3]);
});

simulated("a watch fails if its expired link cannot be renewed", async (world) => {
  const old = await world.backend.link(sum);
  const cases: [Options["renewLink"], RegExp][] = [
    [undefined, /has expired$/],
    [async () => old, /renewLink has just returned this link/],
    [async () => null, /has expired$/],
  ];
  world.store.advance(120 * MINUTE_MS);
  for (const [renewLink, message] of cases) {
    const page = await world.page({ ...old, renewLink });
    await assert.rejects(page.watch(sum).next(), { code: "authn", message });
  }
});

test("a link that expires on its way is renewed again, but not for ever, and no other link is", async (context) => {
  let nowMs = 0;
  context.mock.method(Date, "now", () => nowMs);
  const cases = [
    { lifetimesSecs: [1, 1, 60], outcome: "read" },
    { lifetimesSecs: [1, 1, 1], outcome: "authn" },
    { lifetimesSecs: [-1], outcome: "authn" },
    { lifetimesSecs: [60], isRevoked: true, outcome: "authn" },
  ];
  for (const { lifetimesSecs, isRevoked, outcome } of cases) {
    let exp = 0;
    const renewLink = async () => {
      exp = nowMs / 1_000 + lifetimesSecs.shift()!;
      return { link: `a.${Buffer.from(JSON.stringify({ exp })).toString("base64url")}.b` };
    };
    const fetch = async () => {
      nowMs += 1_000;
      if (isRevoked || nowMs >= 1_000 * exp) return refuse(401, "authn")();
      return Response.json({ events: [], head: null, history: null, oldest: 0, has_more: false });
    };
    const page = new EventStream({ url: "http://a.invalid", basin: "b", stream: "c", link: "d", renewLink, fetch });
    const result = await page.read().then(
      () => "read",
      ({ code }: LeatError) => code,
    );
    assert.deepEqual([result, lifetimesSecs], [outcome, []]);
  }
});

const BACKENDS = {
  "is down": lose,
  hangs: () => new Promise<never>(() => {}),
  "is throttled": async () => JSON.parse('{"Message":"Rate Exceeded."}'),
};
for (const [name, failing] of Object.entries(BACKENDS)) {
  simulated(`an erasure reaches a page whose backend ${name}`, async (world) => {
    void world.watch(await world.page({ renewLink: failing }), {});
    await world.sleep(100);
    await world.backend.erase(MINE);
    await world.sleep(6_600);
    assert.deepEqual(world.seen, [1, 0]);
    assert.match(world.warnings.join(), /reads all its events. renewLink has failed/);
  });

  simulated(`a page with an expired link is offline while its backend ${name}`, async (world) => {
    const page = await world.page({
      renewLink: () => (world.nowMs < 5 * MINUTE_MS ? failing() : world.backend.link(sum)),
    });
    world.store.advance(120 * MINUTE_MS);
    void world.watch(page, {});
    await world.sleep(16_000);
    assert.match(world.warnings.join(), /is offline.*renewLink has failed/);
    await world.sleep(6 * MINUTE_MS);
    assert.deepEqual(world.seen, [1]);
  });
}

simulated("an open page takes no state from the code of a later deployment", async (world) => {
  const capped: typeof sum = { ...sum, apply: (total, { data }) => total + Math.min(data, 100) };
  await world.backend.append(added(...Array(59).fill(1), 500));
  // That deployment has forgotten to change the version.
  void world.watch(await world.page({ renewLink: () => world.backend.link(capped) }), {});
  await world.sleep(100);
  await world.backend.dropStates();
  await world.sleep(100);
  assert.deepEqual(world.seen, [560]);
  assert.match(world.warnings.join(), /backend has other code/);
});

simulated("a cached page without a version takes no state, also from code with the same text", async (world) => {
  const capped = (cap: number): typeof sum => ({ ...sum, apply: (total, { data }) => total + Math.min(data, cap) });
  await world.backend.append(added(...Array(59).fill(1), 500));
  const link = await world.store.open<Added>().link(capped(100));
  const page = await world.page({ ...link, codeVersion: undefined });
  assert.equal(await page.state(capped(1_000)), 560);
  assert.match(world.warnings.join(), /Give the model a version/);
});

simulated("a page takes the state of a model with the same version, and of no other", async (world) => {
  const capped = (cap: number, version: number): typeof sum => ({
    ...sum,
    version,
    apply: (total, { data }) => total + Math.min(data, cap),
  });
  await world.backend.append(added(...Array(59).fill(1), 500));
  const link = await world.store.open<Added>().link(capped(100, 1));
  const page = () => world.page({ ...link, codeVersion: undefined });
  // Only the handed state has the cap of the backend.
  assert.equal(await (await page()).state(capped(1_000, 1)), 160);
  assert.equal(await (await page()).state(capped(1_000, 2)), 560);
  assert.match(world.warnings.join(), /differs in version/);
});

simulated("a brief failure does not take a whole interval", async (world) => {
  world.fault = lose;
  void world.watch(await world.page(), { intervalMs: MINUTE_MS, onOffline: () => (world.fault = undefined) });
  await world.sleep(1_000);
  assert.deepEqual(world.seen, [1]);
});

simulated("a page begins with the state from a backend in Python", async (world) => {
  const vector = JSON.parse(readFileSync("../scenarios/vectors/start-of-link.json", "utf8"));
  const link = await world.backend.link({ ...sum, query: vector.query });
  const { cursor, edition } = JSON.parse(link.start!).folded;
  const start = JSON.stringify({ ...vector, folded: { ...vector.folded, cursor, edition } });
  const fields = { link: link.link, start, expires_at: "", events_url: "" };
  const page = await world.page(fields);
  assert.deepEqual([await page.state({ ...sum, query: vector.query }), world.warnings], [42, []]);
});

simulated("calls that repeat their requests warn early, and once in each outage", async (world) => {
  const client = await world.page({ link: undefined });
  for (const outage of [1, 2]) {
    world.fault = lose;
    const calls = Promise.all([client.setUp(), client.read()]);
    await world.sleep(1_500);
    assert.equal(world.warnings.length, outage - 1);
    await world.sleep(2_000);
    assert.match(
      world.warnings[outage - 1]!,
      /repeated for up to 30 s. Leat at http:..memory.invalid has not answered/,
    );
    await world.sleep(10_000);
    world.fault = undefined;
    await calls;
    assert.equal(world.warnings.length, outage);
  }
});

const html = (status: number) => async () => new Response("<html>Timeout</html>", { status });
const GATEWAYS: [limitMs: number, failure: () => Promise<Response>][] = [
  [19_999, html(504)],
  [15_000, html(524)],
  [10_000, async () => Response.json({ code: 504, message: "upstream request timeout" }, { status: 504 })],
  [5_000, html(502)],
  [3_000, html(408)],
  [2_000, lose],
  [1_000, html(503)],
  [100, lose],
];

for (const method of ["watch", "follow"] as const) {
  for (const [limitMs, failure] of GATEWAYS) {
    simulated(`${method} learns a wait that fits a gateway with a timeout of ${limitMs} ms`, async (world) => {
      const cuts = world.limitRequests(limitMs, failure);
      void world[method](await world.page());
      await world.sleep(3 * MINUTE_MS);
      await world.backend.append(added(2));
      await world.sleep(limitMs > 1_000 ? 50 : 1_050);
      assert.deepEqual([world.seen, world.warnings, cuts.length], [[1, 3], [], 2]);
      const cycleMs = Math.max(limitMs / 2, 1_000);
      assert.ok(world.requests.length <= 6 + (3 * MINUTE_MS) / cycleMs, String(world.requests.length));
    });
  }

  simulated(`${method} outlasts links that expire during each wait, until it gets none`, async (world) => {
    const lifetimeMs = 3_000;
    let expiresAtMs = lifetimeMs;
    let hasAccess = true;
    const renewLink = async () => {
      expiresAtMs = world.nowMs + lifetimeMs;
      return hasAccess ? world.backend.link(sum) : null;
    };
    const expiry = () => world.sleep(expiresAtMs - world.nowMs).then(refuse(401, "authn"));
    world.fault = (forward) => Promise.race([forward(), expiry()]);
    void world[method](await world.page({ renewLink }));
    await world.sleep(MINUTE_MS + 100);
    await world.backend.append(added(2));
    await world.sleep(100);
    assert.deepEqual([world.seen, world.warnings], [[1, 3], []]);
    assert.ok(world.requests.length <= 3 + (2 * MINUTE_MS) / lifetimeMs, String(world.requests.length));
    hasAccess = false;
    await world.sleep(lifetimeMs);
    assert.equal((world.seen as unknown[] as LeatError[])[2]?.code, "authn");
  });
}

simulated("a follower tries the full wait ever more rarely, and keeps it once the gateway allows it", async (world) => {
  const cuts = world.limitRequests(15_000, html(504));
  void world.follow(await world.page());
  await world.sleep(80 * MINUTE_MS);
  assert.deepEqual(
    cuts.map((atMs) => Math.floor(atMs / (10 * MINUTE_MS))),
    [0, 0, 1, 3, 7],
  );
  world.fault = undefined;
  await world.sleep(80 * MINUTE_MS);
  assert.equal(world.requests.at(-1)?.get("wait"), "20");
});

simulated("restarts that cut off all followers of a client do not shorten their wait", async (world) => {
  const page = await world.page();
  let restart = gate();
  world.fault = (forward) => Promise.race([forward(), restart.opened.then(lose)]);
  void world.follow(page);
  void world.watch(page);
  for (let count = 0; count < 3; count++) {
    await world.sleep(MINUTE_MS + 500);
    restart.open();
    restart = gate();
  }
  await world.sleep(1_000);
  const waits = new Set(world.requests.map((parameters) => parameters.get("wait")));
  assert.deepEqual([waits, world.warnings], [new Set([null, "20"]), []]);
});

simulated("an outage behind a gateway is reported, and ends a follower within its timeout", async (world) => {
  const page = await world.page();
  void world.watch(page, { onOffline: () => world.seen.push("offline") });
  void world.follow(page);
  await world.sleep(19_000);
  world.fault = () => world.sleep(10_000).then(html(504));
  // The next waits begin after 20 s.
  await world.sleep(21_100);
  assert.deepEqual(world.seen, [1, 1, "offline"]);
  // The first failure came after 30 s.
  await world.sleep(20_100);
  assert.equal((world.seen as unknown[] as LeatError[])[3]?.status, 504);
  assert.match(world.warnings.join(), /keeps failing/);
});

simulated("a watch reports a failure that Leat itself has answered, however brief it is", async (world) => {
  void world.watch(await world.page(), { onOffline: () => world.seen.push("offline") });
  await world.sleep(100);
  world.fault = () => {
    world.fault = undefined;
    return refuse(503, "unavailable")();
  };
  await world.sleep(21_000);
  assert.deepEqual(world.seen, [1, "offline"]);
});

type Items = AsyncGenerator<unknown, void>;
const never = () => new Promise<never>(() => {});
const ITERATORS: Record<string, (page: EventStream<Added>) => Items> = {
  watch: (page) => page.watch(sum, { onOffline: () => {} }),
  "watch with an interval": (page) => page.watch(sum, { intervalMs: 5_000, onOffline: () => {} }),
  "watch whose listener hangs": (page) => page.watch(sum, { onOffline: never }),
  follow: (page) => page.follow(MINE),
  "follow with an interval": (page) => page.follow(MINE, { intervalMs: 5_000 }),
  catchUp: (page) => page.catchUp(MINE),
};
const ENDINGS: Record<string, (items: Items) => Promise<unknown>> = {
  return: async (items) => assert.deepEqual(await items.return(), { done: true, value: undefined }),
  throw: (items) => assert.rejects(items.throw(new RangeError()), RangeError),
  dispose: async (items) => items[Symbol.asyncDispose](),
};
const SITUATIONS: Record<string, Fault | undefined> = {
  "a quiet stream": undefined,
  "an outage": lose,
  "a request that hangs": hang,
  "a fetch that ignores its signal": never,
};

for (const [name, open] of Object.entries(ITERATORS)) {
  simulated(`${name} ends at once while next() is pending, and sends nothing further`, async (world) => {
    for (const [ending, end] of Object.entries(ENDINGS)) {
      for (const [situation, fault] of Object.entries(SITUATIONS)) {
        const running = new Set<AbortSignal>();
        world.fault = (forward, signal) => {
          running.add(signal);
          return (fault?.(forward, signal) ?? forward()).finally(() => running.delete(signal));
        };
        const items = open(await world.page());
        if (!fault) await items.next();
        const pending = [items.next(), items.next()];
        await world.sleep(1_000);
        const before = [world.nowMs, world.requests.length];
        await end(items);
        const steps = await Promise.all([...pending, items.next()]);
        const endedAtMs = world.nowMs;
        const isOver = steps.every(({ done }) => done) && [...running].every(({ aborted }) => aborted);
        await world.sleep(MINUTE_MS);
        assert.deepEqual([isOver, endedAtMs, world.requests.length], [true, ...before], `${ending} in ${situation}`);
      }
    }
  });

  simulated(`${name} sends nothing if it has ended before its first next()`, async (world) => {
    for (const end of Object.values(ENDINGS)) {
      const items = open(await world.page());
      await end(items);
      assert.deepEqual([(await items.next()).done, world.requests], [true, []]);
    }
  });
}

simulated("a stream of Node ends its watch when it is destroyed, which releases the signal", async (world) => {
  const { signal } = world.stop;
  const body = Readable.from((await world.page()).watch(sum, { signal })).resume();
  await world.sleep(100);
  await once(body.destroy(), "close");
  await world.sleep(MINUTE_MS);
  assert.deepEqual([world.requests.length, getEventListeners(signal, "abort")], [2, []]);
});
