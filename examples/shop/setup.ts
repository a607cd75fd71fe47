// Prepares Leat for the shop. Only this needs the root token, and it can be repeated.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { BASIN, connect, STREAM } from "./services.ts";

const TIMEOUT_MS = 30_000;
const PAUSE_MS = 250;

export const SCOPE = {
  basins: { exact: BASIN },
  streams: { exact: STREAM },
  ops: ["read", "append"],
  erase: true,
};

export type Leat = { url: string; rootToken: string };
export type Token = { id: string; token: string; scope: object };

export async function createStream(leat: Leat): Promise<void> {
  await connect(leat.url, leat.rootToken).setUp();
  await call(leat, "PUT", `basins/${BASIN}/protection`, () => ({ protected: true, allows_erasure: true }));
}

export async function issueToken(leat: Leat, use: string, scope: object = SCOPE): Promise<Token> {
  let id = "";
  const answer = await call(leat, "POST", "access-tokens", () => {
    // An attempt whose answer was lost may have used up its id.
    id = `${BASIN}:${use}-${randomUUID()}`;
    return { id, scope };
  });
  return { id, token: JSON.parse(answer).access_token, scope };
}

/** Replaces the stored token if it is missing, was revoked, or has another scope. Revokes all earlier ones. */
export async function ensureToken(leat: Leat, stored: Partial<Token>, store: (token: Token) => unknown): Promise<void> {
  const answer = await call(leat, "GET", `access-tokens?prefix=${BASIN}:deployed-`);
  const issued: { id: string }[] = JSON.parse(answer).access_tokens;
  const kept = issued.find(({ id }) => id === stored.id && isDeepStrictEqual(stored.scope, SCOPE));
  if (!kept) await store(await issueToken(leat, "deployed"));
  for (const { id } of issued) {
    if (id !== kept?.id) await call(leat, "DELETE", `access-tokens/${encodeURIComponent(id)}`);
  }
}

/** Gives corrected reactions their events at once: it resends parked events, and any change ends Leat's backoff. */
export async function retryFailedEvents(leat: Leat): Promise<void> {
  const path = `basins/${BASIN}/subscriptions`;
  const subscriptions: { name: string }[] = JSON.parse(await call(leat, "GET", path)).subscriptions;
  for (const { name } of subscriptions) await call(leat, "PATCH", `${path}/${name}`, () => ({ resend: "all" }));
}

/** Repeats a request that is throttled or fails. `body` is called for each attempt. */
async function call({ url, rootToken }: Leat, method: string, path: string, body?: () => object): Promise<string> {
  const address = `${url.replace(/\/$/, "")}/v1/${path}`;
  const headers = { "content-type": "application/json", authorization: `Bearer ${rootToken}` };
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  let failure = "";
  while (!signal.aborted) {
    try {
      const response = await fetch(address, { method, headers, body: JSON.stringify(body?.()), signal });
      const text = await response.text();
      if (response.ok || (method === "DELETE" && response.status === 404)) return text;
      failure = `${response.status} ${text}`;
      if (response.status !== 429 && response.status < 500) break;
    } catch (error) {
      failure ||= String(error);
    }
    await sleep(PAUSE_MS);
  }
  throw new Error(`${method} ${address} has failed: ${failure}`);
}
