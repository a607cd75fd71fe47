// The link with which a client reads, and its renewal.

import { fromBase64 } from "../common/bytes.js";
import { untilAborted } from "../common/signals.js";
import type { Options } from "../common/types.js";
import { LeatError, messageOf } from "../errors.js";

type Issued = Pick<Options, "link" | "start">;

export class CurrentLink {
  #issued: Issued;
  readonly #renewLink: Options["renewLink"];

  constructor({ link, start, renewLink, accessToken }: Options<"deliver">) {
    if (link !== undefined && !isLink(link)) {
      throw new TypeError("link must be the field link of what the method link returns.");
    }
    if (link && accessToken) {
      throw new TypeError("A client takes either a link or an accessToken, and a browser must not get the token.");
    }
    if (renewLink !== undefined && (typeof renewLink !== "function" || !link)) {
      throw new TypeError("renewLink must be a function, and needs a first link in the option link.");
    }
    this.#issued = { link, start };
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

  /** Whether the link was still valid at this time, and has expired since, by the clock of this client. */
  hasExpiredSince(timeMs: number): boolean {
    const expiresAtMs = 1_000 * Number(claimsOf(this.text ?? "")?.exp);
    return timeMs < expiresAtMs && expiresAtMs <= Date.now();
  }

  /** Returns whether the backend has given a link. Any of its errors counts as temporary. */
  async renew(limitMs: number, signal: AbortSignal | undefined): Promise<boolean> {
    signal?.throwIfAborted();
    const limit = new AbortController();
    const timer = setTimeout(() => limit.abort(new Error("it has not returned in time")), limitMs);
    try {
      const issued = await untilAborted(untilAborted(this.#renewLink?.(), limit.signal), signal);
      if (issued === null) return false;
      if (!issued || !isLink(issued.link)) throw new TypeError("it must return the result of the method link");
      this.#issued = issued;
      return true;
    } catch (cause) {
      signal?.throwIfAborted();
      throw new LeatError("no_answer", `renewLink has failed: ${messageOf(cause)}`, { cause });
    } finally {
      clearTimeout(timer);
    }
  }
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
