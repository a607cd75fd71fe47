// Checks that Leat has signed the request of a webhook.

import { concat, fromBase64, utf8 } from "../common/bytes.js";
import { pollUntil } from "../common/polling.js";
import { LeatError } from "../errors.js";
import type { Connection } from "../http/connection.js";
import { bodyOf, headerOf } from "./incoming.js";
import type { WebhookRequest } from "./types.js";

const SIGNATURE_AGE_SECS_MAX = 300;
/** After this time, a key that Leat has withdrawn is no longer accepted. */
const KEYS_AGE_MS_MAX = 300_000;
/** Anybody can send an unknown key id, so the keys are loaded at most this often. */
const RELOAD_PAUSE_MS = 5_000;
const LOAD_WAIT_MS_MAX = 10_000;
/** An Ed25519 signature has 64 bytes, which are 86 characters. */
const HEADER = /^t=(\d{1,15}),kid=([^,]+),ed25519=([\w-]{86})$/;

type PublishedKey = { kid: string; crv: string; x: string };
type Attempt = { startedAt: number; isRunning: boolean; failure?: unknown };

export class Signatures {
  readonly #connection: Connection;
  #keys: PublishedKey[] = [];
  #loadedAt = -Infinity;
  /** The last attempt to load the keys, which simultaneous requests share. */
  #attempt: Attempt = { startedAt: -Infinity, isRunning: false };

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  /** Returns the body of a request if its signature is right. */
  async verifiedBody(request: WebhookRequest): Promise<string> {
    const header = headerOf(request, "webhook-signature");
    if (header === undefined) throw refusal("The request has no header webhook-signature.");
    if (header.startsWith("v1,")) {
      throw refusal(
        "The subscription has a secret. Remove it, or check its calls with a library for Standard Webhooks.",
      );
    }
    const [, seconds, keyId, signature] = HEADER.exec(header) ?? [];
    if (!seconds || !keyId || !signature) {
      throw refusal("The header webhook-signature does not have the form t=…,kid=…,ed25519=….");
    }
    if (!isRecent(1_000 * Number(seconds))) {
      throw refusal(
        `The time of the signature differs from this clock by more than ${SIGNATURE_AGE_SECS_MAX} seconds.`,
      );
    }
    const body = await bodyOf(request);
    const published = await this.#find(keyId);
    if (!published) throw refusal("The key of the signature is not among those that Leat has published.");
    const key = await crypto.subtle.importKey("raw", fromBase64(published.x), "Ed25519", false, ["verify"]);
    const signed = concat([utf8(`${seconds}.`), body]);
    const isRight = await crypto.subtle.verify("Ed25519", key, fromBase64(signature), signed);
    if (!isRight) throw refusal("The signature does not fit the body. The body must be passed on unchanged.");
    return new TextDecoder().decode(body);
  }

  async #find(keyId: string): Promise<PublishedKey | undefined> {
    const lookUp = () => this.#keys.find(({ kid, crv }) => kid === keyId && crv === "Ed25519");
    if (lookUp() && ageOf(this.#loadedAt) <= KEYS_AGE_MS_MAX) return lookUp();
    const attempt = ageOf(this.#attempt.startedAt) > RELOAD_PAUSE_MS ? await this.#load() : this.#attempt;
    // The request that loads the keys can be cancelled, and its attempt then never ends.
    const hasEnded = await pollUntil(() => !attempt.isRunning, LOAD_WAIT_MS_MAX);
    if (!hasEnded) throw new LeatError("no_answer", "The keys of Leat were not loaded in time.");
    if (attempt.failure) throw attempt.failure;
    return lookUp();
  }

  async #load(): Promise<Attempt> {
    const attempt: Attempt = { startedAt: Date.now(), isRunning: true };
    this.#attempt = attempt;
    try {
      const request = { path: "stream/__ds/jwks.json", expects: "keys" };
      this.#keys = (await this.#connection.call<{ keys: PublishedKey[] }>(request)).body.keys;
      this.#loadedAt = Date.now();
    } catch (error) {
      attempt.failure = error;
    }
    attempt.isRunning = false;
    return attempt;
  }
}

/** The time of a signature that was verified, by the clock of Leat. */
export function signedAtMsOf(request: WebhookRequest): number {
  const [, seconds] = HEADER.exec(headerOf(request, "webhook-signature") ?? "") ?? [];
  return 1_000 * Number(seconds);
}

/** Whether a signature of this time is valid. */
export function isRecent(timeMs: number): boolean {
  return ageOf(timeMs) <= 1_000 * SIGNATURE_AGE_SECS_MAX;
}

/** The distance in both directions, because clocks differ and can be set back. */
function ageOf(timeMs: number): number {
  return Math.abs(Date.now() - timeMs);
}

function refusal(message: string): LeatError {
  return new LeatError("bad_signature", message);
}
