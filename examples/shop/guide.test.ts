// Checks that the guide shows the code of this program, and that its programs run as they stand.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { MemoryStore } from "leat-events/memory";

const read = (path: string) => readFileSync(new URL(path, import.meta.url), "utf8");
const unindented = (code: string) => code.replace(/^ +/gm, "");
const blocksOf = (text: string) => [...text.matchAll(/^```ts\r?\n(.*?)^```/gms)].map(([, code]) => code);
const guide = read("../../docs/shop.md");
const firstPart = blocksOf(guide.slice(0, guide.indexOf("## A list page")));
const [tracing] = blocksOf(guide.slice(guide.indexOf("## A trace")));

/** Runs a program against a store in memory, and compares what it prints with its comments. */
async function run(context: TestContext, name: string, code: string): Promise<void> {
  const program = new URL(name, import.meta.url);
  writeFileSync(program, code);
  context.after(() => rmSync(program));
  context.mock.method(globalThis, "fetch", new MemoryStore().fetch);
  const log = context.mock.method(console, "log", () => {});
  await import(program.href);
  assert.deepEqual(
    log.mock.calls.map((call) => call.arguments.join(" ")),
    [...code.matchAll(/prints: (.+)/g)].map(([, line]) => line),
  );
}

test("each excerpt in the guide is in a file of the shop", () => {
  const files = readdirSync(new URL(".", import.meta.url)).filter((name) => name.endsWith(".ts"));
  const sources = files.map((name) => unindented(read(name)));
  // The imports and the calls are only for a program in one file.
  const excerpts = blocksOf(guide).filter((code) => ![firstPart[0], firstPart.at(-1), tracing].includes(code));
  const paragraphs = excerpts.flatMap((code) => code.split(/\r?\n\r?\n/));
  assert.ok(paragraphs.length > 0);
  const missing = paragraphs.filter((code) => !sources.some((source) => source.includes(unindented(code))));
  assert.deepEqual(missing, []);
});

test("the first part of the guide is a program that sells a ticket", (context) =>
  run(context, "first-order.mts", firstPart.join("\n")));

test("the trace in the guide leads from a request into its reaction", (context) => run(context, "trace.mts", tracing));

test("the program about changes reads an event of its first release", (context) =>
  run(context, "changes.mts", blocksOf(read("../../docs/changes.md"))[0]));
