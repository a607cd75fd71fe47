// Compiles the programs in the folder `compiler`, and checks the messages of the compiler.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";

const FOLDER = new URL("../compiler/", import.meta.url);
const TSC = "../../node_modules/typescript/bin/tsc";

const { stdout, stderr } = spawnSync(process.execPath, [TSC, "--pretty", "false"], { cwd: FOLDER, encoding: "utf8" });
const errors = stdout.split(/\n(?=\S)/).map((text) => ({ text, line: Number(/^mistakes\.ts\((\d+)/.exec(text)?.[1]) }));
const lines = readFileSync(new URL("mistakes.ts", FOLDER), "utf8").split("\n");
const mistakes = lines.flatMap((text, index) => {
  const pattern = /^\/\/ error: (.+)/.exec(text)?.[1];
  return pattern ? { pattern, line: index + 1 } : [];
});

test("released and narrowed programs compile", () => {
  assert.equal(stderr, "");
  const others = errors.filter(({ line }) => !(line > mistakes[0]!.line));
  assert.equal(others.map(({ text }) => text).join("\n"), "");
});

for (const [index, { pattern, line }] of mistakes.entries()) {
  test(`the error below line ${line} of mistakes.ts says: ${pattern}`, () => {
    const end = mistakes[index + 1]?.line ?? Infinity;
    const found = errors.filter((error) => line < error.line && error.line < end);
    assert.notEqual(found.length, 0, "The mistake compiles.");
    for (const { text } of found) assert.match(text, new RegExp(pattern));
  });
}
