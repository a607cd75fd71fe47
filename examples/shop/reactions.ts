// What the shop does by itself: it mails tickets, and cancels unpaid orders.

import { BadEventError, UnavailableError } from "leat-events";
import type { Reactions, Target } from "leat-events";
import { cancelIfUnpaid } from "./commands.ts";
import type { Sale, Shop, ShopEvent } from "./events.ts";

const MAIL_TIMEOUT_MS = 10_000;

/** The message of its error begins with the reply code of SMTP, if the mail server has sent one. */
export type SendMail = (mail: { to: string; text: string; idempotencyKey: string; signal?: AbortSignal }) => unknown;

export async function subscribe(shop: Shop, target: Target, payWithinMs = 15 * 60_000): Promise<void> {
  await shop.subscribe("mails", { ...target, query: [{ types: ["paid"] }], parkAfter: 5 });
  await shop.subscribe("deadlines", { ...target, query: [{ types: ["ordered"] }], delayMs: payWithinMs });
}

export function reactions(shop: Shop, sendMail: SendMail): Reactions<ShopEvent> {
  return {
    mails: ({ type, data }, { signal }) => type === "paid" && mailTicket(shop, data, sendMail, signal),
    deadlines: ({ type, data }) => type === "ordered" && cancelIfUnpaid(shop, data),
  };
}

async function mailTicket(shop: Shop, sale: Sale, sendMail: SendMail, call?: AbortSignal): Promise<void> {
  // A mail service forgets its keys after a while, and a replay can come years later.
  const mailed = await shop.last([{ types: ["mailed"], tags: [`order:${sale.order}`] }]);
  if (mailed.event) return;
  const { event } = await shop.last([{ types: ["registered"], tags: [`customer:${sale.customer}`] }]);
  // A customer who was forgotten has no address.
  if (event?.type !== "registered") return;
  // A service that hangs must be reported while Leat still waits, or the event would get the blame.
  const timeout = AbortSignal.timeout(MAIL_TIMEOUT_MS);
  const signal = call ? AbortSignal.any([call, timeout]) : timeout;
  const id = `mailed:${sale.order}`;
  try {
    await sendMail({ to: event.data.email, text: `Your ticket for ${sale.show}`, idempotencyKey: id, signal });
  } catch (cause) {
    // The refusal would quote the address in the log, which an erasure cannot reach.
    if (isRefusedAddress(cause)) throw new BadEventError(`the address of ${sale.customer} is refused`);
    throw new UnavailableError("the mail service has failed", { cause });
  }
  await shop.append([{ type: "mailed", id, data: sale }]);
}

/** The codes 550 to 553 say that a mailbox is unknown, full or misspelt. */
function isRefusedAddress(error: unknown): boolean {
  return error instanceof Error && /^55[0-3]\b/.test(error.message);
}
