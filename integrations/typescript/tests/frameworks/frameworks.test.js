// The handlers in real frameworks, mounted with the lines of the README. A store in memory signs the requests.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { createAdaptorServer } from "@hono/node-server";
import { Elysia } from "elysia";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import Koa from "koa";
import { BadEventError, UnavailableError } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { mountingOf } from "./readme.js";

const serveFetch = (app) => createAdaptorServer({ fetch: app.fetch, overrideGlobalObjects: false });
const FRAMEWORKS = {
  Express: { create: express, serve: (app) => createServer(app.use(express.json())) },
  Fastify: { create: Fastify, serve: (app) => app.ready().then(() => app.server) },
  Koa: { create: () => new Koa(), serve: (app) => createServer(app.callback()) },
  Hono: { create: () => new Hono(), serve: serveFetch },
  Elysia: { create: () => new Elysia(), serve: serveFetch },
};

/** Serves a reaction in a framework, for a stream with three events. */
async function setUp(context, name, { method, line }, reaction) {
  context.mock.method(console, "error", () => {});
  const store = new MemoryStore();
  const stream = store.open();
  const app = FRAMEWORKS[name].create();
  new Function("app", "handler", line)(app, stream[method]({ mails: reaction }));
  const server = await FRAMEWORKS[name].serve(app);
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  await stream.subscribe("mails", { url: `http://127.0.0.1:${server.address().port}/hook` });
  // The body is above the limits of common parsers.
  await stream.append([0, 1, 2].map(() => ({ type: "paid", data: "ü".repeat(100_000) })));
  return store;
}

for (const name of Object.keys(FRAMEWORKS)) {
  test(`${name} passes on each outcome of a reaction`, async (context) => {
    const outcomes = [new Error("bug"), new UnavailableError("down"), undefined, new BadEventError("never")];
    const tried = [];
    const store = await setUp(context, name, mountingOf(name), ({ position }) => {
      tried.push(position);
      const error = outcomes.shift();
      if (error) throw error;
    });
    await assert.rejects(store.deliver(fetch), /500: bug/);
    await assert.rejects(store.deliver(fetch), /503: down/);
    await store.deliver(fetch);
    assert.deepEqual(tried, [0, 0, 0, 1, 2]);
    assert.deepEqual(store.parked("mails"), [1]);
  });

  test(`${name} ends a call whose connection has closed`, async (context) => {
    const sender = new AbortController();
    const tried = [];
    let reason;
    const store = await setUp(context, name, mountingOf(name), async ({ position }, { signal }) => {
      tried.push(position);
      if (sender.signal.aborted) return;
      sender.abort();
      await once(signal, "abort");
      reason = signal.reason;
    });
    await assert.rejects(
      store.deliver((request) => fetch(request, { signal: sender.signal })),
      { name: "AbortError" },
    );
    await store.deliver(fetch);
    assert.deepEqual(tried, [0, 0, 1, 2]);
    assert.match(reason.message, /has closed/);
  });

  for (const method of ["webhookHandler", "fetchHandler", "nodeHandler", "lambdaHandler"]) {
    test(`${name} answers no success for a failure, with ${method} as its route`, async (context) => {
      const line = name === "Koa" ? "app.use(handler)" : 'app.post("/hook", handler)';
      const store = await setUp(context, name, { method, line }, () => assert.fail("no mail"));
      await assert.rejects(store.deliver(fetch), /has answered 5\d\d/);
    });
  }
}

test("Fastify answers no success for a failure, if a route returns the answer to headers and body", async (context) => {
  const line = `app.addContentTypeParser("application/json", { parseAs: "string" }, async (_, body) => body);
    app.post("/hook", ({ headers, body }) => handler({ headers, body }))`;
  const store = await setUp(context, "Fastify", { method: "webhookHandler", line }, () => assert.fail("no mail"));
  await assert.rejects(store.deliver(fetch), /500: .*must not be sent as JSON/);
});
