// Events with a due time, and the subscriptions that send them then.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { BadEventError, defineEvents, EventStream, UnavailableError } from "leat-events";
import type { DueTime, LeatError, StoredEvent, SubscribeOptions } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { gate, memory, range, setUp, testOfLeat } from "./support.js";

const url = "https://receiver.example/";
const HOUR_MS = 3_600_000;
const LATER_MS = Date.UTC(2150, 0);

const timer = (dueAt: DueTime | undefined, tags: string[] = []) => ({ type: "added" as const, data: 0, tags, dueAt });
const timesIn = ({ events }: { events: { dueAt?: number }[] }) => events.map(({ dueAt }) => dueAt);

function inMemory() {
  const store = new MemoryStore();
  const stream = store.open();
  store.advance(1_000 - (store.now().getTime() % 1_000));
  const startMs = store.now().getTime();
  const seen: number[] = [];
  return {
    store,
    stream,
    inHours: (hours: number, tag = "a") => timer(startMs + hours * HOUR_MS, [tag]),
    subscribe: (options: Pick<SubscribeOptions, "from" | "query"> = {}) =>
      stream.subscribe("timers", { url, when: "due", changeQuery: true, ...options }),
    /** Returns the positions that have come since its last success. */
    async sentAfter(durationMs: number, react: (position: number) => void = () => {}) {
      store.advance(durationMs);
      const timers = ({ position }: StoredEvent) => {
        seen.push(position);
        react(position);
      };
      await store.deliver(stream.fetchHandler({ timers }));
      return seen.splice(0);
    },
  };
}

test("each form of a time is read as milliseconds, rounded up, also after an erasure", async () => {
  const { stream, options } = await setUp();
  const times = [new Date(LATER_MS), LATER_MS - 999, LATER_MS - 0.5, "2150-01-01T01:00:00+01:00"];
  await stream.append([...times, 0, undefined].map((time) => timer(time, ["a"])));
  const expected = [...times.map(() => LATER_MS), 0, undefined];
  const batch = await stream.read();
  assert.deepEqual(timesIn(batch), expected);
  assert.ok(batch.events.every((event) => !("due_at" in event) && event.tags.join() === "a"));
  await stream.erase([{ tags: ["a"] }]);
  assert.deepEqual(timesIn(await new EventStream({ ...options, erased: "deliver" }).read()), expected);
});

test("a wrong time is refused with its cause, and nothing is stored", async () => {
  const { stream } = await setUp();
  for (const [time, message] of [
    ["2150-01-01T00:00:00", /with its zone/],
    ["2150-02-30T00:00:00Z", /not a time/],
    [LATER_MS / 1_000, /seconds/],
    [new Date(LATER_MS / 1_000), /seconds/],
    [-1, /duration/],
    [LATER_MS * 1_000, /2200/],
    [Infinity, /2200/],
    [NaN, /valid Date/],
    [new Date("soon"), /valid Date/],
    [false as never, /valid Date/],
  ] as const) {
    await assert.rejects(stream.append([timer(LATER_MS), timer(time)]), { name: "TypeError", message });
  }
  await assert.rejects(stream.append([timer(LATER_MS, range(99).map(String))]), { code: "invalid" });
  assert.deepEqual((await stream.read()).events, []);
  await stream.append([timer(LATER_MS, range(98).map(String))]);
});

test("a repeat keeps the first time, and a model gets that time also on trial", async () => {
  const { stream } = await setUp();
  const apply = (sum: number, { dueAt }: StoredEvent) => sum + (dueAt ?? assert.fail("no time"));
  const model = { name: "times", query: [], initial: 0, apply };
  for (const dueAt of [LATER_MS, LATER_MS + 30_000]) {
    await stream.append([{ ...timer(dueAt), id: "once" }]);
    await stream.decide(model, () => [timer(new Date(dueAt))], { commandId: "once" });
  }
  assert.deepEqual(timesIn(await stream.read()), [LATER_MS, LATER_MS]);
  assert.equal(await stream.state(model), 2 * LATER_MS);
});

test("another due time is refused, or a duplicate with or without a warning, by the clock of the store", async (context) => {
  type Vector = { stored: number | null; now: number; new: number | null; outcome: string };
  const file = new URL("../../../scenarios/vectors/due-times.json", import.meta.url);
  const warn = context.mock.method(console, "warn", () => {});
  for (const vector of JSON.parse(readFileSync(file, "utf8")) as Vector[]) {
    for (const kind of ["append", "command"]) {
      const store = new MemoryStore();
      const stream = store.open();
      const createdMs = store.now().getTime();
      const startMs = createdMs - (createdMs % 1_000) + HOUR_MS;
      store.advance(startMs - createdMs);
      const send = (seconds: number | null) => {
        const event = timer(seconds === null ? undefined : startMs + 1_000 * seconds);
        if (kind === "append") return stream.append([{ ...event, id: "once" }]);
        return stream.decide([], () => [event], { commandId: "once" });
      };
      await send(vector.stored);
      store.advance(1_000 * vector.now);
      const outcome = () => (warn.mock.callCount() > 0 ? "warning" : "duplicate");
      for (const attempt of range(2)) {
        warn.mock.resetCalls();
        const seen = await send(vector.new).then(outcome, (error: LeatError) => error.code);
        assert.equal(seen, vector.outcome, JSON.stringify({ kind, attempt, ...vector }));
      }
      assert.equal((await stream.read()).events.length, 1);
    }
  }
});

