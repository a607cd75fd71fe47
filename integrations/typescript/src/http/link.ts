// The link with which a client reads, and its renewal.

import { untilAborted } from "../common/signals.js";
import type { Options } from "../common/types.js";
import { attemptMs, retry } from "./retries.js";

type Issued = Pick<Options, "link" | "start">;

export class CurrentLink {
  #issued: Issued;
  readonly #renewLink: Options["renewLink"];
  readonly #timeoutMs: number;

  constructor({ link, start, renewLink, accessToken }: Options<"deliver">, timeoutMs: number) {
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
    this.#timeoutMs = timeoutMs;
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

  /** The errors of the user's function do not tell whether they will pass, so it is repeated after each. */
  async renew(signal: AbortSignal | undefined, repeatMs = this.#timeoutMs): Promise<void> {
    const options = { timeoutMs: repeatMs, mayRepeat: () => true, stop: signal, wake: signal };
    this.#issued = await retry(() => this.#request(signal), options);
  }

  async #request(signal: AbortSignal | undefined): Promise<Issued> {
    signal?.throwIfAborted();
    const limit = new AbortController();
    const timer = setTimeout(
      () => limit.abort(new Error("it has not returned in time")),
      attemptMs(this.#timeoutMs, 0),
    );
    try {
      const issued = await untilAborted(untilAborted(this.#renewLink?.(), limit.signal), signal);
      if (!issued || !isLink(issued.link)) throw new TypeError("it must return the result of the method link");
      return issued;
    } finally {
      clearTimeout(timer);
    }
  }
}

function isLink(link: unknown): boolean {
  return typeof link === "string" && link !== "";
}
