// The rules of an order: which commands are possible in which state, and what the events mean. No input or output.

import { isDeepStrictEqual } from "node:util";

export type Item = { name: string; quantity: number; cents: number };

/** What can happen to an order. */
export type Event =
  | { type: "placed"; items: Item[] }
  | { type: "paid"; cents: number }
  | { type: "shipped"; carrier: string }
  | { type: "scanned"; place: string }
  | { type: "delivered" }
  | { type: "cancelled"; reason: string };

export type Order = {
  status: "new" | "placed" | "paid" | "shipped" | "delivered" | "cancelled";
  items: Item[];
  cents: number;
};

export const NEW_ORDER: Order = { status: "new", items: [], cents: 0 };

/** A command that is wrong (400), or that is not possible in the state of the order (409). */
export class Rejected extends Error {
  readonly status: 400 | 409;

  constructor(status: 400 | 409, message: string) {
    super(message);
    this.status = status;
  }
}

/** Decides what a command does to an order. `details` comes from the client and is checked here. */
export function decide(order: Order, command: string, details: Record<string, unknown>): Event {
  const requireStatus = (...allowed: Order["status"][]) => {
    if (allowed.includes(order.status)) return;
    const state = order.status === "new" ? "does not exist yet" : `is ${order.status}`;
    throw new Rejected(409, `Cannot ${command} this order: it ${state}.`);
  };
  switch (command) {
    case "place":
      requireStatus("new");
      return { type: "placed", items: itemsOf(details) };
    case "pay":
      requireStatus("placed");
      if (details.cents !== order.cents) throw new Rejected(409, `The order costs ${order.cents} cents.`);
      return { type: "paid", cents: order.cents };
    case "ship":
      requireStatus("paid");
      return { type: "shipped", carrier: textOf(details, "carrier") };
    case "scan":
      requireStatus("shipped");
      return { type: "scanned", place: textOf(details, "place") };
    case "deliver":
      requireStatus("shipped");
      return { type: "delivered" };
    case "cancel":
      requireStatus("placed", "paid");
      return { type: "cancelled", reason: textOf(details, "reason") };
    default:
      throw new Rejected(400, `There is no command "${command}".`);
  }
}

/** Whether a command with these details has caused this event, given that it is a command of that kind. */
export function hasDetails(event: Event, details: Record<string, unknown>): boolean {
  switch (event.type) {
    case "placed":
      return isDeepStrictEqual(itemsOf(event), itemsOf(details));
    case "paid":
      return event.cents === details.cents;
    case "shipped":
      return event.carrier === details.carrier;
    case "scanned":
      return event.place === details.place;
    case "delivered":
      return true;
    case "cancelled":
      return event.reason === details.reason;
  }
}

/** Returns the order after an event. */
export function apply(order: Order, event: Event): Order {
  switch (event.type) {
    case "placed":
      return {
        status: "placed",
        items: event.items,
        cents: event.items.reduce((sum, item) => sum + item.quantity * item.cents, 0),
      };
    case "scanned":
      return order;
    default:
      return { ...order, status: event.type };
  }
}

function textOf(details: Record<string, unknown>, name: string): string {
  const text = details[name];
  if (typeof text === "string" && text !== "" && text.length <= 100) return text;
  throw new Rejected(400, `"${name}" must be a text of 1 to 100 characters.`);
}

function itemsOf({ items }: Record<string, unknown>): Item[] {
  if (!Array.isArray(items) || items.length < 1 || items.length > 50) {
    throw new Rejected(400, `"items" must be a list of 1 to 50 items.`);
  }
  return items.map((item) => {
    const { quantity, cents } = item ?? {};
    if (!Number.isInteger(quantity) || quantity < 1 || quantity > 1_000) {
      throw new Rejected(400, `"quantity" must be a whole number from 1 to 1,000.`);
    }
    if (!Number.isInteger(cents) || cents < 0 || cents > 100_000_000) {
      throw new Rejected(400, `"cents" must be a whole number from 0 to 100,000,000.`);
    }
    return { name: textOf(item, "name"), quantity, cents };
  });
}
