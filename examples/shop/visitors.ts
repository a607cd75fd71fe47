// The routes for everybody: the shows, and the visitor's own orders.

import { Hono } from "hono";
import type { Context } from "hono";
import { HTTPException } from "hono/http-exception";
import { order, pay, register } from "./commands.ts";
import type { Shop } from "./events.ts";
import { checked, Email, formOf, Id, Name, Position } from "./forms.ts";
import { orderPage, ordersPage, showsPage } from "./html.ts";
import type { Order } from "./html.ts";
import { ordersOf, PAGE_ORDERS, programme } from "./lists.ts";
import { seatsOf } from "./models.ts";
import { linkTo, statusOf } from "./page.ts";
import { PAY_WITHIN_MS } from "./services.ts";
import { ensureCustomer } from "./sessions.ts";
import type { Secrets } from "./sessions.ts";

/** The free seats of each show cost a request. */
const PAGE_SHOWS = 10;

export function visitorRoutes(shop: Shop, secrets: Secrets, intervalMs?: number): Hono {
  const routes = new Hono();

  /** The order of somebody else gets the same answer as a missing one. */
  async function ownOrder(c: Context): Promise<Order> {
    const customer = await ensureCustomer(c, secrets);
    const { id } = checked(c.req.param(), { id: Id });
    const { event } = await shop.last(statusOf(id).query);
    if (!event || !("customer" in event.data) || event.data.customer !== customer) {
      throw new HTTPException(404, { message: "you have no such order" });
    }
    const deadline = event.type === "ordered" ? new Date(event.timestamp + PAY_WITHIN_MS) : undefined;
    return { sale: event.data, status: event.type, deadline };
  }

  routes.get("/", async (c) => {
    const { before } = checked(c.req.query(), { before: Position });
    const customer = await ensureCustomer(c, secrets);
    const { event } = await shop.last([{ types: ["registered"], tags: [`customer:${customer}`] }]);
    const shows = (await shop.state(programme)).slice(0, before);
    const first = Math.max(shows.length - PAGE_SHOWS, 0);
    const offers = [];
    // One after the other, because on Lambda each request at the same time needs an invocation of its own.
    for (const { show, price } of shows.slice(first).reverse()) {
      const { free } = await shop.state(seatsOf(show));
      offers.push({ show, price, free });
    }
    return c.html(showsPage({ offers, isRegistered: Boolean(event), olderShows: first }));
  });

  routes.post("/register", async (c) => {
    const { email } = await formOf(c, { email: Email });
    await register(shop, await ensureCustomer(c, secrets), email, secrets.hashKey);
    return c.redirect("/", 303);
  });

  routes.post("/orders", async (c) => {
    const form = await formOf(c, { order: Id, show: Name });
    await order(shop, { ...form, customer: await ensureCustomer(c, secrets) });
    return c.redirect(`/orders/${form.order}`, 303);
  });

  routes.get("/orders", async (c) => {
    const { before } = checked(c.req.query(), { before: Position });
    const { events } = await ordersOf(shop, await ensureCustomer(c, secrets), before);
    const sales = events.map(({ data }) => data);
    return c.html(ordersPage(sales, events.at(PAGE_ORDERS - 1)?.position));
  });

  routes.get("/orders/:id", async (c) => {
    const found = await ownOrder(c);
    return c.html(orderPage(found, await linkTo(shop, found.sale.order), intervalMs));
  });

  // A stand-in. In a real shop, only the webhook of your payment service calls `pay`.
  routes.post("/orders/:id/payment", async (c) => {
    const { sale } = await ownOrder(c);
    await pay(shop, sale.order);
    return c.redirect(`/orders/${sale.order}`, 303);
  });

  return routes;
}
