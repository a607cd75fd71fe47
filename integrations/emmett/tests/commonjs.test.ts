// The package in a program that loads it with `require`.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import * as imported from "leat-emmett";
import { added, freshOptions, numbersOf } from "./support.js";

const require = createRequire(import.meta.url);
const required: typeof imported = require("leat-emmett");

test("a conflict is an error of the Emmett that the program has required", async () => {
  const store = required.getLeatEventStore(freshOptions());
  await store.setUp();
  await store.appendToStream("cart", added(1));
  const append = store.appendToStream("cart", added(2), { expectedStreamVersion: 7n });
  await assert.rejects(append, require("@event-driven-io/emmett").ExpectedVersionConflictError);
  assert.deepEqual(await numbersOf(store, "cart"), [1]);
});

test("an error is an instance of its class in the other copy, and of no other class", () => {
  const names = ["ErasedEventError", "MissingEventsError", "UnknownOutcomeError"] as const;
  class Subclass extends imported.MissingEventsError {}
  for (const name of names) {
    const error: unknown = Reflect.construct(required[name], []);
    const classes = names.filter((each) => error instanceof imported[each]);
    assert.deepEqual(classes, [name]);
    assert.ok(!(error instanceof Subclass));
  }
});
