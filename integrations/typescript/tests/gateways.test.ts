// A platform in front of Leat: its addresses, and its errors as Lambda Web Functions send them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { EventStream } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { added, MINE, numbers, range, refuse, setUp, url } from "./support.js";
import type { Added, Fault } from "./support.js";

const SHORT_TIMEOUT_MS = 50;

function page(status: number, type?: string): Fault {
  const headers = { "content-type": "text/html", ...(type && { "lambda-web-error-type": type }) };
  const html = `<!DOCTYPE html>\n<html><head><title>HTTP Error ${status}</title></head></html>`;
  return async () => new Response(html, { status, headers });
}

/** Leat executes the request, and the client gets the response of the fault. */
const afterRunning =
  (fault: Fault): Fault =>
  (forward, signal) =>
    forward().then(() => fault(forward, signal));

/** The platform ends the body early, like a complete one. */
const cutAt =
  (length: number): Fault =>
  async (forward) =>
    new Response((await (await forward()).text()).slice(0, length));

const always = (fault: Fault) => range(1_000).map(() => fault);

test("an append and a read outlast each error of the platform, and a cut response", async () => {
  const { faulty } = await setUp();
  const faults = () => [page(409), page(429), ...[502, 503, 504].map((status) => afterRunning(page(status)))];
  await faulty([...faults(), cutAt(0), cutAt(10)]).append(added(1));
  assert.deepEqual(numbers(await faulty([...faults(), cutAt(0), cutAt(11)]).read(MINE)), [1]);
});

test("an append has failed after 409 and 429 of the platform, and is indefinite after 499 or a 5xx", async () => {
  const { faulty } = await setUp();
  for (const status of [409, 429, 499, 502, 503, 504, 524]) {
    const expected = status < 499 ? { name: "LeatError", code: "gateway", status } : { name: "UnknownOutcomeError" };
    await assert.rejects(faulty(always(page(status)), SHORT_TIMEOUT_MS).append(added(1)), expected);
  }
  const inactiveAfterCrash = faulty([page(503), ...always(page(409))], SHORT_TIMEOUT_MS);
  await assert.rejects(inactiveAfterCrash.append(added(1)), { name: "UnknownOutcomeError" });
});

test("the statuses of other gateways are retried, but 501 is not", async () => {
  const { faulty } = await setUp();
  const statuses = [499, 507, 520, 521, 522, 524, 530, 599];
  for (const status of statuses) await faulty([afterRunning(page(status))]).append(added(status));
  assert.deepEqual(numbers(await faulty([page(521)]).read(MINE)), statuses);
  await assert.rejects(faulty([page(501)]).read(MINE), { status: 501 });
});

test("a conflict of Leat is not retried", async () => {
  const { faulty } = await setUp();
  await assert.rejects(faulty([refuse(409, "other_history")]).read(MINE), { code: "other_history" });
});

test("an error names the cause of a page, without its markup", async () => {
  const { faulty } = await setUp();
  const causes = [
    [page(409, "Platform.RevisionNotActive"), /^[^<]*\(Platform.RevisionNotActive\)[^<]*$/],
    [page(503), /^[^<]*\(HTTP Error 503\)[^<]*$/],
    [page(200), /^[^<]*not from Leat[^<]*$/],
  ] as const;
  for (const [fault, message] of causes) {
    await assert.rejects(faulty(always(fault), SHORT_TIMEOUT_MS).read(MINE), { message });
  }
});

test("a client drops one final /v1 of its address, and its links and other streams drop no second one", async () => {
  const { stream, options, open } = await setUp();
  await stream.append(added(1));
  const roots = {
    "https://gateway.invalid/v1": "https://gateway.invalid",
    "https://gateway.invalid/v1/v1": "https://gateway.invalid/v1",
    "https://gateway.invalid/v1/v1//": "https://gateway.invalid/v1",
    "https://gateway.invalid/v1/leat": "https://gateway.invalid/v1/leat",
    "https://gateway.invalid/apiv1": "https://gateway.invalid/apiv1",
    "http://v1": "http://v1",
  };
  for (const [address, root] of Object.entries(roots)) {
    const gateway = async (target: string, init: RequestInit) => {
      const isRoute = ["streams/", "links"].some((route) => target.startsWith(`${root}/v1/${route}`));
      return isRoute ? fetch(url + target.slice(root.length), init) : new Response(target, { status: 404 });
    };
    const client = open({ url: address, fetch: gateway });
    const derived = client.forStream(options.stream);
    const link = await derived.link(MINE);
    assert.equal(link.url, address);
    const linked = new EventStream<Added>({ ...link, fetch: gateway });
    for (const reader of [client, derived, linked]) assert.deepEqual(numbers(await reader.read(MINE)), [1]);
  }
});

test("the store in memory takes the address of a stage named v1", async () => {
  const client = new MemoryStore().open<Added>({ url: "https://gateway.invalid/v1/v1", stream: "v1" });
  await client.append(added(1));
  assert.deepEqual(numbers(await client.read(MINE)), [1]);
});
