// Watches models on Leat and on the store in memory, with a token and with links.

import assert from "node:assert/strict";
import { test } from "node:test";
import { defineEvents, EventStream } from "leat-events";
import type { Link, Model, Options } from "leat-events";
import { added, gate, MINE, range, refuse, setUp, TAG, testOfLeat } from "./support.js";
import type { Added, Fault } from "./support.js";

/** The last three numbers that are not negative. It changes its argument. */
const latest: Model<number[], Added> = {
  name: "latest",
  version: 1,
  query: MINE,
  initial: [],
  erased: "skip",
  apply(numbers, { data }) {
    if (data >= 0) numbers.push(data);
    if (numbers.length > 3) numbers.shift();
    return numbers;
  },
};
/** The same model with another text, as a bundler would make it. */
const bundled: typeof latest = { ...latest, apply: (numbers, event) => latest.apply(numbers, event) };
const SECRET = [{ tags: ["secret"] }];
const secret = { type: "added" as const, tags: [TAG, "secret"], data: 777 };
const OFTEN = { intervalMs: 5 };
const BUILD = { codeVersion: "1" };

async function next<State>(states: AsyncGenerator<State, void>): Promise<State | void> {
  return (await states.next()).value;
}

/** Notes the requests of a client, and counts the events in their answers. */
class Traffic {
  events = 0;
  readonly requests: { parameters: URLSearchParams; init: RequestInit }[] = [];
  onRequest = () => {};

  readonly fetch = async (url: string, init: RequestInit) => {
    this.requests.push({ parameters: new URL(url).searchParams, init });
    this.onRequest();
    const response = await fetch(url, init);
    if (response.status === 200) this.events += (await response.clone().json()).events.length;
    return response;
  };

  nextRequest(): Promise<void> {
    const { opened, open } = gate();
    this.onRequest = open;
    return opened;
  }
}

function pageWith(link: Link, more: Partial<Options> = {}) {
  const traffic = new Traffic();
  const options: Options = { ...JSON.parse(JSON.stringify(link)), fetch: traffic.fetch, ...BUILD, ...more };
  return { page: new EventStream<Added>(options), traffic };
}

for (const [name, pace] of Object.entries({ "that waits": {}, "at intervals": OFTEN })) {
  test(`a watch ${name} yields copies of different states, and only the newest to a slow caller`, async () => {
    const { stream, open } = await setUp();
    const traffic = new Traffic();
    const states = open({ fetch: traffic.fetch }).watch(latest, pace);
    assert.deepEqual(await next(states), []);
    await stream.append(added(1));
    const first = (await next(states))!;
    first.push(99);
    await stream.append(added(2));
    await stream.append(added(3));
    assert.deepEqual(await next(states), [1, 2, 3]);
    assert.deepEqual(first, [1, 99]);

    await stream.append(added(-1));
    const pending = next(states);
    while (traffic.events < 4) await traffic.nextRequest();
    await stream.append(added(4));
    assert.deepEqual(await pending, [2, 3, 4]);
    assert.equal(
      traffic.requests.some(({ parameters }) => parameters.has("wait")),
      pace !== OFTEN,
    );
  });

  test(`a watch ${name} begins with the saved state, and follows an erasure without a further event`, async () => {
    const { stream, open } = await setUp();
    await stream.append([...added(...range(50)), secret]);
    await stream.state(latest);
    const traffic = new Traffic();
    const states = open({ fetch: traffic.fetch }).watch(latest, pace);
    assert.deepEqual(await next(states), [48, 49, 777]);
    assert.deepEqual([traffic.requests.length, traffic.events], [1, 0]);
    const pending = next(states);
    await stream.erase(SECRET);
    assert.deepEqual(await pending, [47, 48, 49]);
  });

  testOfLeat(`a watch ${name} begins again in another history, and fails without its stream`, async () => {
    const { stream, call } = await setUp();
    await stream.append(added(1, 2));
    const states = stream.watch(latest, pace);
    await next(states);
    await call("DELETE", "");
    await stream.setUp();
    await stream.append(added(7));
    assert.deepEqual(await next(states), [7]);
    await call("DELETE", "");
    await assert.rejects(next(states), { code: "stream_not_found" });
  });
}

test("a watch goes on when a repair has made its mark unknown", async () => {
  const { stream, faulty } = await setUp();
  await stream.append([...added(1), secret]);
  const faults: Fault[] = [];
  const states = faulty(faults).watch(latest);
  await next(states);
  await stream.erase(SECRET);
  faults.push(refuse(409, "unknown_mark"));
  assert.deepEqual(await next(states), [1]);
});

testOfLeat("a trim fails a watch, unless its model begins at the oldest event", async () => {
  const { stream, call } = await setUp();
  await stream.append(added(1, 2, 3));
  const [whole, rest] = [stream.watch(latest, OFTEN), stream.watch({ ...latest, from: "oldest" }, OFTEN)];
  await Promise.all([next(whole), next(rest)]);
  await call("POST", "/records", { records: [{ headers: [["", "trim"]], body: "\0\0\0\0\0\0\0\x02" }] });
  assert.deepEqual(await next(rest), [3]);
  await assert.rejects(next(whole), { code: "events_gone" });
});

