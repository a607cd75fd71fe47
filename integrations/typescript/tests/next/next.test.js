// Builds and runs the application in this folder.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { EventStream } from "leat-events";

const NEXT = "node_modules/next/dist/bin/next";
const { LEAT_URL: url, LEAT_TOKEN: accessToken } = process.env;

/** Returns the address of the application. */
function start(options) {
  const server = spawn(process.execPath, [NEXT, "start", "--hostname", "127.0.0.1", "--port", "0"], options);
  server.stderr.pipe(process.stderr);
  return new Promise((resolve, reject) => {
    let log = "";
    server.on("error", reject).on("exit", () => reject(new Error(`Next.js has ended: ${log}`)));
    server.stdout.on("data", (text) => {
      log += text;
      if (log.includes("Ready")) resolve(/http:\/\/127\.0\.0\.1:\d+/.exec(log)[0]);
    });
  });
}

function filesIn(folder) {
  return readdirSync(folder).filter((name) => name.endsWith(".sqlite"));
}

function emailsIn(path) {
  const file = new DatabaseSync(path, { readOnly: true, timeout: 60_000 });
  try {
    return file
      .prepare("SELECT email FROM people ORDER BY position")
      .all()
      .map(({ email }) => email);
  } finally {
    file.close();
  }
}

test(
  "a page shows what an action has stored, and nothing erased, from the tables of followView",
  { timeout: 600_000 },
  async (context) => {
    const { signal } = context;
    const basin = `test-${randomUUID().slice(0, 8)}`;
    const folder = mkdtempSync(join(tmpdir(), "leat-next-"));
    const ending = new AbortController();
    context.after(() => {
      ending.abort();
      rmSync(folder, { recursive: true, force: true });
    });
    const env = { ...process.env, NEXT_TELEMETRY_DISABLED: "1", DESK_BASIN: basin, DESK_FOLDER: folder };
    const options = { cwd: import.meta.dirname, env, signal: ending.signal, killSignal: "SIGKILL" };
    const desk = new EventStream({ url, accessToken, basin, stream: "desk" });
    const register = (name) => desk.append([{ type: "registered", tags: [`person:${name}`], data: { name } }]);
    await desk.setUp();
    await register("Ann");
    await promisify(execFile)(process.execPath, [NEXT, "build"], options);
    const address = await start(options);
    const load = async (init) => (await fetch(address, { ...init, signal })).text();
    const listIn = (page) => /<output>(.*?)<\/output>/.exec(page)?.[1];

    const page = await load();
    assert.equal(listIn(page), "ann@example.com");
    assert.match(page, /<p>loading<\/p>/);
    const body = new FormData();
    body.set(/name="(\$ACTION_ID_\w+)"/.exec(page)[1], "");
    body.set("name", "Bob");
    assert.equal(
      listIn(await load({ method: "POST", body, headers: { origin: address } })),
      "ann@example.com,bob@example.com",
    );
    await desk.erase([{ tags: ["person:Ann"] }]);
    assert.equal(listIn(await load()), "bob@example.com");

    // No page is loaded for this event.
    await register("Cy");
    for (;;) {
      const files = filesIn(folder);
      assert.equal(files.length, 1, "followView feeds other tables than the page reads");
      if (emailsIn(join(folder, files[0])).includes("cy@example.com")) break;
      await sleep(50, undefined, { signal });
    }
  },
);
