// The commands of the shop, and the rules that they keep.

import { createHmac } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import type { Price, Sale, Shop, Ticket } from "./events.ts";
import { buyerOf, seatsOf } from "./models.ts";

const TICKETS_MAX = 2;

/** A command would break a rule. */
export class Refusal extends Error {}

export async function register(shop: Shop, customer: string, email: string, hashKey: string): Promise<void> {
  const hash = createHmac("sha256", hashKey).update(email.trim().toLowerCase()).digest("hex");
  const tags = [`customer:${customer}`, `email:${hash}`];
  const query = tags.map((tag) => ({ types: ["registered"] as const, tags: [tag] }));
  await shop.decide(query, (events) => {
    // A retry finds its own registration.
    if (events.some((event) => tags.every((tag) => event.tags.includes(tag)))) return [];
    if (events.length > 0) throw new Refusal("the customer or the address is registered already");
    return [{ type: "registered", tags, data: { email } }];
  });
}

export async function schedule(shop: Shop, show: string, seats: number, price: Price): Promise<void> {
  const data = { show, seats, price };
  await shop.decide([{ types: ["scheduled"], tags: [`show:${show}`] }], (events) => {
    if (events.some((event) => isDeepStrictEqual(event.data, data))) return [];
    if (events.length > 0) throw new Refusal(`${show} is scheduled already`);
    return [{ type: "scheduled", data }];
  });
}

export async function order(shop: Shop, ticket: Ticket): Promise<void> {
  const models = { seats: seatsOf(ticket.show), buyer: buyerOf(ticket) };
  await shop.decide(
    models,
    ({ seats, buyer }) => {
      if (!seats.price) throw new Refusal(`there is no show ${ticket.show}`);
      if (!buyer.isRegistered) throw new Refusal("the customer is not registered");
      if (buyer.tickets >= TICKETS_MAX) throw new Refusal(`the customer has ${TICKETS_MAX} tickets already`);
      if (seats.free < 1) throw new Refusal(`${ticket.show} is sold out`);
      return [{ type: "ordered", data: { ...ticket, price: seats.price } }];
    },
    { commandId: ticket.order, commandName: "order", input: ticket },
  );
}

export async function pay(shop: Shop, order: string): Promise<void> {
  await shop.decide([{ tags: [`order:${order}`] }], (events) => {
    const last = events.at(-1);
    if (!last) throw new Refusal(`there is no order ${order}`);
    if (last.type === "cancelled") throw new Refusal(`${order} is cancelled`);
    if (last.type !== "ordered") return [];
    return [{ type: "paid", data: last.data }];
  });
}

export async function cancelIfUnpaid(shop: Shop, sale: Sale): Promise<void> {
  await shop.decide([{ types: ["paid", "cancelled"], tags: [`order:${sale.order}`] }], (events) =>
    events.length > 0 ? [] : [{ type: "cancelled", data: sale }],
  );
}

export async function forget(shop: Shop, customer: string): Promise<void> {
  // A script that runs the other commands needs neither SQLite nor the query builder.
  const { customers } = await import("./views.ts");
  await shop.erase([{ types: ["registered"], tags: [`customer:${customer}`] }], { views: [customers] });
}
