// Checks that the guide shows the code of this program, and that its first part runs as it stands.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { MemoryStore } from "leat-events/memory";

const read = (path: string) => readFileSync(new URL(path, import.meta.url), "utf8");
const unindented = (code: string) => code.replace(/^ +/gm, "");
const blocksOf = (text: string) => [...text.matchAll(/^```ts\r?\n(.*?)^```/gms)].map(([, code]) => code);
const guide = read("../../docs/shop.md");
const firstPart = blocksOf(guide.slice(0, guide.indexOf("## A list page")));

test("each excerpt in the guide is in a file of the shop", () => {
  const files = readdirSync(new URL(".", import.meta.url)).filter((name) => name.endsWith(".ts"));
  const sources = files.map((name) => unindented(read(name)));
  // The imports and the calls are only for a program in one file.
  const excerpts = blocksOf(guide).filter((code) => code !== firstPart[0] && code !== firstPart.at(-1));
  const paragraphs = excerpts.flatMap((code) => code.split(/\r?\n\r?\n/));
  assert.ok(paragraphs.length > 0);
  const missing = paragraphs.filter((code) => !sources.some((source) => source.includes(unindented(code))));
  assert.deepEqual(missing, []);
});

test("the first part of the guide is a program that sells a ticket", async (context) => {
  const program = new URL("first-order.mts", import.meta.url);
  writeFileSync(program, firstPart.join("\n"));
  context.after(() => rmSync(program));
  context.mock.method(globalThis, "fetch", new MemoryStore().fetch);
  const log = context.mock.method(console, "log", () => {});
  await import(program.href);
  assert.deepEqual(log.mock.calls[0].arguments, [Number(/prints: (\d+)/.exec(guide)?.[1])]);
});
