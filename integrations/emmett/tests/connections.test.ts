// The protocol with which Node connects to Leat.

import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { createServer } from "node:tls";
import { getLeatEventStore } from "leat-emmett";
import { added } from "./support.js";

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
  const store = getLeatEventStore({ url, basin: "test-basin", timeoutMs: 1_000 });
  const calls = [store.setUp(), store.readStream("a"), store.appendToStream("a", added(1))];
  await Promise.all(calls.map((call) => assert.rejects(call)));
  assert.deepEqual([...offered], ["http/1.1"]);
});
