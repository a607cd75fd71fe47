// The services that the shop uses: Leat, and a stand-in for mail.

import { EventStream } from "leat-events";
import { events } from "./events.ts";
import type { Shop } from "./events.ts";
import type { SendMail } from "./reactions.ts";

/** The name of a basin has 8 to 48 lowercase letters, digits and hyphens, and no hyphen at either end. */
export const BASIN = "ticket-shop";
export const STREAM = "shop";

export function connect(url: string, accessToken?: string, timeoutMs?: number): Shop {
  return new EventStream({ url, accessToken, timeoutMs, basin: BASIN, stream: STREAM, events, erased: "skip" });
}

const { LEAT_URL = "http://127.0.0.1:4437", LEAT_TOKEN, LEAT_ROOT_TOKEN, SECONDS_TO_PAY = "900" } = process.env;

/** The time after which an unpaid order is cancelled. */
export const PAY_WITHIN_MS = Number(SECONDS_TO_PAY) * 1_000;

/** A client for your own scripts. */
export const shop = connect(LEAT_URL, LEAT_TOKEN ?? LEAT_ROOT_TOKEN);

/** Call your mail service here. It does not print the address, because an erasure cannot reach a log. */
export const sendMail: SendMail = ({ text, idempotencyKey }) => console.error(`${idempotencyKey}: ${text}`);
