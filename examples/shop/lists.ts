// What the list pages of the shop show.

import type { Batch, OfType, TypedModel } from "leat-events";
import type { Price, Shop, ShopEvent } from "./events.ts";

export const programme: TypedModel<{ show: string; price: Price }[], OfType<ShopEvent, "scheduled">> = {
  name: "programme",
  version: 1,
  query: [{ types: ["scheduled"] }],
  initial: [],
  apply: (shows, { data }) => [...shows, { show: data.show, price: data.price }],
};

export const PAGE_ORDERS = 20;

export function ordersOf(shop: Shop, customer: string, before?: number): Promise<Batch<OfType<ShopEvent, "ordered">>> {
  const orders = shop.matching([{ types: ["ordered"], tags: [`customer:${customer}`] }]);
  return orders.readBackwards({ limit: PAGE_ORDERS, before });
}
