// Data that JSON would change, metadata for every event, unknown options, and caches.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { capacity, EventStream } from "leat-events";
import type { Model } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { range, setUp } from "./support.js";

const count: Model<number> = { name: "count", version: 1, query: [], initial: 0, apply: (events) => events + 1 };

test("data that JSON would lose is refused with its place, and nothing is stored", async () => {
  class Money {
    readonly #cents = 5;
    get cents() {
      return this.#cents;
    }
  }
  const stream = new MemoryStore().open();
  const lost = [
    ...[NaN, Infinity, 1n, Symbol(), () => 1, [undefined], new Array(1), Object.assign([], { key: 1 })],
    ...[new Set([1]), new Map([[1, 2]]), new Uint8Array(1), new Error("a"), /a/, Promise.resolve(), new Money()],
    ...[new Date(NaN), "Great 😀".slice(0, 7), { ["😀".slice(1)]: 1 }, { toJSON: () => NaN }],
  ];
  for (const value of lost) {
    const events = [{ type: "fine" }, { type: "odd", data: { list: [{ "ann@example.com": { value } }] } }];
    const error = { name: "TypeError", message: /"odd" has .* in data\.list\[0\]\[…\]\.value/ };
    await assert.rejects(stream.append(events), error);
    await assert.rejects(
      stream.decide(count, () => events),
      error,
    );
    await assert.rejects(
      stream.decide([], () => events),
      error,
    );
  }
  const circle: Record<string, unknown> = {};
  Object.assign(circle, { left: circle, right: circle });
  await assert.rejects(stream.append([{ type: "odd", data: circle }]), TypeError);
  assert.equal(await stream.state(count), 0);
});

test("an event whose data or tags are getters of its class is refused", async () => {
  const stream = new MemoryStore().open();
  for (const name of ["data", "tags"]) {
    class Paid {
      type = "paid";
      get [name]() {
        return ["wallet:ann"];
      }
    }
    const error = { name: "TypeError", message: new RegExp(`${name} as a getter`) };
    await assert.rejects(stream.append([new Paid()]), error);
  }
  assert.equal(await stream.state(count), 0);
});

test("dates, instances with fields, and fields that are undefined are stored", async () => {
  class Seat {
    row = 1;
    describe = () => `row ${this.row}`;
  }
  class Closed {}
  const stream = new MemoryStore().open();
  const data = { at: new Date(0), seat: new Seat(), closed: new Closed(), note: undefined, text: "😀", none: null };
  await stream.append([{ type: "booked", data }]);
  const stored = { at: "1970-01-01T00:00:00.000Z", seat: { row: 1 }, closed: {}, text: "😀", none: null };
  assert.deepEqual((await stream.last()).event?.data, stored);
});

test("half of an emoji that is stored already is read as U+FFFD, so that it can be copied", async () => {
  const { options, call } = await setUp();
  await call("POST", "/events", { events: [{ type: "reviewed", data: ["😀".slice(0, 1), "😀", "\\ud83d"] }] });
  const stream = new EventStream(options);
  const { event } = await stream.last();
  assert.deepEqual(event?.data, ["\ufffd", "😀", "\\ud83d"]);
  await stream.append([{ type: "approved", data: event.data }]);
});

test("a model folds a record without a type", async () => {
  const store = new MemoryStore();
  await store.open().append(range(12).map(() => ({ type: "none" })));
  const withoutTypes = async (url: string, init: RequestInit) => {
    const response = await store.fetch(url, init);
    return response.status === 204 ? response : new Response((await response.text()).replaceAll('"none"', "null"));
  };
  const stream = new EventStream({
    url: "http://a.invalid",
    basin: "unit-tests",
    stream: "events",
    fetch: withoutTypes,
  });
  assert.equal(await stream.state(count), 12);
  await stream.decide(count, (data) => [{ type: "counted", data }]);
  assert.equal(await stream.state(count), 13);
});

