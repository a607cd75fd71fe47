// Tests the token of the shop on a real Leat, because the store in memory checks no rights.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { SecretsManagerClient } from "@aws-sdk/client-secrets-manager";
import { EventStream } from "leat-events";
import { startLeat } from "leat-events/testing";
import { forget, order, pay, register, schedule } from "./commands.ts";
import { linkTo } from "./page.ts";
import { announce, listGuests } from "./reminders.ts";
import { BASIN, connect, STREAM } from "./services.ts";
import { createStream, ensureToken, issueToken, SCOPE } from "./setup.ts";
import type { Token } from "./setup.ts";
import { search } from "./views.ts";

const rootToken = randomUUID();
const folder = mkdtempSync(join(tmpdir(), "shop-"));
writeFileSync(join(folder, "token"), rootToken);
const { url } = await startLeat({ args: ["--root-token-file", join(folder, "token")] });
const leat = { url, rootToken };
await createStream(leat);
after(() => rmSync(folder, { recursive: true }));

async function useShop({ token }: Token): Promise<void> {
  const shop = connect(url, token);
  const id = randomUUID();
  const start = new Date("2040-05-02T18:00:00Z");
  await schedule(shop, id, 1, { cents: 2_500, currency: "EUR" });
  await register(shop, id, `${id}@example.com`, "a key for tests");
  await order(shop, { order: id, show: id, customer: id });
  await pay(shop, id);
  await announce(shop, id, start, id);
  await listGuests(shop, { show: id, startsAt: start.toISOString() });
  assert.equal((await new EventStream(await linkTo(shop, id)).read()).events.length, 3);
  assert.equal((await search(shop, id)).length, 1);
  await forget(shop, id);
  assert.equal((await search(shop, id)).length, 0);
}

async function deploy(stored: Partial<Token>): Promise<Token> {
  await ensureToken(leat, stored, (token) => (stored = token));
  return stored as Token;
}

test("Leat denies no request of the shop, not even an optional one", async (context) => {
  const { mock } = context.mock.method(globalThis, "fetch");
  await useShop(await issueToken(leat, "test"));
  const answers = await Promise.all(mock.calls.map((call) => call.result));
  assert.ok(answers.some((answer) => answer?.url.includes("/erase")));
  assert.deepEqual(
    answers.filter((answer) => answer?.status === 403),
    [],
  );
});

test("the shop needs each right of its token", async () => {
  const withoutOperation = SCOPE.ops.map((missing) => ({ ops: SCOPE.ops.filter((name) => name !== missing) }));
  for (const less of [...withoutOperation, { erase: false }]) {
    const token = await issueToken(leat, "test", { ...SCOPE, ...less });
    await assert.rejects(useShop(token), { code: "permission_denied" });
  }
});

test("a deployment keeps the token, unless it has another scope or was revoked", async () => {
  const outdated = await issueToken(leat, "deployed", { ...SCOPE, erase: false });
  const token = await deploy(outdated);
  assert.deepEqual(await deploy(token), token);
  await useShop(token);
  await assert.rejects(useShop(outdated), { status: 401 });
  await useShop(await deploy({ ...outdated, scope: SCOPE }));
});

test("a deployment outlasts throttling and lost answers, and stops at a refusal", async (context) => {
  await deploy({});
  const send = fetch;
  let requests = 0;
  const { mock } = context.mock.method(globalThis, "fetch", async (...request: Parameters<typeof fetch>) => {
    requests += 1;
    if (requests % 3 === 1) return new Response("Rate Exceeded.", { status: 429 });
    const response = await send(...request);
    if (requests % 3 === 2) throw new TypeError("fetch failed");
    return response;
  });
  const token = await deploy({});
  mock.restore();
  await useShop(token);
  await assert.rejects(issueToken({ url, rootToken: "wrong" }, "test"), /has failed: 401/);
});

test("the reactions read the token again when all or some messages have failed", async (context) => {
  const valid = await issueToken(leat, "test");
  let stored = { token: "an-earlier-one" };
  context.mock.method(SecretsManagerClient.prototype, "send", async () => ({ SecretString: JSON.stringify(stored) }));
  context.mock.method(console, "error", () => {});
  process.env.LEAT_URL = url;
  const { react } = await import("./lambda.ts");
  const data = { order: "o1", show: "jazz", customer: "c1", price: { cents: 2_500, currency: "EUR" } };
  const tags = ["order:o1", "show:jazz", "customer:c1"];

  for (const attributes of [{}, { MessageGroupId: "of a FIFO queue" }]) {
    const message = (messageId: string, events: object[]) => {
      const body = JSON.stringify({ subscription_id: "mails", basin: BASIN, stream: STREAM, events });
      return { messageId, body, attributes };
    };
    const payment = message("payment", [{ position: 0, timestamp: 0, type: "paid", tags, data }]);
    const useRevokedToken = async () => {
      stored = { token: "an-earlier-one" };
      await assert.rejects(react({ Records: [{ ...payment, body: "no event" }] }));
    };

    await useRevokedToken();
    await assert.rejects(react({ Records: [payment, payment] }), { status: 401 });
    stored = valid;
    assert.deepEqual(await react({ Records: [payment] }), { batchItemFailures: [] });

    await useRevokedToken();
    const report = await react({ Records: [message("empty", []), payment] });
    assert.deepEqual(report, { batchItemFailures: [{ itemIdentifier: "payment" }] });
    stored = valid;
    assert.deepEqual(await react({ Records: [payment] }), { batchItemFailures: [] });
  }
});
