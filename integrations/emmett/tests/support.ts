// What the tests share: stores, plain requests, and a proxy that loses requests and responses.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import type { TestContext } from "node:test";
import type { Event } from "@event-driven-io/emmett";
import type { LeatEventStore } from "leat-emmett";

export type Added = Event<"Added", { n: number }>;

const url = process.env.LEAT_URL ?? assert.fail("Run integrations/test.");
const accessToken = process.env.LEAT_TOKEN;

export const added = (...numbers: number[]): Added[] => numbers.map((n) => ({ type: "Added", data: { n } }));
export const range = (length: number) => Array.from({ length }, (_, n) => n);
export const freshOptions = () => ({ url, accessToken, basin: `test-${randomUUID().slice(0, 8)}` });

export async function numbersOf(store: LeatEventStore, name: string): Promise<number[]> {
  return (await store.readStream<Added>(name)).events.map(({ data }) => data.n);
}

export async function call(method: string, path: string, body?: unknown, server = url) {
  const headers = { authorization: `Bearer ${accessToken}`, "content-type": "application/json" };
  const response = await fetch(`${server}/v1/${path}`, { method, headers, body: JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path}: ${response.status} ${text}`);
  return JSON.parse(text.trim() || "null");
}

/** Decides what becomes of a request. Without a response, the connection is closed. */
export type Fault = (forward: () => Promise<Response>) => Promise<Response | void>;

export const loseResponse: Fault = async (forward) => void (await forward());
export const loseRequest: Fault = async () => {};
/** Redirects a request to its own address. */
export const redirect =
  (status: 301 | 308): Fault =>
  async () =>
    Response.redirect(url, status);
export const pass: Fault = (forward) => forward();

/**
 * Starts a proxy that applies one fault to each append, and `others` to all other requests. Returns its address, which
 * ends with the path `stage`.
 */
export async function proxy(test: TestContext, appends: Fault[], others = pass, stage = ""): Promise<string> {
  const left = [...appends];
  const server = createServer(async (request, response) => {
    const { method } = request;
    const body = method === "GET" ? undefined : await buffer(request);
    const headers = Object.entries(request.headers).filter(([name]) =>
      /^(s2-.*|accept|authorization|content-type)$/.test(name),
    );
    const fault = (method === "POST" && left.shift()) || others;
    const answer = await fault(() =>
      fetch(url + request.url?.slice(stage.length), { method, body, headers: headers as [string, string][] }),
    );
    if (!answer) return void response.destroy();
    const location = answer.headers.has("location") ? { location: request.url } : {};
    response.writeHead(answer.status, { "content-type": answer.headers.get("content-type") ?? "", ...location });
    response.end(Buffer.from(await answer.arrayBuffer()));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  test.after(() => {
    server.close().closeAllConnections();
    assert.equal(left.length, 0, "a fault was not applied");
  });
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}${stage}`;
}
