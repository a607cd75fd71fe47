// Checks that the guide shows the code of this program.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";

const read = (path: string) => readFileSync(new URL(path, import.meta.url), "utf8");
const unindented = (code: string) => code.replace(/^ +/gm, "");

test("each excerpt in the guide is in a file of the shop", () => {
  const files = readdirSync(new URL(".", import.meta.url)).filter((name) => name.endsWith(".ts"));
  const sources = files.map((name) => unindented(read(name)));
  const excerpts = [...read("../../docs/shop.md").matchAll(/^```ts\r?\n(.*?)^```/gms)].map(([, code]) => code);
  assert.ok(excerpts.length > 0);
  const missing = excerpts.filter((code) => !sources.some((source) => source.includes(unindented(code))));
  assert.deepEqual(missing, []);
});
