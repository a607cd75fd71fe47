// What the shop does by itself: it mails tickets, and cancels unpaid orders.

import type { Reactions, Target } from "leat-events";
import { cancelIfUnpaid } from "./commands.ts";
import { tagsOf } from "./events.ts";
import type { Sale, Shop, ShopEvent } from "./events.ts";

export type SendMail = (mail: { to: string; text: string; idempotencyKey: string }) => unknown;

export async function subscribe(shop: Shop, target: Target, payWithinMs = 15 * 60_000): Promise<void> {
  await shop.subscribe("mails", { ...target, query: [{ types: ["paid"] }] });
  await shop.subscribe("deadlines", { ...target, query: [{ types: ["ordered"] }], delayMs: payWithinMs });
}

export function reactions(shop: Shop, sendMail: SendMail): Reactions<ShopEvent> {
  return {
    mails: ({ type, data }) => type === "paid" && mailTicket(shop, data, sendMail),
    deadlines: ({ type, data }) => type === "ordered" && cancelIfUnpaid(shop, data),
  };
}

async function mailTicket(shop: Shop, sale: Sale, sendMail: SendMail): Promise<void> {
  const { event } = await shop.last([{ types: ["registered"], tags: [`customer:${sale.customer}`] }]);
  // A customer who was forgotten has no address.
  if (event?.type !== "registered") return;
  const id = `mailed:${sale.order}`;
  await sendMail({ to: event.data.email, text: `Your ticket for ${sale.show}`, idempotencyKey: id });
  await shop.append([{ type: "mailed", id, tags: tagsOf(sale), data: sale }]);
}
