// What the tests share. `integrations/test toolchains` has packed all packages, and installed them beside the tools.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

export const { CHECKOUT = assert.fail("Run integrations/test."), PACKAGES } = process.env;
/** A project below this folder finds the installed packages. */
export const INSTALLED = join(import.meta.dirname, "..");
export const CLIENT_ENTRIES = ["", "/memory", "/postgres", "/sqlite", "/testing"].map((path) => `leat-events${path}`);

export const tool = (path) => join(INSTALLED, "node_modules", path);

export function packed(name) {
  const files = readdirSync(PACKAGES).filter((file) => file.startsWith(name) && file.endsWith(".tgz"));
  return files.map((file) => join(PACKAGES, file));
}

/** Returns a new folder with these files, which ends with the test. */
export function newProject(context, files = {}, parent = tmpdir()) {
  const folder = mkdtempSync(join(parent, "project-"));
  context.after(() => rmSync(folder, { recursive: true }));
  for (const [name, text] of Object.entries({ "package.json": "{}", ...files })) {
    writeFileSync(join(folder, name), text);
  }
  return folder;
}

/** Returns the output of a command, or fails with it. */
export function run(cwd, [program, ...args], env = process.env) {
  return new Promise((resolve, reject) => {
    execFile(program, args, { cwd, env }, (error, stdout) => {
      if (error) reject(new Error(error.message + stdout));
      else resolve(stdout);
    });
  });
}
