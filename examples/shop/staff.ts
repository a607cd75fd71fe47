// The routes for the staff: scheduling, figures, search and erasure.

import { Hono } from "hono";
import { forget, schedule } from "./commands.ts";
import type { Shop } from "./events.ts";
import { Count, formOf, Id, Line, Name, UtcTime } from "./forms.ts";
import { customersPage, loginPage, staffPage } from "./html.ts";
import { programme } from "./lists.ts";
import { announce } from "./reminders.ts";
import { isStaff, signInStaff, signOutStaff } from "./sessions.ts";
import type { Secrets } from "./sessions.ts";
import { bestCustomers, revenueOfShows, search } from "./views.ts";

export function staffRoutes(shop: Shop, secrets: Secrets): Hono {
  const routes = new Hono();

  routes.get("/login", (c) => c.html(loginPage()));

  routes.post("/login", async (c) => {
    const { password } = await formOf(c, { password: Line });
    await signInStaff(c, secrets, password);
    return c.redirect("/staff", 303);
  });

  // This guards all routes below it.
  routes.use(async (c, next) => ((await isStaff(c, secrets)) ? next() : c.redirect("/staff/login", 303)));

  routes.get("/", async (c) => {
    const shows = await shop.state(programme);
    const revenue = await revenueOfShows(shop);
    const best = await bestCustomers(shop, "EUR");
    return c.html(staffPage(shows, revenue, best));
  });

  routes.post("/shows", async (c) => {
    const { show, seats, cents } = await formOf(c, { show: Name, seats: Count, cents: Count });
    await schedule(shop, show, seats, { cents, currency: "EUR" });
    return c.redirect("/staff", 303);
  });

  routes.post("/starts", async (c) => {
    const { show, start, announcement } = await formOf(c, { show: Name, start: UtcTime, announcement: Id });
    await announce(shop, show, start, announcement);
    return c.redirect("/staff", 303);
  });

  // With GET, the address would be in a URL, and so in logs that no erasure reaches.
  routes.post("/search", async (c) => {
    const { text } = await formOf(c, { text: Line });
    return c.html(customersPage(await search(shop, text)));
  });

  routes.post("/forget", async (c) => {
    const { customer } = await formOf(c, { customer: Id });
    await forget(shop, customer);
    return c.redirect("/staff", 303);
  });

  routes.post("/logout", (c) => {
    signOutStaff(c);
    return c.redirect("/", 303);
  });

  return routes;
}
