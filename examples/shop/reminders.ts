// Finds the guests whom the shop must remind on the day before a show.

import { Refusal } from "./commands.ts";
import type { Shop, Start } from "./events.ts";

const APPEND_EVENTS_MAX = 1_000;

/**
 * Sets or moves the start of a show. The declaration makes this event a timer.
 * A retry has the same `requestId`, so it stores nothing, and cannot undo a newer move.
 */
export async function announce(shop: Shop, show: string, startsAt: Date, requestId: string): Promise<void> {
  const data = { show, startsAt: startsAt.toISOString() };
  await shop.decide(
    [{ types: ["scheduled"], tags: [`show:${show}`] }],
    (events) => {
      if (events.length === 0) throw new Refusal(`there is no show ${show}`);
      return [{ type: "announced", data }];
    },
    // The prefix keeps this id apart from those of orders, which visitors choose.
    { commandId: `announce:${requestId}`, commandName: "announce", input: data },
  );
}

/** Appends an event for each paid order, so that each mail fails and is repeated alone. */
export async function listGuests(shop: Shop, { show, startsAt }: Start): Promise<void> {
  const { events } = await shop.read([{ types: ["announced", "paid"], tags: [`show:${show}`] }]);
  // A show that was moved has another timer.
  if (events.findLast((event) => event.type === "announced")?.data.startsAt !== startsAt) return;
  const sales = events.flatMap(({ type, data }) => (type === "paid" ? data : []));
  const reminders = sales.map((sale) => ({
    type: "reminder-due" as const,
    id: `reminder:${sale.order}:${startsAt}`,
    data: { ...sale, startsAt },
  }));
  while (reminders.length > 0) await shop.appendSkippingStored(reminders.splice(0, APPEND_EVENTS_MAX));
}