testOfLeat("a watch refuses a stream on which it would miss erasures", async () => {
  const { stream, call } = await setUp();
  await call("POST", "/records", { records: [{ body: "1" }] });
  await assert.rejects(next(stream.watch({ ...latest, query: [] })), { code: "no_index" });
});

test("a watch throws the errors that no retry cures", async () => {
  const { stream, faulty } = await setUp();
  await stream.append([...added(1), secret]);
  await stream.erase(SECRET);
  const options = { onOffline: () => assert.fail("This is no outage.") };
  await assert.rejects(next(stream.watch({ ...latest, erased: "error" }, options)), { code: "event_erased" });
  await assert.rejects(next(stream.watch({ ...latest, apply: () => JSON.parse("") }, options)), SyntaxError);
  await assert.rejects(next(faulty([refuse(403, "permission_denied")]).watch(latest, options)), { status: 403 });
  for (const wrong of [{ interval: 5 }, { intervalMs: 0 }, { intervalMs: 2 ** 31 }, { onOnline: 1 }]) {
    assert.throws(() => stream.watch(latest, wrong as object), TypeError);
  }
  await assert.rejects(next(stream.follow(MINE, { intervalMs: NaN })), /intervalMs must be/);
});

test("a watch shows a change in the part of a state that its codec loses", async (context) => {
  context.mock.method(console, "warn", () => {});
  const { stream } = await setUp();
  await stream.append(added(1));
  const states = stream.watch({ ...latest, codec: { encode: () => 0, decode: (): number[] => [] } });
  await next(states);
  await stream.append(added(2));
  assert.deepEqual(await next(states), [1, 2]);
});

test("a page with other text for its model reads only new events, also after an erasure", async () => {
  const stream = (await setUp()).open(BUILD);
  await stream.append([...added(...range(50)), secret]);
  const renewLink = () => stream.link(latest);
  const { page, traffic } = pageWith(await renewLink(), { renewLink });
  const states = page.watch(bundled, OFTEN);
  assert.deepEqual(await next(states), [48, 49, 777]);
  await stream.append(added(50));
  assert.deepEqual(await next(states), [49, 777, 50]);
  await stream.erase(SECRET);
  assert.deepEqual(await next(states), [48, 49, 50]);
  assert.equal(traffic.events, 1);
  // A browser sends no preflight for these.
  for (const { init } of traffic.requests) {
    assert.equal(init.method, "GET");
    new Headers(init.headers).forEach((_, header) => assert.fail(header));
  }
  await assert.rejects(page.read(SECRET), { code: "permission_denied" });
});

test("a page never shows what was erased after its link was made", async () => {
  const stream = (await setUp()).open(BUILD);
  await stream.append([...added(1), { ...secret, metadata: { note: "</script>" } }]);
  const link = await stream.link(latest);
  assert.doesNotMatch(JSON.stringify(link), /</);
  await stream.erase(SECRET);
  for (const more of [{}, { renewLink: async () => link }]) {
    assert.deepEqual(await next(pageWith(link, more).page.watch(latest)), [1]);
  }
});

test("a page whose model differs warns, and folds the events itself", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  const stream = (await setUp()).open(BUILD);
  await stream.append([...added(1), secret]);
  const link = await stream.link(latest);
  const cases: [Partial<typeof latest>, Partial<Options>, number[], RegExp][] = [
    [{ apply: (numbers, { data }) => [data, ...numbers] }, {}, [777, 1], /another state from the same events/],
    [{ query: [{ tags: [TAG, "secret"] }] }, {}, [777], /differs in query/],
    [{ initial: [0] }, {}, [0, 1, 777], /differs in initial/],
    [{ erased: "deliver" }, {}, [1, 777], /differs in erased.*"deliver" here, and "skip" in the backend/],
    [{}, { codeVersion: "2" }, [1, 777], /differs in codeVersion/],
  ];
  for (const [change, options, state, warning] of cases) {
    const { page, traffic } = pageWith(link, options);
    assert.deepEqual(await page.state({ ...latest, ...change }), state);
    assert.notEqual(traffic.events, 0);
    assert.match(String(warn.mock.calls.at(-1)?.arguments[0]), warning);
  }
});

test("a page fails unless it declares the events as its backend does", async () => {
  const { stream, options } = await setUp();
  await stream.append(added(1));
  const events = defineEvents({ added: { version: 2, upcast: { 1: (euros: number) => 100 * euros } } });
  const model = { ...latest, apply: (_: number[], { data }: { data?: unknown }) => [Number(data)] };
  const link = await new EventStream({ ...options, ...BUILD, events }).link(model);
  assert.deepEqual(await next(new EventStream({ ...link, ...BUILD, events }).watch(model)), [100]);
  for (const others of [undefined, defineEvents({ added: {} })]) {
    const states = new EventStream({ ...link, events: others }).watch(model);
    await assert.rejects(next(states), /declares the event "added" with version 2.*the option events/);
  }
});
