// Runs Leat, the pages and the reactions on your machine.

import { spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import type { AddressInfo } from "node:net";
import { serve } from "@hono/node-server";
import type { Hono } from "hono";
import { startLeat } from "leat-events/testing";
import { createApp } from "./app.ts";
import { reactions, subscribe } from "./reactions.ts";
import { connect, PAY_WITHIN_MS, sendMail } from "./services.ts";
import { createStream, issueToken, retryFailedEvents } from "./setup.ts";

const TOKEN_FILE = "leat-data/root-token";
const { PORT = "3000" } = process.env;
const secrets = { hashKey: "a local hash key", cookieKey: "a local cookie key", staffPassword: "staff" };

function fail({ message }: Error): never {
  const isMissing = message.startsWith("Leat was not found");
  console.error(isMissing ? "Leat is missing. Run: /path/to/leat/examples/vendor server" : message.trim());
  if (message.includes("in use")) console.error("The shop needs the port PORT and the next one. Set PORT to another.");
  process.exit(1);
}

if (spawnSync(process.execPath, ["--run", "build:page"], { stdio: "inherit" }).status !== 0) process.exit(1);

// Leat delivers events as soon as it runs. So the shop listens first, and requests wait until it is ready.
const ready = Promise.withResolvers<Hono>();
const server = serve({
  fetch: async (request, bindings) => (await ready.promise).fetch(request, bindings),
  hostname: "127.0.0.1",
  port: Number(PORT),
});
await once(server, "listening").catch(fail);

// Leat checks tokens here, too, so you notice a missing right before you deploy.
await mkdir("leat-data", { recursive: true });
if (!existsSync(TOKEN_FILE)) await writeFile(TOKEN_FILE, randomUUID(), { mode: 0o600 });
const rootToken = (await readFile(TOKEN_FILE, "utf8")).trim();
// With the same port at each start, open pages find Leat again.
const leatPort = PORT === "0" ? 0 : Number(PORT) + 1;
const { url } = await startLeat({
  args: ["--store", "./leat-data/store", "--root-token-file", TOKEN_FILE, "--listen", `127.0.0.1:${leatPort}`],
}).catch(fail);
await createStream({ url, rootToken });
const { token } = await issueToken({ url, rootToken }, "local");

const shop = connect(url, token);
const app = createApp(shop, { secrets, leatUrl: url });
const react = shop.fetchHandler(reactions(shop, sendMail));
app.post("/hook", (c) => react(c.req.raw));
ready.resolve(app);

const address = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
await subscribe(connect(url, rootToken), { url: `${address}/hook` }, PAY_WITHIN_MS);
await retryFailedEvents({ url, rootToken });
console.log(`The console of Leat is at ${url}, and its token is in ${TOKEN_FILE}.`);
console.log(`The password of the staff is "${secrets.staffPassword}".`);
console.log(`The shop is open at ${address}`);
