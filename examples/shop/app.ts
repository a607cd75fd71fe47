// The web site: its routes, the guards of all of them, and the answers to errors.

import { readFile } from "node:fs/promises";
import { Hono } from "hono";
import type { Context, Handler } from "hono";
import { csrf } from "hono/csrf";
import { HTTPException } from "hono/http-exception";
import { secureHeaders } from "hono/secure-headers";
import { LeatError, UnknownOutcomeError } from "leat-events";
import { Refusal } from "./commands.ts";
import type { Shop } from "./events.ts";
import { errorPage } from "./html.ts";
import type { Secrets } from "./sessions.ts";
import { staffRoutes } from "./staff.ts";
import { visitorRoutes } from "./visitors.ts";

type Settings = {
  secrets: Secrets;
  leatUrl: string;
  /** How often the page of an order asks Leat. Without an interval, it waits there. */
  intervalMs?: number;
  /** Another client for the public pages. */
  visitorShop?: Shop;
};

export function createApp(shop: Shop, { secrets, leatUrl, intervalMs, visitorShop = shop }: Settings): Hono {
  const app = new Hono();
  const contentSecurityPolicy = {
    defaultSrc: ["'self'"],
    connectSrc: ["'self'", new URL(leatUrl).origin],
    formAction: ["'self'"],
    frameAncestors: ["'none'"],
  };
  app.use(secureHeaders({ contentSecurityPolicy, referrerPolicy: "same-origin" }));
  app.use(csrf());
  app.get("/static/style.css", staticFile("style.css", "text/css"));
  app.get("/static/order.js", staticFile("order.js", "text/javascript"));
  app.use((c, next) => {
    c.header("cache-control", "no-store");
    return next();
  });
  app.route("/", visitorRoutes(visitorShop, secrets, intervalMs));
  app.route("/staff", staffRoutes(shop, secrets));
  app.notFound((c) => c.html(errorPage("there is no such page"), 404));
  app.onError(answerError);
  return app;
}

function staticFile(name: string, type: string): Handler {
  const path = new URL(`static/${name}`, import.meta.url);
  const headers = { "content-type": `${type}; charset=utf-8`, "cache-control": "max-age=60" };
  return async (c) => c.body(await readFile(path, "utf8"), 200, headers);
}

function answerError(error: Error, c: Context): Response | Promise<Response> {
  if (error instanceof HTTPException) return error.res ?? c.html(errorPage(error.message), error.status);
  if (error instanceof Refusal) return c.html(errorPage(error.message), 409);
  if (error instanceof LeatError && error.code === "id_in_use") {
    return c.html(errorPage("there is another order or announcement with this id"), 409);
  }
  console.error(error);
  if (error instanceof UnknownOutcomeError || isOutage(error)) {
    return c.html(errorPage("this may or may not have worked. Reload the page, which does nothing twice"), 503);
  }
  return c.html(errorPage("the shop has failed"), 500);
}

function isOutage(error: Error): boolean {
  return (
    error instanceof LeatError && (error.code === "no_answer" || error.status === 429 || Number(error.status) >= 500)
  );
}
