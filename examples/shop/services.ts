// The services that the shop uses: Leat, and one for mail.

import { EventStream } from "leat-events";
import { events } from "./events.ts";
import type { SendMail } from "./reactions.ts";

const {
  LEAT_URL: url = "http://127.0.0.1:4437",
  LEAT_ROOT_TOKEN,
  LEAT_TOKEN: accessToken = LEAT_ROOT_TOKEN,
} = process.env;

export const shop = new EventStream({
  url,
  accessToken,
  basin: "ticket-shop",
  stream: "shop",
  events,
  undeclared: "error",
  erased: "skip",
});

/** Call your mail service here. It does not print the address, because an erasure cannot reach a log. */
export const sendMail: SendMail = ({ text, idempotencyKey }) => console.error(`${idempotencyKey}: ${text}`);
