// Finds the line with which the README mounts a handler on a platform.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

const readme = readFileSync(new URL("../../README.md", import.meta.url), "utf8");

export function mountingOf(platform) {
  const row = readme.split("\n").find((line) => line.startsWith(`| ${platform} |`)) ?? "";
  const [, method, line] = /\| `(\w+Handler)` \| `(.+)` \|$/.exec(row) ?? assert.fail(`The README lacks ${platform}.`);
  return { method, line };
}
