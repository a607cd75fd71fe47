// The link with which a client reads, and its renewal.
//
// All watches of a page notice an expiry at about the same time, so they share one call of `renewLink`. Each caller
// waits for that call with its own timer and signal, so one that leaves does not affect the others.

import { fromBase64 } from "../common/bytes.js";
import { untilAborted } from "../common/signals.js";
import type { Options } from "../common/types.js";
import { LeatError, messageOf } from "../errors.js";

/** How long callers get the last error of `renewLink`. Otherwise the retries of each watch would reach the backend. */
const FAILURE_SHARED_MS = 1_000;

type Issued = Pick<Options, "link" | "start">;

/** The result of one call of `renewLink`. Its link is `null` if the backend has refused. */
export type Renewal = { link: string | null; askedAtMs: number };

export class CurrentLink {
  #first: Issued;
  #issued: Issued;
  #lastRenewal: Renewal | undefined;
  #lastFailure: { error: LeatError; untilMs: number } | undefined;
  #pending: Promise<Renewal> | undefined;
  readonly #renewLink: Options["renewLink"];

  constructor({ link, start, renewLink, accessToken }: Options<"deliver">) {
    if (link !== undefined && !isLink(link)) {
      throw new TypeError("link must be the field link of what the method link returns.");
    }
    if ((link || renewLink) && accessToken) {
      throw new TypeError("A client takes either a link or an accessToken, and a browser must not get the token.");
    }
    if (renewLink !== undefined && typeof renewLink !== "function") {
      throw new TypeError("renewLink must be a function.");
    }
    this.#first = { link, start };
    this.#issued = this.#first;
    this.#renewLink = renewLink;
  }

  get text(): string | undefined {
    return this.#issued.link;
  }

  /** The state that has come with the link. */
  get start(): string | undefined {
    return this.#issued.start ?? undefined;
  }

  get isRenewable(): boolean {
    return this.#renewLink !== undefined;
  }

  /** Whether `renewLink` has yet to bring the first link. */
  get isMissing(): boolean {
    return this.isRenewable && this.text === undefined;
  }

  /** The first link and its state, to which the code and the cached states of this client belong. */
  get first(): Issued {
    return this.#first;
  }

  get lastRenewal(): Renewal | undefined {
    return this.#lastRenewal;
  }

  /** Calls `renewLink`, or joins the call that is under way. Any of its errors counts as temporary. */
  async renew(limitMs: number, signal: AbortSignal | undefined): Promise<Renewal> {
    signal?.throwIfAborted();
    if (this.#lastFailure && performance.now() < this.#lastFailure.untilMs) throw this.#lastFailure.error;
    const pending = (this.#pending ??= this.#begin());
    const limit = new AbortController();
    const timer = setTimeout(() => limit.abort(new Error("it has not returned in time")), limitMs);
    try {
      return await untilAborted(untilAborted(pending, limit.signal), signal);
    } catch (cause) {
      signal?.throwIfAborted();
      this.#forget(pending);
      const error = new LeatError("no_answer", `renewLink has failed: ${messageOf(cause)}`, { cause });
      this.#lastFailure = { error, untilMs: performance.now() + Math.min(FAILURE_SHARED_MS, limitMs) };
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }

  #begin(): Promise<Renewal> {
    const pending = this.#ask().finally(() => this.#forget(pending));
    return pending;
  }

  #forget(pending: Promise<Renewal>): void {
    if (this.#pending === pending) this.#pending = undefined;
  }

  async #ask(): Promise<Renewal> {
    const earlier = this.#lastRenewal;
    const askedAtMs = Date.now();
    const issued = await this.#renewLink?.();
    if (issued !== null && !isLink(issued?.link)) throw new TypeError("it must return the result of the method link");
    // A call that has timed out can still return, and must not undo the call that has replaced it.
    if (this.#lastRenewal && this.#lastRenewal !== earlier) return this.#lastRenewal;
    if (issued && this.isMissing) this.#first = issued;
    if (issued) this.#issued = issued;
    this.#lastRenewal = { link: issued?.link ?? null, askedAtMs };
    return this.#lastRenewal;
  }
}

/** Whether the link was still valid when it was asked for, and has expired since, by the clock of this client. */
export function hasExpiredOnItsWay({ link, askedAtMs }: Renewal): boolean {
  const expiresAtMs = 1_000 * Number(claimsOf(link ?? "")?.exp);
  return askedAtMs < expiresAtMs && expiresAtMs <= Date.now();
}

/** Reads the claims of a link, without a check of its signature. */
export function claimsOf(link: string): { exp?: unknown; events?: { query?: unknown } } | undefined {
  try {
    return JSON.parse(new TextDecoder().decode(fromBase64(link.split(".")[1] ?? "")));
  } catch {
    return undefined;
  }
}

function isLink(link: unknown): boolean {
  return typeof link === "string" && link !== "";
}
