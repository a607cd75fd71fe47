// The events of the shop.

import { defineEvents } from "leat-events";
import type { EventOf, EventStream } from "leat-events";
import * as z from "zod";

const Price = z.object({ cents: z.int(), currency: z.string() });
const Sale = z.object({ order: z.string(), show: z.string(), customer: z.string(), price: Price });
const Show = z.object({ show: z.string(), seats: z.int() });
const Start = z.object({ show: z.string(), startsAt: z.iso.datetime() });
const Reminder = Sale.extend(Start.shape);
export type Price = z.infer<typeof Price>;
export type Sale = z.infer<typeof Sale>;
export type Start = z.infer<typeof Start>;
export type Ticket = Omit<Sale, "price">;

const sale = {
  schema: Sale,
  tags: ({ order, show, customer }: Sale) => [`order:${order}`, `show:${show}`, `customer:${customer}`],
};

export const events = defineEvents({
  registered: { schema: z.object({ email: z.string() }) },
  scheduled: {
    schema: Show.extend({ price: Price }),
    tags: ({ show }) => [`show:${show}`],
    version: 2,
    versionSchemas: { 1: Show.extend({ cents: z.int() }).or(Show.extend({ price: Price })) },
    upcast: { 1: (old) => ("price" in old ? old : { ...old, price: { cents: old.cents, currency: "EUR" } }) },
  },
  ordered: sale,
  paid: sale,
  mailed: sale,
  cancelled: sale,
  announced: {
    schema: Start,
    tags: ({ show }) => [`show:${show}`],
    dueAt: ({ startsAt }) => Date.parse(startsAt) - 24 * 3_600_000,
  },
  "reminder-due": { ...sale, schema: Reminder },
  reminded: { ...sale, schema: Reminder },
});

export type ShopEvent = EventOf<typeof events>;
export type Shop = EventStream<ShopEvent>;
