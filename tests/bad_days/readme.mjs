import assert from "node:assert/strict";
import { test } from "node:test";
import { typesOf } from "./faults.mjs";
import page from "./page.mjs";

test("a second run books nothing more", async (context) => {
  context.mock.method(console, "log", () => {});
  await import("./page.mjs?again");
  assert.deepEqual(await typesOf(page.concert), ["booked"]);
});
