// `catchUp` requests the next page while the caller handles the present one.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import type { Batch } from "leat-events";
import { added, lose, MINE, numbers, range, refuse, setUp, url } from "./support.js";
import type { Added, Fault } from "./support.js";

const hang: Fault = (_forward, signal) =>
  new Promise((_resolve, reject) => signal.addEventListener("abort", () => reject(signal.reason)));

/** A stream of six events, and a client that gets two in each page. `faults` has them by the number of the request. */
async function inThreePages(faults: Record<number, Fault> = {}) {
  const { stream, open } = await setUp();
  await stream.append(added(...range(6)));
  const afters: (string | null)[] = [];
  const signals: AbortSignal[] = [];
  const client = open({
    fetch(target, init) {
      const short = new URL(target);
      short.searchParams.set("limit", "2");
      const fault = faults[afters.length];
      afters.push(short.searchParams.get("after"));
      signals.push(init.signal!);
      const forward = () => fetch(short.href, init);
      return fault ? fault(forward, init.signal!) : forward();
    },
  });
  return { client, afters, signals };
}

async function nextNumbers(batches: AsyncGenerator<Batch<Added>, void>) {
  const { value } = await batches.next();
  return value && numbers(value);
}

test("exactly one page is requested ahead, and none after the last", async () => {
  const { client, afters } = await inThreePages();
  const { signal } = new AbortController();
  const seen = [];
  for await (const batch of client.catchUp(MINE, { signal })) seen.push([numbers(batch), afters.length]);
  assert.deepEqual(seen, [
    [[0, 1], 2],
    [[2, 3], 3],
    [[4, 5], 3],
  ]);
  assert.deepEqual(afters, [null, "1", "3"]);
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("leaving the loop ends the early request", async () => {
  const { client, signals } = await inThreePages({ 1: hang });
  for await (const batch of client.catchUp(MINE)) if (batch.events.length > 0) break;
  assert.equal(signals[1]?.aborted, true);
});

test("the signal ends the early request at once, and the next batch fails with its reason", async () => {
  const { client, signals } = await inThreePages({ 1: hang });
  const stop = new AbortController();
  const batches = client.catchUp(MINE, { signal: stop.signal });
  await batches.next();
  stop.abort(new RangeError("enough"));
  assert.equal(signals[1]?.aborted, true);
  await assert.rejects(batches.next(), RangeError);
});

test("the refusal of an early request comes at its own page", async () => {
  const { client, afters } = await inThreePages({ 1: refuse(409, "other_history") });
  const batches = client.catchUp(MINE);
  assert.deepEqual(await nextNumbers(batches), [0, 1]);
  await assert.rejects(batches.next(), { code: "other_history" });
  assert.deepEqual(afters, [null, "1"]);
});

test("an early request that is lost is repeated only when its page is needed", async () => {
  const { client, afters } = await inThreePages({ 1: lose });
  const batches = client.catchUp(MINE);
  await batches.next();
  assert.deepEqual(afters, [null, "1"]);
  assert.deepEqual(await nextNumbers(batches), [2, 3]);
  assert.deepEqual(await nextNumbers(batches), [4, 5]);
  assert.deepEqual(afters, [null, "1", "1", "3"]);
});

test("a page that is damaged, or has another layout, leaves no gap", async () => {
  const damage: Fault = async (forward) => new Response((await (await forward()).text()).slice(1));
  const indent: Fault = async (forward) => new Response(JSON.stringify(await (await forward()).json(), null, 1));
  for (const fault of [damage, indent]) {
    const { client } = await inThreePages({ 1: fault });
    const found = [];
    for await (const batch of client.catchUp(MINE)) found.push(...numbers(batch));
    assert.deepEqual(found, range(6));
  }
});

test("only a large page from the same machine travels without compression", async () => {
  const { stream, open } = await setUp();
  await stream.append(added(...range(1_000)));
  await stream.append(added(1_000));
  for (const [address, expected] of [
    ["http://localhost", "identity"],
    ["http://leat.test", null],
  ] as const) {
    const codings: unknown[] = [];
    const client = open({
      url: address,
      fetch(target, init) {
        codings.push(new Headers(init.headers).get("accept-encoding"));
        return fetch(target.replace(address, url), init);
      },
    });
    for await (const { events } of client.catchUp(MINE)) assert.ok(events.length > 0);
    assert.deepEqual(codings, [null, expected]);
  }
});
