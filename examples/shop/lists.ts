// What the list pages of the shop show.

import type { Model } from "leat-events";
import type { Price, Shop, ShopEvent } from "./events.ts";

export const programme: Model<{ show: string; price: Price }[], ShopEvent> = {
  name: "programme-1",
  query: [{ types: ["scheduled"] }],
  initial: [],
  apply: (shows, { type, data }) => (type === "scheduled" ? [...shows, { show: data.show, price: data.price }] : shows),
};

export const PAGE_ORDERS = 20;

export function ordersOf(shop: Shop, customer: string, before?: number): ReturnType<Shop["readBackwards"]> {
  return shop.readBackwards([{ types: ["ordered"], tags: [`customer:${customer}`] }], { limit: PAGE_ORDERS, before });
}
