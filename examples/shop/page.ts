// The page of one order. `followOrder` needs no token, and also runs in a browser.

import { EventStream } from "leat-events";
import type { Link } from "leat-events";
import type { Shop } from "./events.ts";

export function linkTo(shop: Shop, order: string): Promise<Link> {
  return shop.link([{ tags: [`order:${order}`] }], { expiresIn: 3_600 });
}

export async function followOrder(link: Link, display: (status: string) => void): Promise<void> {
  for await (const { events } of new EventStream(link).follow()) {
    for (const { type } of events) display(type);
    if (events.some(({ type }) => type === "mailed" || type === "cancelled")) return;
  }
}
