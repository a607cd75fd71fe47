// The events of the shop.

import type { EventStream } from "leat-events";

export type Price = { cents: number; currency: string };
export type Ticket = { order: string; show: string; customer: string };
export type Sale = Ticket & { price: Price };
/** The first version of the shop knew only euros, and wrote `cents`. */
export type Schedule = { show: string; seats: number } & ({ price: Price } | { cents: number });

export type ShopEvent =
  | { type: "registered"; data: { email: string } }
  | { type: "scheduled"; data: Schedule }
  | { type: "ordered" | "paid" | "mailed" | "cancelled"; data: Sale };

export type Shop = EventStream<ShopEvent>;

export function tagsOf({ order, show, customer }: Ticket): string[] {
  return [`order:${order}`, `show:${show}`, `customer:${customer}`];
}

export function priceOf(schedule: Schedule): Price {
  return "price" in schedule ? schedule.price : { cents: schedule.cents, currency: "EUR" };
}
