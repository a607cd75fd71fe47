// A platform in front of Leat: its addresses, and its errors as Lambda Web Functions send them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { getLeatEventStore, UnknownOutcomeError } from "leat-emmett";
import { added, freshOptions, numbersOf, pass, proxy } from "./support.js";
import type { Fault } from "./support.js";

const SHORT_TIMEOUT_MS = 500;

function page(status: number): Fault {
  const html = `<!DOCTYPE html>\n<html><head><title>HTTP Error ${status}</title></head></html>`;
  return async () => new Response(html, { status, headers: { "content-type": "text/html" } });
}

/** The platform ends the body early, like a complete one. */
function cutAt(length: number): Fault {
  return async (forward) => {
    const text = await (await forward()).text();
    return new Response(text.slice(0, length), { headers: { "content-type": "application/json" } });
  };
}

/** Applies each fault to one request. */
function inTurn(faults: Fault[]): Fault {
  return (forward) => (faults.shift() ?? pass)(forward);
}

test("setting up, an append and a read outlast each error of the platform, and a cut response", async (context) => {
  const faults = [page(409), pass, page(409), cutAt(10), page(200)];
  const store = getLeatEventStore({ ...freshOptions(), url: await proxy(context, [], inTurn(faults)) });
  await store.setUp();
  assert.equal(faults.length, 0);

  faults.push(page(409), page(429), page(521), cutAt(10));
  await store.appendToStream("a", added(1), { expectedStreamVersion: 0n });
  assert.equal(faults.length, 0);

  faults.push(page(409), page(502), page(503), page(504), cutAt(0), cutAt(12));
  assert.deepEqual(await numbersOf(store, "a"), [1]);
  assert.equal(faults.length, 0);
});

test("an append has failed after a 409 of the platform, and is indefinite after a 503", async (context) => {
  for (const status of [409, 503]) {
    const url = await proxy(context, [], page(status));
    const store = getLeatEventStore({ ...freshOptions(), url, timeoutMs: SHORT_TIMEOUT_MS });
    await assert.rejects(store.readStream("a"), { message: /^[^<]*$/ });
    const appending = store.appendToStream("a", added(1), { expectedStreamVersion: 0n });
    await assert.rejects(appending, (error) => error instanceof UnknownOutcomeError === (status === 503));
  }
});

test("the address of a stage named v1 is used as it is given", async (context) => {
  const store = getLeatEventStore({ ...freshOptions(), url: await proxy(context, [], pass, "/v1") });
  await store.setUp();
  await store.appendToStream("a", added(1));
  assert.deepEqual(await numbersOf(store, "a"), [1]);
});
