// The status of one order. `followOrder` needs no token, and runs in the browser.

import { EventStream } from "leat-events";
import type { Link, Model, WatchOptions } from "leat-events";
import type { Shop, ShopEvent } from "./events.ts";

export function linkTo(shop: Shop, order: string): Promise<Link> {
  return shop.link([{ tags: [`order:${order}`] }], { expiresIn: 3_600 });
}

export function statusOf(order: string): Model<string, ShopEvent> {
  return {
    name: "status",
    query: [{ types: ["ordered", "paid", "mailed", "cancelled"], tags: [`order:${order}`] }],
    initial: "unknown",
    apply: (_, { type }) => type,
  };
}

/** This client lacks the options of services.ts. Pass `events` and `erased` if your model depends on them. */
export async function* followOrder(link: Link, order: string, options: WatchOptions): AsyncGenerator<string> {
  for await (const status of new EventStream<ShopEvent>(link).watch(statusOf(order), options)) {
    yield status;
    if (status === "mailed" || status === "cancelled") return;
  }
}