test("another time after a timer has fired causes a warning, unless the input shows a retry", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  const { store, inHours, subscribe } = inMemory();
  const stream = store.open({ events: defineEvents({ added: {} }) });
  const model = { name: "none", query: [{ tags: ["a"] }], initial: 0, apply: () => 0 };
  const plan = (hours: number, options: object) => stream.decide(model, () => [inHours(hours)], options);
  const withInput = { commandId: "with", commandName: "plan", input: {} };
  await subscribe();
  await stream.append([{ ...inHours(1), id: "series" }]);
  await plan(1, { commandId: "without" });
  await plan(1, withInput);
  assert.deepEqual([(await plan(2, withInput))?.isRepeat, warn.mock.callCount()], [true, 0]);
  store.advance(24 * HOUR_MS);
  await store.deliver(async () => {
    await stream.append([{ ...inHours(2), id: "series" }]);
    await plan(2, { commandId: "without" });
    await plan(2, withInput);
    return new Response();
  });
  assert.equal(warn.mock.callCount(), 2);
  for (const warning of warn.mock.calls.map((call) => call.arguments[0])) {
    assert.match(warning, /:\d\dZ, and the new one is .*Z\. .* an id of its own/);
  }
});

test("a declaration gives a time to an event that has none", async () => {
  const { options } = await setUp();
  const stream = new EventStream({ ...options, events: defineEvents({ set: { dueAt: ({ at }) => at } }) });
  const event = { type: "set" as const, data: { at: LATER_MS } };
  await stream.append([event, { ...event, dueAt: 0 }, { ...event, data: {} }]);
  assert.deepEqual(timesIn(await stream.read()), [LATER_MS, 0, undefined]);
  await assert.rejects(stream.append([{ ...event, data: { at: 7 } }]), /seconds/);
  assert.throws(() => defineEvents({ set: { dueAt: "at" as never } }), /dueAt must be a function/);
});

test("subscribe sends when exactly if it is given, and arrival decides a subscription that lacks it", async () => {
  const { open } = await setUp();
  const sent: unknown[] = [];
  const stream = open({
    fetch(target, init) {
      if (init.body) sent.push([init.method, JSON.parse(String(init.body)).when]);
      return fetch(target, init);
    },
  });
  const options = { url: "http://127.0.0.1:1/", query: [{ types: ["added" as const] }] };
  for (const when of [undefined, undefined, "arrival", "arrival", undefined] as const) {
    await stream.subscribe("a", { ...options, when });
  }
  await stream.subscribe("b", { ...options, when: "arrival" });
  assert.deepEqual(sent, [
    ["PUT", undefined],
    ["PATCH", "arrival"],
    ["PUT", "arrival"],
  ]);
});

test("a subscription without when stops at a timer whose type it names, until it is due or arrival is chosen", async () => {
  const store = new MemoryStore();
  const stream = store.open();
  const options = { url, query: [{ types: ["added"] }] };
  const seen: number[] = [];
  const deliver = () => store.deliver(stream.fetchHandler({ a: ({ position }) => seen.push(position) }));
  const inHours = (hours: number) => timer(store.now().getTime() + hours * HOUR_MS);
  await stream.subscribe("a", options);
  await stream.append([timer(undefined), inHours(1), timer(undefined), inHours(3)]);
  await assert.rejects(deliver(), /stopped at the timer at position 1.*when: "due".*when: "arrival"/);
  assert.deepEqual([seen, store.parked("a")], [[0], []]);
  store.advance(2 * HOUR_MS);
  await assert.rejects(deliver(), /stopped at the timer at position 3/);
  assert.deepEqual(seen, [0, 1, 2]);
  await stream.subscribe("a", { ...options, when: "arrival" });
  await deliver();
  assert.deepEqual(seen, [0, 1, 2, 3]);
});

test("when cannot change, also not by being left out, and excludes a delay", async () => {
  const { stream } = await setUp();
  const target = { url: "http://127.0.0.1:9/" };
  await stream.subscribe("a", { ...target, when: "due" });
  await stream.subscribe("a", { ...target, when: "due", delayMs: 0, parkAfter: 3 });
  await assert.rejects(stream.subscribe("a", target), { code: "other_subscription", message: /when: "due"/ });
  await assert.rejects(stream.subscribe("b", { ...target, when: "due", delayMs: 1 }), /excludes delayMs/);
  await assert.rejects(stream.subscribe("b", { ...target, when: "later" as never }), /"arrival" or "due"/);
  await stream.unsubscribe("a");
  await stream.subscribe("a", { ...target, delayMs: HOUR_MS });
  await assert.rejects(stream.subscribe("a", { ...target, when: "due" }), /keep this one until/);
  await stream.unsubscribe("a");
});

