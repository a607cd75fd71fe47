// `.github/publish` with a stand-in for the registry of npm, and for the service that proves the identity of a job.

import assert from "node:assert/strict";
import { once } from "node:events";
import { symlinkSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { CHECKOUT, newProject, run, tool } from "./support.js";

const PUBLISH = `${CHECKOUT}/.github/publish`;
/** For a public repository, npm would also ask a public service for a signature. */
const IDENTITY = `e30.${btoa('{"repository_visibility":"private"}')}.signature`;

async function startRegistry(context) {
  const registry = { trustsJob: false, packages: new Map() };
  async function answerTo(request) {
    const name = decodeURIComponent(request.url.slice(1));
    const token = request.headers.authorization?.replace("Bearer ", "");
    if (name.startsWith("identity")) return { value: IDENTITY };
    if (name.includes("/oidc/")) return registry.trustsJob && token === IDENTITY && { token: "short-lived" };
    if (request.method === "PUT" && token === "short-lived") registry.packages.set(name, await json(request));
    return registry.packages.get(name);
  }
  const server = createServer(async (request, response) => {
    const answer = await answerTo(request);
    response.writeHead(answer ? 200 : 404, { "cache-control": "no-store" }).end(JSON.stringify(answer || {}));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close());
  return Object.assign(registry, { url: `http://127.0.0.1:${server.address().port}/` });
}

test("a job publishes on npm only if it is trusted, the platforms first, and can be repeated", async (context) => {
  const registry = await startRegistry(context);
  const home = newProject(context, { leat: "" });
  const binaries = ["Linux-x86_64=leat", "Darwin-arm64=leat"];
  await run(home, [`${CHECKOUT}/integrations/server/pack`, "--for-registry", "release-files", ...binaries]);
  symlinkSync(tool("npm-12/bin/npm-cli.js"), `${home}/npm`);
  const publish = () =>
    run(home, [PUBLISH, "npm", "leat-server"], {
      PATH: `${home}:${process.env.PATH}`,
      HOME: home,
      CARGO_TARGET_DIR: home,
      GITHUB_ACTIONS: "true",
      ACTIONS_ID_TOKEN_REQUEST_URL: `${registry.url}identity`,
      ACTIONS_ID_TOKEN_REQUEST_TOKEN: "job",
      npm_config_registry: registry.url,
    });
  await assert.rejects(publish(), /trusted publisher/);
  registry.trustsJob = true;
  await publish();
  assert.deepEqual(
    [...registry.packages.keys()],
    ["@leat-server/darwin-arm64", "@leat-server/linux-x64", "leat-server"],
  );
  assert.match(await publish(), /already published/);
});

test("a job fails without its secret or its identity", async (context) => {
  const home = newProject(context);
  // Whatever the script does, it finds no program that could publish.
  await run(home, ["bash", "-c", "ln -s $(command -v bash dirname mktemp rm) ."]);
  for (const command of ["secrets", "github", "crate", "npm leat-events", "pypi leat-events"]) {
    await assert.rejects(run(home, [PUBLISH, ...command.split(" ")], { PATH: home }), /::error::\w+ is missing/);
  }
  await run(home, [PUBLISH, "secrets"], { PATH: home, CARGO_REGISTRY_TOKEN: "given" });
});
