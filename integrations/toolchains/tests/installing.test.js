// Installs of the packages from files and from git.

import assert from "node:assert/strict";
import { test } from "node:test";
import { CHECKOUT, CLIENT_ENTRIES, newProject, packed, run, tool } from "./support.js";

const MANAGERS = {
  "npm 11": tool("npm-11/bin/npm-cli.js"),
  "npm 12": tool("npm-12/bin/npm-cli.js"),
  pnpm: tool(".bin/pnpm"),
};

function loadBothWays(project, entries) {
  const program = entries.map((entry) => `require("${entry}"); import("${entry}");`).join("\n");
  return run(project, ["node", "--no-experimental-require-module", "--eval", program]);
}

for (const [name, manager] of Object.entries(MANAGERS)) {
  test(`${name} installs the packed client and server without a registry`, async (context) => {
    const project = newProject(context);
    await run(project, [manager, "add", "--offline", ...packed("leat-events"), ...packed("leat-server")]);
    await loadBothWays(project, CLIENT_ENTRIES);
    const version = await run(project, [process.env.LEAT_BINARY, "--version"]);
    assert.equal(await run(project, ["node_modules/.bin/leat", "--version"]), version);
  });
}

for (const [name, flags] of Object.entries({ "npm 11": [], "npm 12": ["--allow-git=root"] })) {
  test(`${name} builds both clients from the last commit`, async (context) => {
    const project = newProject(context);
    const commit = (await run(CHECKOUT, ["git", "rev-parse", "HEAD"])).trim();
    const urls = ["typescript", "emmett"].map(
      (folder) => `git+file://${CHECKOUT}#${commit}::path:integrations/${folder}`,
    );
    await run(project, [MANAGERS[name], "install", ...flags, ...urls]);
    await loadBothWays(project, [...CLIENT_ENTRIES, "leat-emmett"]);
  });
}
