// What the tests share: new streams, events, and faults of requests.
//
// The same tests run against Leat and, with LEAT_TEST_STORE=memory, against the store in memory.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";
import { EventStream } from "leat-events";
import type { Batch, Options } from "leat-events";
import { MemoryStore } from "leat-events/memory";

export type Added = { type: "added"; data: number };
/** Decides what becomes of a request. */
export type Fault = (forward: () => Promise<Response>, signal: AbortSignal) => Promise<Response>;

export const url = process.env.LEAT_URL ?? assert.fail("Run integrations/test.");
export const accessToken = process.env.LEAT_TOKEN;
export const memory = process.env.LEAT_TEST_STORE === "memory" ? new MemoryStore() : undefined;
if (memory) {
  const network = fetch;
  globalThis.fetch = (target, init) =>
    String(target).startsWith(`${url}/`) ? memory.fetch(String(target), init) : network(target, init);
}
/** A test that needs what the store in memory lacks: tokens, retention, deletion, or the placeholders of a repair. */
export const testOfLeat = memory ? test.skip : test;

// A test that fails can leave a follower or a server behind, which would keep its file running.
after(() => void setTimeout(() => process.exit(1), 30_000).unref());

export const TAG = "größe:1 +&%";
export const MINE = [{ tags: [TAG] }];

export const added = (...numbers: number[]) => numbers.map((data) => ({ type: "added" as const, tags: [TAG], data }));
export const range = (length: number) => Array.from({ length }, (_, n) => n);
export const numbers = ({ events }: Batch<Added>) => events.map(({ data }) => data);
export const lose = () => Promise.reject(new TypeError("fetch failed"));
export const loseResponse: Fault = (forward) => forward().then(lose);
export const refuse = (status: number, code: string) => async () => Response.json({ code, message: code }, { status });

export async function setUp() {
  const options = { url, accessToken, basin: `test-${randomUUID().slice(0, 8)}`, stream: "a/ü ?" };
  const open = (more: Partial<Options> = {}) => new EventStream<Added>({ ...options, ...more });
  await open().setUp();
  /** A client that takes a fault from the list for each request, while there is one. */
  const faulty = (faults: Fault[], timeoutMs?: number) =>
    open({
      timeoutMs,
      fetch: (url, { signal, ...init }) => faults.shift()?.(() => fetch(url, init), signal!) ?? fetch(url, init),
    });
  const call = async (method: string, route: string, body?: object) => {
    const headers = { authorization: `Bearer ${accessToken}`, "content-type": "application/json" };
    const target = `${url}/v1/streams/${encodeURIComponent(options.stream)}${route}?basin=${options.basin}`;
    const response = await fetch(target, { method, headers, body: JSON.stringify(body) });
    assert.ok(response.ok, await response.text());
  };
  return { stream: open(), options, open, faulty, call };
}

/** A promise that the test resolves. */
export function gate(): { opened: Promise<void>; open: () => void } {
  let open = () => {};
  const opened = new Promise<void>((resolve) => (open = resolve));
  return { opened, open };
}
