// The HTML of all pages. The tag `html` escapes every value.

import { randomUUID } from "node:crypto";
import { html } from "hono/html";
import type { Link } from "leat-events";
import type { Price, Sale } from "./events.ts";
import type { Customer, Revenue, Spending } from "./views.ts";

type Html = ReturnType<typeof html>;
type Offer = { show: string; price: Price; free: number };
type Shows = { offers: Offer[]; isRegistered: boolean; olderShows: number };
/** Only an unpaid order has a deadline. */
export type Order = { sale: Sale; status: string; deadline?: Date };

export function showsPage({ offers, isRegistered, olderShows }: Shows): Html {
  const rows = offers.map(({ show, price, free }) => [
    show,
    textOf(price),
    free > 0 ? `${free} free` : "Sold out",
    isRegistered && free > 0 ? orderForm(show) : "",
  ]);
  const older = olderShows > 0 ? html`<p><a href="/?before=${olderShows}">Older shows</a></p>` : "";
  const registration = html`<h2>Register to order</h2>
    <form method="post" action="/register">
      <label>Email <input name="email" type="email" maxlength="254" required /></label>
      <button>Register</button>
    </form>`;
  return page(
    "Shows",
    html`${table(rows, "The staff has not scheduled a show yet.")} ${older} ${isRegistered ? "" : registration}`,
  );
}

/** The form has the id of the order, so that a double click orders once. */
function orderForm(show: string): Html {
  return html`<form method="post" action="/orders">
    <input type="hidden" name="show" value="${show}" />
    <input type="hidden" name="order" value="${randomUUID()}" />
    <button>Order</button>
  </form>`;
}

export function ordersPage(sales: Sale[], olderBefore?: number): Html {
  const rows = sales.map(({ order, show, price }) => [html`<a href="/orders/${order}">${show}</a>`, textOf(price)]);
  const older = olderBefore === undefined ? "" : html`<p><a href="/orders?before=${olderBefore}">Older orders</a></p>`;
  return page("Your orders", html`${table(rows, "There are no orders.")} ${older}`);
}

export function orderPage({ sale, status, deadline }: Order, link: Link, intervalMs?: number): Html {
  const { order, show, price } = sale;
  return page(
    "Your order",
    html`<p>One ticket for ${show}, ${textOf(price)}</p>
      <p>
        Status:
        <strong role="status" data-order="${order}" data-link="${JSON.stringify(link)}" data-interval-ms="${intervalMs}"
          >${status}</strong
        >
      </p>
      <p id="stale" role="alert" hidden>This status may be out of date. Reload the page.</p>
      ${deadline ? payment(order, deadline) : ""}
      <script type="module" src="/static/order.js"></script>`,
  );
}

function payment(order: string, deadline: Date): Html {
  const time = html`<time datetime="${deadline.toISOString()}">${deadline.toUTCString()}</time>`;
  return html`<div id="pay">
    <p>Pay by ${time}, or the order is cancelled.</p>
    <form method="post" action="/orders/${order}/payment">
      <button>Pay</button>
      <small>This button stands in for a payment service, and charges nothing.</small>
    </form>
  </div>`;
}

export function loginPage(): Html {
  return page(
    "Sign in",
    html`<form method="post" action="/staff/login">
      <label>Password <input name="password" type="password" autocomplete="current-password" required /></label>
      <button>Sign in</button>
    </form>`,
  );
}

export function staffPage(shows: { show: string }[], revenue: Revenue[], best: Spending[]): Html {
  const revenueRows = revenue.map((row) => [row.show, `${row.tickets} paid`, textOf(row)]);
  const customerRows = best.map((row) => [row.customer, textOf(row)]);
  return page(
    "Staff",
    html`<h2>Schedule a show</h2>
      <form method="post" action="/staff/shows">
        <label>Name <input name="show" maxlength="50" required /></label>
        <label>Seats <input name="seats" type="number" min="0" required /></label>
        <label>Price in cents <input name="cents" type="number" min="0" required /></label>
        <button>Schedule</button>
      </form>
      <p>Newest show: ${shows.at(-1)?.show ?? "none"}</p>
      <h2>Announce its start</h2>
      <p>Guests who have paid by the day before get a reminder.</p>
      <form method="post" action="/staff/starts">
        <input type="hidden" name="announcement" value="${randomUUID()}" />
        <label
          >Show
          <select name="show" required>
            ${shows.map(({ show }) => html`<option value="${show}">${show}</option>`)}
          </select></label
        >
        <label>Start in UTC <input name="start" type="datetime-local" required /></label>
        <button>Announce</button>
      </form>
      <h2>Find or forget a customer</h2>
      <form method="post" action="/staff/search">
        <label>Email or id <input name="text" maxlength="254" required /></label>
        <button>Search</button>
      </form>
      <h2>Revenue</h2>
      ${table(revenueRows, "Nobody has paid yet.")}
      <h2>Best customers</h2>
      ${table(customerRows, "Nobody has paid yet.")}
      <form method="post" action="/staff/logout"><button>Sign out</button></form>`,
  );
}

export function customersPage(found: Customer[]): Html {
  const rows = found.map(({ customer, email }) => [
    html`${email}<br /><small>${customer}</small>`,
    html`<form method="post" action="/staff/forget">
      <input type="hidden" name="customer" value="${customer}" />
      <button>Forget</button>
    </form>`,
  ]);
  return page(
    "Customers",
    html`<p>Forgetting erases the address for good, and keeps the sales.</p>
      ${table(rows, "Nobody was found.")}`,
  );
}

export function errorPage(message: string): Html {
  return page("Sorry", html`<p role="alert">${message}</p>`);
}

function page(title: string, content: Html): Html {
  return html`<!doctype html>
    <html lang="en">
      <head>
        <meta charset="utf-8" />
        <meta name="viewport" content="width=device-width, initial-scale=1" />
        <title>${title} · Ticket shop</title>
        <link rel="stylesheet" href="/static/style.css" />
      </head>
      <body>
        <nav><a href="/">Shows</a> <a href="/orders">Your orders</a> <a href="/staff">Staff</a></nav>
        <main>
          <h1>${title}</h1>
          ${content}
        </main>
      </body>
    </html>`;
}

function table(rows: (string | Html)[][], textIfEmpty: string): Html {
  if (rows.length === 0) return html`<p>${textIfEmpty}</p>`;
  const row = (cells: (string | Html)[]) =>
    html`<tr>
      ${cells.map((cell) => html`<td>${cell}</td>`)}
    </tr>`;
  return html`<table>
    ${rows.map(row)}
  </table>`;
}

function textOf({ cents, currency }: Price): string {
  return `${(cents / 100).toFixed(2)} ${currency}`;
}