test("the option metadata is asked once for each call, in its context, and does not change a repeat", async () => {
  const store = new MemoryStore();
  const requests = new AsyncLocalStorage<string>();
  let calls = 0;
  const metadata = () => ({ request: requests.getStore(), call: `${++calls}`, "client-event-version": "7" });
  const stream = store.open({ metadata });
  const command = (id: string) => stream.decide(count, () => [{ type: id }], { commandId: id });
  await Promise.all(["a", "b"].map((id) => requests.run(id, command, id)));
  assert.equal((await requests.run("again", command, "a"))?.isRepeat, true);
  await stream.append([{ type: "c", metadata: { call: "own" } }, { type: "d" }]);
  await store.open({ metadata: { release: "7" } }).append([{ type: "e" }]);
  assert.deepEqual(
    (await stream.read()).events.map((event) => event.metadata),
    [{ request: "a", call: "1" }, { request: "b", call: "2" }, { call: "own" }, { call: "4" }, { release: "7" }],
  );
  assert.throws(() => store.open({ metadata: { attempt: 1 } as never }), /"attempt" is no string/);
  await assert.rejects(store.open({ metadata: (async () => ({})) as never }).append([{ type: "f" }]), /at once/);
});

test("each method throws at an unknown option, or a signal in the place of its options, and sends nothing", async () => {
  assert.throws(() => new MemoryStore().open({ limt: 1 } as object), /EventStream has no option "limt"/);
  const fetch = () => assert.fail("A request was sent.");
  const stream = new EventStream({
    url: "http://memory.invalid",
    basin: "unit-tests",
    stream: "a",
    fetch,
    timeoutMs: 1,
  });
  let odd: object = { limt: 1 };
  const calls = {
    setUp: () => Reflect.apply(stream.setUp, stream, [odd]),
    append: () => stream.append([{ type: "a" }], odd as never),
    read: () => stream.read([], odd),
    readBackwards: () => stream.readBackwards([], odd),
    last: () => stream.last([], odd),
    catchUp: () => stream.catchUp([], odd).next(),
    follow: () => stream.follow([], odd).next(),
    state: () => stream.state(count, odd),
    decide: () => stream.decide(count, () => [], odd),
    dropStates: () => stream.dropStates(odd),
    unsubscribe: () => stream.unsubscribe("a", odd),
    erase: () => stream.erase([{ types: ["a"] }], odd),
    link: () => stream.link([{ types: ["a"] }], odd),
    watch: () => stream.watch(count, odd),
  };
  const close = () => Reflect.apply(stream.close, stream, [odd]);
  for (const [method, call] of Object.entries({ ...calls, close })) {
    await assert.rejects(async () => call(), {
      name: "TypeError",
      message: new RegExp(`^${method} has no option "limt"`),
    });
  }
  odd = new AbortController().signal;
  for (const call of Object.values(calls)) await assert.rejects(async () => call(), /needs its signal in an object/);
  // As a listener of a process, `close` gets the name of a signal.
  await Reflect.apply(stream.close, stream, ["SIGTERM"]);
});

test("no cache may keep an answer, and the error with which Next.js leaves a static page passes", async () => {
  const { open } = await setUp();
  const dynamic = Object.assign(new Error("Dynamic server usage"), { digest: "DYNAMIC_SERVER_USAGE" });
  const caches: unknown[] = [];
  const stream = open({
    fetch(_url, { cache }) {
      caches.push(cache);
      throw dynamic;
    },
  });
  const calls = [
    () => stream.read(),
    () => stream.state(capacity({}, 1)),
    () => stream.decide(capacity({}, 1), () => []),
    () => stream.append([{ type: "added", data: 1 }]),
    () => stream.erase([{ tags: ["a"] }]),
  ];
  for (const call of calls) await assert.rejects(call, (error) => error === dynamic);
  assert.deepEqual(caches, Array(calls.length).fill("no-store"));
});
