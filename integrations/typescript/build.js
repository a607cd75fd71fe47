// Builds the package: ES modules in `dist`, and CommonJS with the types in `dist/cjs`.

import { execSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { posix } from "node:path";

/** @param {string} flags */
function compile(flags) {
  execSync(`tsc ${flags}`, { stdio: "inherit" });
}

rmSync("dist", { recursive: true, force: true });
for (const project of [".", "src/views", "src/testing"]) compile(`--project ${project} --declaration false`);
compile("--project tsconfig.cjs.json");
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');

// With two declarations, a class that has private fields would be two types that do not fit each other.
for (const entry of Object.values(JSON.parse(readFileSync("package.json", "utf8")).exports)) {
  if (!entry.require) continue;
  const declared = posix.relative(posix.dirname(entry.default), entry.require);
  writeFileSync(entry.default.replace(/\.js$/, ".d.ts"), `export * from "./${declared}";\n`);
}
