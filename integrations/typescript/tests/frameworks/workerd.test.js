// The client in workerd, the runtime of Cloudflare Workers, where requests must not share promises.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { EventStream } from "leat-events";
import workerd from "workerd";
import { mountingOf } from "./readme.js";

const { LEAT_URL: url = assert.fail("Run integrations/test."), LEAT_TOKEN: accessToken } = process.env;

/** Writes the modules of the Worker, and a configuration with which it can reach only Leat. */
function writeWorker(folder, options) {
  cpSync(new URL("node_modules/leat-events/dist", import.meta.url), `${folder}/client`, { recursive: true });
  rmSync(`${folder}/client/cjs`, { recursive: true });
  const source = readFileSync(new URL("worker.js", import.meta.url), "utf8").replace("export async", "async");
  writeFileSync(`${folder}/worker.js`, `${source}\n${mountingOf("Cloudflare Workers").line}`);
  writeFileSync(`${folder}/options.json`, JSON.stringify(options));
  const client = readdirSync(`${folder}/client`, { recursive: true }).filter((name) => name.endsWith(".js"));
  const names = ["worker.js", ...client.map((name) => `client/${name}`)];
  const modules = names.map((name) => `(name = "${name}", esModule = embed "${name}")`);
  const config = `using Workerd = import "/workerd/workerd.capnp";
    const config :Workerd.Config = (
      services = [
        (name = "main", worker = (
          modules = [${modules}, (name = "options.json", json = embed "options.json")],
          compatibilityDate = "2025-06-01",
          globalOutbound = "leat")),
        (name = "leat", external = (address = "${new URL(url).host}", http = ()))],
      sockets = [(name = "http", address = "127.0.0.1:0", http = (), service = "main")]);`;
  writeFileSync(`${folder}/config.capnp`, config);
}

async function startWorker(context) {
  const options = { url, accessToken, basin: `test-${randomUUID().slice(0, 8)}`, stream: "events" };
  const stream = new EventStream(options);
  await stream.setUp();
  const folder = mkdtempSync(`${tmpdir()}/leat-worker-`);
  context.after(() => rmSync(folder, { recursive: true }));
  writeWorker(folder, options);
  const stdio = ["ignore", "ignore", "inherit", "pipe"];
  const child = spawn(workerd.default, ["serve", "config.capnp", "--control-fd=3"], { cwd: folder, stdio });
  context.after(() => child.kill("SIGKILL"));
  const [listening] = await once(createInterface(child.stdio[3]), "line");
  return { stream, basin: options.basin, worker: `http://127.0.0.1:${JSON.parse(listening).port}` };
}

test("simultaneous requests of a Worker run their commands on one client", async (context) => {
  const { stream, worker } = await startWorker(context);
  const command = async () => (await fetch(worker)).text();
  assert.deepEqual(await Promise.all(Array.from({ length: 6 }, command)), Array(6).fill("counted"));
  assert.equal(await command(), "counted");
  const { events } = await stream.read();
  assert.deepEqual(
    events.map(({ data }) => data),
    [0, 1, 2, 3, 4, 5, 6],
  );
});

test("a Worker reacts to simultaneous calls of Leat, and fails none", async (context) => {
  const { stream, basin, worker } = await startWorker(context);
  const names = ["a", "b", "c"];
  for (const name of names) await stream.subscribe(name, { url: `${worker}/hook`, query: [{ types: ["paid"] }] });
  await stream.append([{ type: "paid", data: 7 }]);
  const ids = [];
  for await (const { events } of stream.follow([{ types: ["forwarded"] }])) {
    ids.push(...events.map(({ id }) => id));
    if (ids.length === names.length) break;
  }
  assert.deepEqual(ids.sort(), ["a:7", "b:7", "c:7"]);
  for (const name of names) {
    const headers = { authorization: `Bearer ${accessToken}` };
    const shown = await (await fetch(`${url}/v1/basins/${basin}/subscriptions/${name}`, { headers })).json();
    assert.equal(shown.name, name);
    assert.equal(shown.last_error ?? undefined, undefined);
    await stream.unsubscribe(name);
  }
});