testOfLeat("Leat sends each timer that is due to a handler, and none early", async (context) => {
  const { stream } = await setUp();
  const seen: number[] = [];
  const end = gate();
  const handler = stream.nodeHandler({
    timers({ position, dueAt }) {
      if (seen.push(dueAt! <= Date.now() ? position : -1) === 2) end.open();
    },
  });
  const server = createServer(handler).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  await stream.append([timer(0, ["erased"]), timer(LATER_MS), timer(0)]);
  await stream.erase([{ tags: ["erased"] }]);
  const { port } = server.address() as AddressInfo;
  await stream.subscribe("timers", { url: `http://127.0.0.1:${port}/`, when: "due", from: "start" });
  await stream.append([timer(Date.now() + 500)]);
  await end.opened;
  await stream.unsubscribe("timers");
  assert.deepEqual(seen.sort(), [2, 3]);
});

test("a timer that is set during an outage comes before an older one with a later time", async (context) => {
  context.mock.method(console, "error", () => {});
  const { stream } = await setUp();
  const nowMs = () => memory?.now().getTime() ?? Date.now();
  const sent: number[] = [];
  let hasFailed = false;
  let isDown = true;
  const reactions = {
    outage({ position }: StoredEvent) {
      hasFailed ||= isDown;
      if (isDown) throw new UnavailableError("down", { retryAfterMs: 1_000 });
      sent.push(position);
    },
  };
  async function waitUntil(isReached: () => boolean): Promise<void> {
    for (let round = 0; !isReached(); round++) {
      assert.ok(round < 1_200, "the timers have not come");
      if (!memory) await sleep(100);
      memory?.advance(100);
      await memory?.deliver(stream.fetchHandler(reactions)).catch((error: Error) => assert.match(error.message, /503/));
    }
  }
  const server = createServer(stream.nodeHandler(reactions)).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await stream.subscribe("outage", { url: `http://127.0.0.1:${port}/`, when: "due" });

  const startMs = Math.ceil(nowMs() / 1_000) * 1_000;
  await stream.append([timer(startMs + 4_000), timer(startMs + 1_000)]);
  await waitUntil(() => hasFailed);
  await stream.append([timer(startMs + 3_000)]);
  await waitUntil(() => nowMs() > startMs + 4_000);
  isDown = false;
  await waitUntil(() => new Set(sent).size === 3);
  await stream.unsubscribe("outage");

  // On a busy machine, a timer can be overdue at its append. No order is promised for that one.
  const { events } = await stream.read();
  const isInTime = (position: number) => events[position]!.timestamp < events[position]!.dueAt!;
  assert.deepEqual([...new Set(sent)].filter(isInTime), [1, 2, 0].filter(isInTime));
});

test("timers in memory come in the order of their times, none early, and no erased one", async () => {
  const { stream, inHours, subscribe, sentAfter } = inMemory();
  await subscribe();
  await stream.append([inHours(3), inHours(1), timer(undefined), inHours(-1), inHours(2), inHours(2, "erased")]);
  await stream.erase([{ tags: ["erased"] }]);
  assert.deepEqual(await sentAfter(HOUR_MS - 1), [2, 3]);
  assert.deepEqual(await sentAfter(1), [1]);
  assert.deepEqual(await sentAfter(9 * HOUR_MS), [4, 0]);
});

test("a failed or parked timer acknowledges those before it in the batch, whatever their positions", async (context) => {
  context.mock.method(console, "error", () => {});
  const { store, stream, inHours, subscribe, sentAfter } = inMemory();
  await subscribe();
  await stream.append([5, 4, 3, 2, 1].map((hours) => inHours(hours)));
  await assert.rejects(sentAfter(9 * HOUR_MS, () => assert.fail("down")));
  await assert.rejects(sentAfter(0, (position) => assert.notEqual(position, 3)));
  const sent = await sentAfter(0, (position) => {
    if (position === 2) throw new BadEventError("never");
  });
  assert.deepEqual([sent, store.parked("timers")], [[4, 4, 3, 3, 2, 1, 0], [2]]);
});

test("a new subscription or query gets the timers that are not yet due, and a replay all", async () => {
  const { store, stream, inHours, subscribe, sentAfter } = inMemory();
  await stream.append([inHours(1), inHours(3), inHours(3, "b"), inHours(5, "b")]);
  store.advance(2 * HOUR_MS);
  await subscribe({ query: [{ tags: ["a"] }] });
  assert.deepEqual(await sentAfter(2 * HOUR_MS), [1]);
  await subscribe({ query: [{ tags: ["b"] }] });
  assert.deepEqual(await sentAfter(2 * HOUR_MS), [3]);
  await stream.unsubscribe("timers");
  await subscribe({ from: "start" });
  assert.deepEqual(await sentAfter(0), [0, 1, 2, 3]);
});
