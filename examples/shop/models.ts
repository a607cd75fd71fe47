// What the shop knows about a show and about a buyer.

import type { Model, OfType, TypedModel } from "leat-events";
import type { Price, ShopEvent, Ticket } from "./events.ts";

type SeatEvent = OfType<ShopEvent, "scheduled" | "ordered" | "cancelled">;

export function seatsOf(show: string): TypedModel<{ free: number; price?: Price }, SeatEvent> {
  const tags = [`show:${show}`];
  const uses = { types: ["ordered"], tags } as const;
  return {
    name: "seats",
    version: 1,
    query: [uses, { types: ["scheduled", "cancelled"], tags }],
    initial: { free: 0 },
    apply(seats, { type, data }) {
      if (type === "scheduled") return { free: data.seats, price: data.price };
      return { ...seats, free: type === "ordered" ? seats.free - 1 : seats.free + 1 };
    },
    counts: { uses, left: (seats) => seats.free },
  };
}

/** Whether the customer is registered, and how many tickets they hold for the show. */
export function buyerOf({ customer, show }: Ticket): Model<{ isRegistered: boolean; tickets: number }, ShopEvent> {
  return {
    name: "buyer",
    version: 1,
    query: [
      { types: ["registered"], tags: [`customer:${customer}`] },
      { types: ["ordered", "cancelled"], tags: [`customer:${customer}`, `show:${show}`] },
    ],
    initial: { isRegistered: false, tickets: 0 },
    apply(buyer, { type }) {
      if (type === "registered") return { ...buyer, isRegistered: true };
      return { ...buyer, tickets: type === "ordered" ? buyer.tickets + 1 : buyer.tickets - 1 };
    },
  };
}
