// The protocol with which Node connects to Leat.

import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { createServer } from "node:tls";
import { EventStream } from "leat-events";

/** Starts a server that notes which protocols its clients offer, and then refuses them. */
async function listen(context: TestContext) {
  const offered = new Set<string>();
  const server = createServer({ ALPNCallback: ({ protocols }) => void protocols.forEach((one) => offered.add(one)) });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close());
  return { url: `https://127.0.0.1:${(server.address() as AddressInfo).port}`, offered };
}

test("no request offers HTTP/2, over which each retry would take the same dead connection", async (context) => {
  const { url, offered } = await listen(context);
  const stream = new EventStream({ url, basin: "test-basin", stream: "a", timeoutMs: 1_000 });
  await Promise.all([assert.rejects(stream.read()), assert.rejects(stream.append([{ type: "added" }]))]);
  assert.deepEqual([...offered], ["http/1.1"]);
});

test("requests pass the global dispatcher, which has the proxy", async (context) => {
  const { url } = await listen(context);
  const stream = new EventStream({ url, basin: "test-basin", stream: "a", timeoutMs: 1 });
  const [agent] = [2, 1].flatMap(
    (form) => Reflect.get(globalThis, Symbol.for(`undici.globalDispatcher.${form}`)) ?? [],
  );
  const dispatch = context.mock.method(agent, "dispatch");
  await assert.rejects(stream.read());
  assert.equal(dispatch.mock.calls[0]?.arguments[0].origin, url);
});

test("the fetch of the user gets no dispatcher", async () => {
  const fetch = async (_url: string, init: RequestInit) =>
    Response.json({ code: "dispatcher" in init ? "with" : "without", message: "" }, { status: 403 });
  const stream = new EventStream({ url: "https://127.0.0.1", basin: "test-basin", stream: "a", fetch });
  await assert.rejects(stream.read(), { code: "without" });
});
