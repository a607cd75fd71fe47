// The packages in Jest, in TypeScript with each module resolution, and in bundles.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { buildSync } from "esbuild";
import { CLIENT_ENTRIES, INSTALLED, newProject, run, tool } from "./support.js";

const TYPED = `
  import { defineEvents, EventStream, LeatError } from "leat-events";
  import { MemoryStore } from "leat-events/memory";
  export { view as inPostgres } from "leat-events/postgres";
  import { view } from "leat-events/sqlite";
  export { startLeat } from "leat-events/testing";
  export { binaryPath } from "leat-server";
  export const events = defineEvents({});
  export const shop = new MemoryStore().open();
  export const list = view({ name: "list", version: 1, query: [], schema: "", apply() {} });
  export const select = (stream: EventStream) => stream.select(list, (db) => db.prepare("").all());
  export const codeOf = (error: unknown) => error instanceof LeatError && error.code;
  // @ts-expect-error
  shop.append(1);`;
const TYPED_FILES = {
  "plain.ts": TYPED,
  "required.cts": TYPED,
  "imported.mts": `${TYPED}
    import * as required from "./required.cjs";
    required.select(shop);
    shop.rebuild(required.list);`,
};
const WITH_EMMETT = `
  import type { EventStore } from "@event-driven-io/emmett";
  import { getLeatEventStore } from "leat-emmett";
  export const store: EventStore = getLeatEventStore({ url: "", basin: "" });
  // @ts-expect-error
  getLeatEventStore(1);`;
const EMMETT_FILES = { "emmett.cts": WITH_EMMETT, "emmett.mts": WITH_EMMETT };

test("Jest runs tests with every entry point", async (context) => {
  const files = { "leat.test.js": readFileSync(new URL("in-jest.cjs", import.meta.url)) };
  await run(newProject(context, files, INSTALLED), [tool(".bin/jest")]);
});

for (const [compiler, module, resolution] of [
  ["typescript-5", "commonjs", "node10"],
  ["typescript-5", "node16", "node16"],
  ["typescript", "nodenext", "nodenext"],
  ["typescript", "preserve", "bundler"],
]) {
  test(`${compiler} finds the types with the resolution ${resolution}`, async (context) => {
    const project = newProject(context, { ...TYPED_FILES, ...EMMETT_FILES }, INSTALLED);
    const flags = `--strict --declaration --target es2022 --lib es2022 --types node --module ${module}`;
    const tsc = [tool(`${compiler}/bin/tsc`), ...flags.split(" "), "--moduleResolution", resolution];
    await run(project, [...tsc, ...Object.keys(TYPED_FILES)]);
    // The types of Emmett and of the SDK of S2 are not ours to check.
    await run(project, [...tsc, "--skipLibCheck", ...Object.keys(EMMETT_FILES)]);
  });
}

for (const [format, outfile] of Object.entries({ esm: "bundle.mjs", cjs: "bundle.cjs" })) {
  test(`a bundle in the format ${format} has the client once, however it is loaded`, async (context) => {
    const program = `${CLIENT_ENTRIES.map((entry) => `require("${entry}");`).join("\n")}
      import { LeatError } from "leat-events";
      console.log(LeatError === require("leat-events").LeatError);`;
    const project = newProject(context, { "program.js": program }, INSTALLED);
    const options = { entryPoints: ["program.js"], bundle: true, minify: true, platform: "node", format, outfile };
    assert.deepEqual(buildSync({ ...options, absWorkingDir: project }).warnings, []);
    assert.equal(await run(project, ["node", outfile]), "true\n");
  });
}

test("the test server is found from another working directory", async (context) => {
  const files = {
    "start.cjs": 'require("leat-events/testing").startLeat().then(({ url }) => console.log(url));',
    "start.mjs": 'import { startLeat } from "leat-events/testing"; console.log((await startLeat()).url);',
  };
  const project = newProject(context, files, INSTALLED);
  for (const file of Object.keys(files)) {
    assert.match(await run("/", [process.execPath, `${project}/${file}`], { PATH: project }), /^http:/);
  }
});
