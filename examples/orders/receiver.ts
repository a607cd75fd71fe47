// Receives events from a subscription, and issues a receipt for each order that is paid.

import { createPublicKey, verify } from "node:crypto";
import type { webcrypto } from "node:crypto";
import { SeqNumMismatchError } from "@s2-dev/streamstore";
import type { S2Basin } from "@s2-dev/streamstore";
import { append, BASIN, PREFIX, read, TIMEOUT_MS } from "./store.ts";
import type { Body } from "./store.ts";

export const SUBSCRIPTION = "receipts";
const SIGNATURE_AGE_MAX_MS = 300_000;
/** The keys change with the root token of Leat. A call that is refused meanwhile is repeated. */
const KEYS_AGE_MAX_MS = 60_000;

type SigningKey = webcrypto.JsonWebKey & { kid: string };
type Receipt = { order: string; cents: number; paidAt: string };
type Delivered = { type: string; position: number; stream: string; timestamp: number; body: string };
type Delivery = { basin: string; subscription_id: string; events: Delivered[] };

export class Receiver {
  readonly #basin: S2Basin;
  readonly #keysUrl: URL;
  #keys: SigningKey[] = [];
  #keysLoadedAt = 0;

  constructor(basin: S2Basin, endpoint: string) {
    this.#basin = basin;
    this.#keysUrl = new URL("/v1/stream/__ds/jwks.json", endpoint);
  }

  /** Answers a call of Leat. Unless the answer is a success, Leat sends the events again. */
  async receive(request: Request): Promise<Response> {
    const body = await request.text();
    if (!(await this.#isSigned(request.headers.get("webhook-signature") ?? "", body))) {
      return Response.json({ message: "The signature is missing, wrong or too old." }, { status: 401 });
    }
    // Leat signs the calls of all subscriptions with the same key.
    const { basin, subscription_id, events }: Delivery = JSON.parse(body);
    if (basin !== BASIN || subscription_id !== SUBSCRIPTION) {
      return Response.json({ message: "This call is for another receiver." }, { status: 403 });
    }
    for (const event of events) {
      const defect = defectOf(event);
      // Leat parks this event for an operator, and the other orders still get their receipts.
      if (defect) return new Response(defect, { status: 422, headers: { "leat-refused": String(event.position) } });
      await this.#react(event);
    }
    return new Response(null, { status: 204 });
  }

  async receiptOf(order: string): Promise<Receipt | undefined> {
    return (await read<Receipt>(this.#basin.stream(`receipt-${order}`), { seqNum: 0 })).records[0]?.body;
  }

  async #react({ stream, timestamp, body }: Delivered): Promise<void> {
    // An erased event has an empty body. Its order is deleted, and needs no receipt.
    if (body === "") return;
    const event: Body = JSON.parse(body);
    if (event.type !== "paid") return;
    const receipt: Receipt = {
      order: stream.slice(PREFIX.length),
      cents: event.cents,
      paidAt: new Date(timestamp).toISOString(),
    };
    // An event can arrive twice. The receipt must be the first record of its stream, so there is only one.
    await append(this.#basin.stream(`receipt-${receipt.order}`), [receipt], 0).catch((error) => {
      if (!(error instanceof SeqNumMismatchError)) throw error;
    });
  }

  async #isSigned(header: string, body: string): Promise<boolean> {
    const [, seconds, kid, signature] = /^t=(\d+),kid=([^,]+),ed25519=([\w-]+)$/.exec(header) ?? [];
    if (!signature || Math.abs(Date.now() - 1_000 * Number(seconds)) > SIGNATURE_AGE_MAX_MS) return false;
    if (Date.now() - this.#keysLoadedAt > KEYS_AGE_MAX_MS) {
      const response = await fetch(this.#keysUrl, { signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (!response.ok) throw new Error(`Leat did not send its keys: ${response.status}`);
      this.#keys = ((await response.json()) as { keys: SigningKey[] }).keys;
      this.#keysLoadedAt = Date.now();
    }
    const key = this.#keys.find((key) => key.kid === kid);
    if (!key) return false;
    const publicKey = createPublicKey({ key, format: "jwk" });
    return verify(null, Buffer.from(`${seconds}.${body}`), publicKey, Buffer.from(signature, "base64url"));
  }
}

/** Says why an event will never work. */
function defectOf({ type, position, body }: Delivered): string | undefined {
  if (type !== "record") return `Position ${position} is of type ${type}: a payment may be missing.`;
  try {
    if (body === "" || JSON.parse(body) !== null) return undefined;
  } catch {
    // The error of the parser would quote the body.
  }
  return `Position ${position} has no event in JSON: a payment may be missing.`;
}
