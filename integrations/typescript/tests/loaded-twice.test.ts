// A program that loads the client with `import` and with `require`, or that has several realms, as in Jest.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import * as imported from "leat-events";
import { MemoryStore } from "leat-events/memory";

const require = createRequire(import.meta.url);
const required: typeof imported = require("leat-events");
const ERRORS = ["LeatError", "UnknownOutcomeError", "BadEventError", "UnavailableError"] as const;

/** Delivers one event to a reaction, and returns the store. */
async function deliverTo(mails: () => unknown): Promise<MemoryStore> {
  const store = new MemoryStore();
  const shop = store.open();
  await shop.subscribe("mails", { url: "https://shop.example/hook", parkAfter: 5 });
  await shop.append([{ type: "paid" }]);
  await store.deliver(shop.fetchHandler({ mails }));
  return store;
}

test("require gets CommonJS with the same names", async () => {
  for (const entry of ["leat-events", "leat-events/memory", "leat-events/postgres", "leat-events/testing"]) {
    assert.equal(String(require(entry)), "[object Object]");
    assert.deepEqual(Object.keys(require(entry)).sort(), Object.keys(await import(entry)));
  }
});

test("an error is an instance of its class in both copies, and of no other", () => {
  assert.notEqual(required.LeatError, imported.LeatError);
  for (const name of ERRORS) {
    for (const error of [imported, required].map((copy) => Reflect.construct(copy[name], ["text"]))) {
      for (const copy of [imported, required]) {
        const classes = ERRORS.filter((each) => error instanceof copy[each]);
        assert.deepEqual(classes, [name]);
      }
    }
    const others: unknown[] = [null, undefined, name, Object.assign(new Error(), { name })];
    assert.ok(!others.some((other) => other instanceof imported[name]));
  }
});

test("a subclass has only its own instances", () => {
  class BadAddress extends required.BadEventError {}
  assert.ok(new BadAddress() instanceof BadAddress);
  assert.ok(new BadAddress() instanceof imported.BadEventError);
  assert.ok(!(new required.BadEventError() instanceof BadAddress));
});

test("a handler obeys the errors of the other copy", async (context) => {
  context.mock.method(console, "error", () => {});
  const store = await deliverTo(() => Promise.reject(new required.BadEventError()));
  assert.deepEqual(store.parked("mails"), [0]);
  for (const outage of [new required.UnavailableError(), new required.LeatError("no_answer", "")]) {
    const delivery = deliverTo(() => Promise.reject(outage));
    await assert.rejects(delivery, /answered 503/);
  }
});

test("the tag of a command that the other copy has read does not narrow a decision", async () => {
  const store = new MemoryStore();
  assert.ok(store instanceof require("leat-events/memory").MemoryStore);
  const options = { url: "http://memory.invalid", basin: "two-copies", stream: "events", fetch: store.fetch };
  const reader = new required.EventStream(options);
  const decider = store.open(options);
  await reader.decide([{ tags: ["order:1"] }], () => [{ type: "placed", tags: ["order:1"] }], { commandId: "place" });
  const { tags } = (await reader.read()).events[0]!;
  await decider.append([{ type: "cancelled", tags: ["order:1"] }]);
  let count = 0;
  await decider.decide([{ tags: [...tags] }], (events) => {
    count = events.length;
    return [];
  });
  assert.equal(count, 2);
  assert.equal((await decider.read([{ tags }])).events.length, 2);
});

test("a reaction fails with a promise and an error of another realm", async (context) => {
  context.mock.method(console, "error", () => {});
  const delivery = deliverTo(() => runInNewContext('[Promise.reject(new Error("no mail"))]'));
  await assert.rejects(delivery, /answered 500: no mail/);
});

test("a state is not kept if its codec loses the entries of a Set of another realm", async (context) => {
  context.mock.method(console, "warn", () => {});
  const newSet = (): Set<number> => runInNewContext("new Set()");
  const positions: imported.Model<Set<number>> = {
    name: "positions",
    version: 1,
    query: [{ types: ["paid"] }],
    initial: newSet(),
    apply: (state, { position }) => state.add(position),
    codec: { encode: () => null, decode: newSet },
  };
  const shop = new MemoryStore().open();
  for (const size of [1, 2]) {
    await shop.append([{ type: "paid" }]);
    assert.equal((await shop.state(positions)).size, size);
  }
});
