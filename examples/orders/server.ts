// Runs the service on this machine, and a Leat server if none is there.

import { spawn } from "node:child_process";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { createApp, setUp, subscribe } from "./app.ts";

const leat = process.env.LEAT_URL ?? "http://127.0.0.1:4437";
const accessToken = process.env.LEAT_TOKEN ?? "unused";
const port = Number(process.env.PORT ?? 3000);

async function isLeatRunning(): Promise<boolean> {
  return fetch(new URL("/health", leat)).then(({ ok }) => ok, () => false);
}

if (!process.env.LEAT_URL && !(await isLeatRunning())) {
  console.log("Building and starting Leat. The first build can take 20 minutes.");
  const cwd = new URL("../../", import.meta.url);
  const env = { LEAT_LOG: "warn", ...process.env };
  const child = spawn("cargo", ["run", "--release"], { cwd, env, stdio: "inherit" });
  child.on("error", () => console.error("Install Rust, or set LEAT_URL to the address of a server."));
  child.on("exit", (code) => process.exit(code ?? 1));
  // Ctrl-C reaches both processes by itself.
  process.on("SIGTERM", () => child.kill());
  while (!(await isLeatRunning())) await sleep(200);
}

await setUp(leat, accessToken);
await subscribe(leat, accessToken, process.env.RECEIVER_URL ?? `http://127.0.0.1:${port}/events`).catch((error) => {
  console.warn(`Orders get no receipts. Set RECEIVER_URL to an address of /events that Leat may call. ${error.message}`);
});
const app = createApp(leat, accessToken);

const server = createServer(async (incoming, outgoing) => {
  const request = new Request(new URL(incoming.url!, `http://127.0.0.1:${port}`), {
    method: incoming.method!,
    headers: incoming.headers as Record<string, string>,
    body: incoming.method === "POST" ? await text(incoming) : null,
  });
  const response = await app(request);
  outgoing.writeHead(response.status, Object.fromEntries(response.headers));
  outgoing.end(Buffer.from(await response.arrayBuffer()));
});
server.listen(port, "127.0.0.1", () => console.log(`Open http://127.0.0.1:${port}`));
