// What the shop does by itself: it mails tickets and reminders, and cancels unpaid orders.

import { once } from "node:events";
import { BadEventError, UnavailableError } from "leat-events";
import type { OfType, Reactions, Target } from "leat-events";
import { cancelIfUnpaid } from "./commands.ts";
import type { Sale, Shop, ShopEvent, Start } from "./events.ts";
import { codesOf, isRefusedAddress } from "./mail-errors.ts";
import { listGuests } from "./reminders.ts";

const MAIL_TIMEOUT_MS = 10_000;

/** It throws the errors of Nodemailer, or errors whose message is the reply of the mail server. */
export type SendMail = (mail: { to: string; text: string; idempotencyKey: string; signal?: AbortSignal }) => unknown;

/** A text, and the event that says that it was sent. */
type Letter = { text: string; receipt: OfType<ShopEvent, "mailed" | "reminded"> & { id: string } };

export async function subscribe(shop: Shop, target: Target, payWithinMs = 15 * 60_000): Promise<void> {
  await shop.subscribe("mails", { ...target, query: [{ types: ["paid"] }], parkAfter: 5 });
  await shop.subscribe("deadlines", { ...target, query: [{ types: ["ordered"] }], delayMs: payWithinMs });
  const reminders = [{ types: ["announced", "reminder-due"] }] as const;
  await shop.subscribe("reminders", { ...target, query: reminders, when: "due", parkAfter: 5 });
}

export function reactions(shop: Shop, sendMail: SendMail): Reactions<ShopEvent> {
  return {
    mails: shop.reaction(["paid"], ({ data }, { signal }) => mailTicket(shop, data, sendMail, signal)),
    deadlines: shop.reaction(["ordered"], ({ data }) => cancelIfUnpaid(shop, data)),
    reminders: shop.reaction(["announced", "reminder-due"], ({ type, data }, { signal }) =>
      type === "announced" ? listGuests(shop, data) : remind(shop, data, sendMail, signal),
    ),
  };
}

async function mailTicket(shop: Shop, sale: Sale, sendMail: SendMail, call?: AbortSignal): Promise<void> {
  // A mail service forgets its keys after a while, and a replay can come years later.
  const mailed = await shop.last([{ types: ["mailed"], tags: [`order:${sale.order}`] }]);
  if (mailed.event) return;
  const receipt = { type: "mailed", id: `mailed:${sale.order}`, data: sale } as const;
  await send(shop, { text: `Your ticket for ${sale.show}`, receipt }, sendMail, call);
}

async function remind(shop: Shop, data: Sale & Start, sendMail: SendMail, call?: AbortSignal): Promise<void> {
  // The show may have been moved during an outage of the mail service.
  const { event: latest } = await shop.matching([{ types: ["announced"], tags: [`show:${data.show}`] }]).last();
  if (latest?.data.startsAt !== data.startsAt) return;
  const receipt = { type: "reminded", id: `reminded:${data.order}:${data.startsAt}`, data } as const;
  const { events } = await shop.read([{ types: ["reminded"], tags: [`order:${data.order}`] }]);
  if (events.some(({ id }) => id === receipt.id)) return;
  await send(shop, { text: `${data.show} starts at ${data.startsAt}`, receipt }, sendMail, call);
}

async function send(shop: Shop, { text, receipt }: Letter, sendMail: SendMail, call?: AbortSignal): Promise<void> {
  const { id, data } = receipt;
  const { event } = await shop.matching([{ types: ["registered"], tags: [`customer:${data.customer}`] }]).last();
  // A customer who was forgotten has no address.
  if (!event) return;
  // A service that hangs must be reported while Leat still waits, or the event would get the blame.
  const timeout = AbortSignal.timeout(MAIL_TIMEOUT_MS);
  const signal = call ? AbortSignal.any([call, timeout]) : timeout;
  try {
    await untilAborted(signal, () => sendMail({ to: event.data.email, text, idempotencyKey: id, signal }));
  } catch (error) {
    // The error may quote the address, and an erasure cannot reach a log. So only its codes are passed on.
    const codes = codesOf(error);
    if (isRefusedAddress(error)) throw new BadEventError(`the address of ${data.customer} is refused (${codes})`);
    throw new UnavailableError(`the mail service has failed (${codes})`);
  }
  await shop.appendSkippingStored([receipt]);
}

/** Stops waiting for an action that ignores the signal, as Nodemailer does. */
async function untilAborted(signal: AbortSignal, action: () => unknown): Promise<void> {
  signal.throwIfAborted();
  const aborted = once(signal, "abort");
  await Promise.race([action(), aborted.then(() => signal.throwIfAborted())]);
}
