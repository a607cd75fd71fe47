// Long reads: their requests for several ranges, and the progress of folds.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as tick } from "node:timers/promises";
import { EventStream } from "leat-events";
import type { Model, Options } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { withShortPages } from "./pages.js";
import { added, gate, MINE, numbers, range, refuse, setUp } from "./support.js";
import type { Added } from "./support.js";

const EVENTS = 300;
const PAGE_EVENTS = 10;
const ADDRESS = { url: "http://memory.invalid", basin: "unit-tests", stream: "events" };
const count: Model<number, Added> = { name: "count", version: 1, query: MINE, initial: 0, apply: (count) => count + 1 };

type Intercept = (parameters: URLSearchParams, forward: () => Promise<Response>) => Promise<Response>;

/** A stream of 30 pages, and the requests of its clients. */
async function longStream() {
  const store = new MemoryStore();
  await store.open().append(added(...range(EVENTS)));
  const seen = { requests: 0, saves: 0, running: 0, runningMax: 0 };
  const open = (intercept: Intercept = (_, forward) => forward(), options: Partial<Options> = {}) => {
    const fetch = async (url: string, init: RequestInit) => {
      seen.requests++;
      if (init.method === "PUT") seen.saves++;
      seen.runningMax = Math.max(seen.runningMax, ++seen.running);
      const forward = () => store.fetch(...withShortPages(url, init, PAGE_EVENTS));
      await tick();
      return intercept(new URL(url).searchParams, forward).finally(() => seen.running--);
    };
    return new EventStream<Added>({ ...ADDRESS, ...options, fetch });
  };
  return { open, seen };
}

test("ranges give each event once and in order, also within bounds", async () => {
  const { stream, open } = await setUp();
  await stream.append(added(...range(EVENTS)));
  const client = open({ fetch: (url, init) => fetch(...withShortPages(url, init, PAGE_EVENTS)) });
  assert.deepEqual(await client.read(MINE), await stream.read(MINE));
  assert.deepEqual(numbers(await client.read(MINE, { before: 123 })), range(123));
  assert.deepEqual([await client.state(count, { asOf: 122 }), await client.state(count)], [123, EVENTS]);
});

test("all clients of a process share its extra requests", async () => {
  for (const extraReads of [undefined, 0, 6]) {
    const { open, seen } = await longStream();
    const batches = await Promise.all(range(2).map(() => open(undefined, { extraReads }).read()));
    assert.deepEqual(batches.map(numbers), [range(EVENTS), range(EVENTS)]);
    assert.deepEqual([seen.runningMax, seen.running], [2 + (extraReads ?? 3), 0]);
  }
});

test("at most 16 MiB of pages wait for a slow one", async () => {
  const { open, seen } = await longStream();
  const padding = "x".repeat(3 << 20);
  const slow = gate();
  let ranges = 0;
  const client = open(async (parameters, forward) => {
    if (parameters.has("before") && ++ranges === 1) await slow.opened;
    const page = await (await forward()).json();
    return Response.json(ranges < 10 ? { ...page, padding } : page);
  });
  const reading = client.read();
  for (let idleTicks = 0; idleTicks < 50; await tick()) {
    idleTicks = ranges > 0 && seen.running === 1 ? idleTicks + 1 : 0;
  }
  assert.equal(ranges, 5);
  slow.open();
  assert.deepEqual(numbers(await reading), range(EVENTS));
});

test("a fold that fails gives its extra requests back", async () => {
  const { open, seen } = await longStream();
  const failing = { ...count, apply: (count: number) => (count < 40 ? count + 1 : assert.fail("too many")) };
  const stuck = open((parameters, forward) =>
    Number(parameters.get("after")) > 70 ? new Promise(() => {}) : forward(),
  );
  await assert.rejects(stuck.state(count, { signal: AbortSignal.timeout(100) }), { name: "TimeoutError" });
  await assert.rejects(open().state(failing), /too many/);
  const { requests } = seen;
  const other = await longStream();
  await other.open().read();
  assert.deepEqual([other.seen.runningMax, seen.requests], [4, requests]);
});

test("a slow fold continues from the state of a faster one, and does not replace it", async () => {
  const { open, seen } = await longStream();
  let faster: Promise<typeof seen> | undefined;
  const foldFaster = async () => {
    await open().state(count);
    return { ...seen };
  };
  const intercept: Intercept = (_, forward) => forward().finally(() => (faster ??= foldFaster()));
  assert.equal(await open(intercept, { extraReads: 0 }).state(count), EVENTS);
  const before = await faster!;
  assert.deepEqual([seen.requests - before.requests, seen.saves - before.saves], [5, 0]);
});

test("progress replaces a later state that is of no use", async (context) => {
  context.mock.method(console, "warn", () => {});
  const { open, seen } = await longStream();
  const countBy = (step: number) => ({ ...count, apply: (count: number) => count + step });
  await open(undefined, { extraReads: 0 }).state(countBy(1));
  assert.equal(await open(undefined, { extraReads: 0 }).state(countBy(2)), 2 * EVENTS);
  assert.equal(seen.saves, 12);
});

test("for a minute after a 429, no client sends extra requests", async (context) => {
  const clock = context.mock.method(performance, "now", () => 1e9);
  const throttled = await longStream();
  const refusals = [refuse(429, "rate_limited")];
  const client = throttled.open((parameters, forward) => ((parameters.has("before") && refusals.pop()) || forward)());
  assert.deepEqual(numbers(await client.read()), range(EVENTS));
  const { open, seen } = await longStream();
  await open().read();
  assert.deepEqual([seen.runningMax, seen.requests], [1, EVENTS / PAGE_EVENTS]);
  clock.mock.mockImplementation(() => 1e9 + 60_000);
  await open().read();
  assert.equal(seen.runningMax, 4);
});
