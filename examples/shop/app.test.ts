// Tests the web site without a server or a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Hono } from "hono";
import { UnknownOutcomeError } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { createApp } from "./app.ts";
import { schedule } from "./commands.ts";
import { events } from "./events.ts";
import { PAY_WITHIN_MS } from "./services.ts";

const PRICE = { cents: 2_500, currency: "EUR" };

function openSite(staffPassword = "password") {
  const shop = new MemoryStore().open({ events, erased: "skip" });
  const secrets = { hashKey: "a hash key", cookieKey: "a cookie key", staffPassword };
  return { shop, app: createApp(shop, { secrets, leatUrl: "https://leat.example" }) };
}

/** Gets a page, or sends a form. */
async function visit(app: Hono, path: string, cookie = "", form?: Record<string, string>) {
  const post = form && { method: "POST", body: new URLSearchParams(form) };
  const response = await app.request(path, { headers: { cookie, "sec-fetch-site": "same-origin" }, ...post });
  const text = await response.text();
  return { status: response.status, text, cookie: response.headers.get("set-cookie")?.split(";")[0] };
}

test("only its customer can see and pay an order", async () => {
  const { shop, app } = openSite();
  await schedule(shop, "jazz", 1, PRICE);
  const { cookie } = await visit(app, "/register", "", { email: "ann@example.com" });
  await visit(app, "/orders", cookie, { show: "jazz", order: "o1" });
  assert.equal((await visit(app, "/orders/o1")).status, 404);
  assert.equal((await visit(app, "/orders/o1/payment", "", {})).status, 404);
  await visit(app, "/orders/o1/payment", cookie, {});
  assert.match((await visit(app, "/orders/o1", cookie)).text, />paid</);
});

test("an order shows its deadline until it is paid", async () => {
  const { shop, app } = openSite();
  await schedule(shop, "jazz", 1, PRICE);
  const { cookie } = await visit(app, "/register", "", { email: "ann@example.com" });
  await visit(app, "/orders", cookie, { show: "jazz", order: "o1" });
  const { event } = await shop.last([{ types: ["ordered"] }]);
  const deadline = new Date(event!.timestamp + PAY_WITHIN_MS).toISOString();
  assert.match((await visit(app, "/orders/o1", cookie)).text, new RegExp(`Pay by <time datetime="${deadline}"`));
  await visit(app, "/orders/o1/payment", cookie, {});
  assert.doesNotMatch((await visit(app, "/orders/o1", cookie)).text, /Pay by/);
});

test("a sold-out show has no button", async () => {
  const { shop, app } = openSite();
  await schedule(shop, "jazz", 1, PRICE);
  const { cookie } = await visit(app, "/register", "", { email: "ann@example.com" });
  assert.match((await visit(app, "/", cookie)).text, /<button>Order/);
  await visit(app, "/orders", cookie, { show: "jazz", order: "o1" });
  const { text } = await visit(app, "/", cookie);
  assert.match(text, /Sold out/);
  assert.doesNotMatch(text, /<button>Order/);
});

test("a session of the staff ends with a new password, and after eight hours", async (context) => {
  const { app } = openSite();
  const { cookie } = await visit(app, "/staff/login", "", { password: "password" });
  assert.equal((await visit(app, "/staff", cookie)).status, 200);
  assert.equal((await visit(openSite("new").app, "/staff", cookie)).status, 303);
  context.mock.timers.enable({ apis: ["Date"], now: Date.now() + 8 * 3_600_000 });
  assert.equal((await visit(app, "/staff", cookie)).status, 303);
});

test("a late retry of an announcement stores nothing, and does not move the show back", async () => {
  const { shop, app } = openSite();
  await schedule(shop, "jazz", 1, PRICE);
  const { cookie } = await visit(app, "/staff/login", "", { password: "password" });
  async function formFor(start: string): Promise<Record<string, string>> {
    const { text } = await visit(app, "/staff", cookie);
    return { show: "jazz", start, announcement: /name="announcement" value="(.+?)"/.exec(text)?.[1] ?? "" };
  }
  const [first, second] = [await formFor("2040-05-02T20:00"), await formFor("2040-05-09T20:00")];
  for (const form of [first, first, second, first, await formFor(first.start)]) {
    assert.equal((await visit(app, "/staff/starts", cookie, form)).status, 303);
  }
  const { events } = await shop.matching([{ types: ["announced"] }]).read();
  const days = events.map(({ data }) => new Date(data.startsAt).getUTCDate());
  assert.deepEqual(days, [2, 9, 2]);
  assert.equal((await visit(app, "/staff/starts", cookie, { ...first, start: second.start })).status, 409);
});

test("the pages of a long list have each show and each order once", async () => {
  const { shop, app } = openSite();
  const { cookie } = await visit(app, "/register", "", { email: "ann@example.com" });
  const shows = Array.from({ length: 21 }, (_, number) => `show-${number}`);
  for (const show of shows) {
    await schedule(shop, show, 1, PRICE);
    await visit(app, "/orders", cookie, { show, order: show });
  }
  async function listed(path: string): Promise<string[]> {
    const { text } = await visit(app, path, cookie);
    const older = /href="([^"]+)">Older/.exec(text);
    return [...(text.match(/(?<=>)show-\d+/g) ?? []), ...(older ? await listed(older[1]) : [])];
  }
  assert.deepEqual(await listed("/"), shows.toReversed());
  assert.deepEqual(await listed("/orders"), shows.toReversed());
});

test("an unknown outcome is reported as unknown", async (context) => {
  const { shop, app } = openSite();
  context.mock.method(console, "error", () => {});
  context.mock.method(shop, "decide", () => Promise.reject(new UnknownOutcomeError(new Error("timeout"), assert.fail)));
  const { status, text } = await visit(app, "/orders", "", { show: "jazz", order: "o1" });
  assert.equal(status, 503);
  assert.match(text, /may or may not have worked/);
});
