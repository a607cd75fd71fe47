// Requests the pages and erasures that follow the checkpoint of a view.

import type { Cursor } from "../common/types.js";
import { hasCode, LeatError } from "../errors.js";
import type { Client } from "../events/client.js";
import { LongRead } from "../events/long-read.js";
import { LARGE_PAGE_EVENTS, START } from "../events/pages.js";
import type { Found } from "../events/found.js";
import type { Page, PageOptions } from "../events/pages.js";
import { remedyWithoutIndex } from "../events/setup.js";
import type { Limits } from "../http/connection.js";
import { isThrottled } from "../http/throttling.js";
import { asksForAll, titleOf } from "./definition.js";
import type { Definition } from "./definition.js";
import { thisMoment } from "./moments.js";
import type { Moment } from "./moments.js";
import type { Checkpoint } from "./tables.js";

/** Reading this many positions costs about as much as another request. */
const GAP_POSITIONS_MAX = 1_000;
const OUTDATED_CODES = [
  "other_history",
  "beyond_end",
  "unknown_mark",
  "events_gone",
  "no_index",
  "stream_not_found",
  "basin_not_found",
  "basin_deletion_pending",
];

/** A page that was requested for a checkpoint. Its failure counts only if somebody awaits it. */
export type Requested = { after: Checkpoint; at: Moment; state?: string; page: Promise<Page> };

/** With `read`, the page may be one that was fetched ahead. */
type Options = PageOptions & { read?: LongRead };

export class Source {
  /** Stands for the prefix of the token, and is empty without one. It is missing until Leat has answered. */
  namespace: string | undefined;
  readonly #client: Client;
  readonly #view: Pick<Definition<unknown>, "name" | "query" | "from">;

  constructor(client: Client, view: Pick<Definition<unknown>, "name" | "query" | "from">) {
    this.#client = client;
    this.#view = view;
  }

  /** How many parts of a copy may travel at the same time. */
  get requestsAtOnce(): number {
    return isThrottled() ? 1 : 1 + this.#client.reader.extraReads;
  }

  longRead(): LongRead {
    return new LongRead(this.#client.reader, this.#view.query);
  }

  request(after: Checkpoint, options: Options): Requested {
    const at = thisMoment();
    const page = this.#page(after, { ...options, since: after.mark ?? undefined });
    page.catch(() => undefined);
    return { after, at, state: options.state, page };
  }

  /** A page with a saved state of the view, if Leat has it, and with hardly any events. */
  state(name: string, limits: Limits): Promise<Page> {
    return this.#page(START, { ...limits, state: name, limit: 1 });
  }

  /** Returns the present edition, unless an event of the tables at this checkpoint may have been erased since then. */
  async editionIfUntouched(checkpoint: Checkpoint, limits: Limits): Promise<string | undefined> {
    try {
      const page = await this.request(checkpoint, { ...limits, limit: 1 }).page;
      for await (const erased of this.erased(page, checkpoint.position ?? -1, limits)) {
        if (erased.length > 0) return undefined;
      }
      return page.oldest > 0 ? undefined : page.edition;
    } catch (error) {
      if (!isOutdated(error)) throw error;
      return undefined;
    }
  }

  /** Yields the erased events of the view in the ranges of a page, up to a position. Their marks are of no use. */
  async *erased(page: Page, upTo: number, limits: Limits): AsyncGenerator<Found[], void> {
    for (const [first, last] of joined(page.erased ?? [])) {
      const before = Math.min(last, upTo) + 1;
      let next = Math.max(first, page.oldest);
      while (next < before) {
        const cursor = { position: next > 0 ? next - 1 : null, history: page.history };
        try {
          const part = await this.#page(cursor, { ...limits, before, since: page.mark });
          yield part.events.filter(({ erased }) => erased);
          next = part.has_more ? (part.head ?? -1) + 1 : before;
        } catch (error) {
          const oldest = hasCode(error, "events_gone") ? (error as LeatError).oldest : undefined;
          if (oldest === undefined || this.#view.from !== "oldest") throw error;
          next = oldest;
        }
      }
    }
  }

  /** The last position of the stream, and its history. */
  async head(limits: Limits): Promise<Cursor> {
    const { head, history } = await this.#send(START, { ...limits, backwards: true, limit: 1 });
    return { position: head, history };
  }

  /** The mark that stands for all erasures of the stream so far. */
  async mark(limits: Limits): Promise<string | undefined> {
    return (await this.#send(START, { ...limits, backwards: true, limit: 1 })).mark;
  }

  /** Returns the event for `apply` or `erase`, or nothing if the view skips it, as it may a lost one. */
  decode(event: Found): Found | undefined {
    const { declarations, reader } = this.#client;
    if (event.lost) return reader.accepted([event], "deliver")[0];
    if (event.erased) return this.#decodeErased(event);
    return declarations.decodeForApply(event);
  }

  typeOf(event: Found): string {
    return this.#client.declarations.nameOf(event.type);
  }

  /** If the declarations refuse its type, `apply` has never got the event, so `erase` does not get it either. */
  #decodeErased(event: Found): Found | undefined {
    try {
      return this.#client.declarations.decode(event);
    } catch (error) {
      if (!hasCode(error, "bad_event")) throw error;
      return undefined;
    }
  }

  async #send(cursor: Cursor, { read, ...given }: Options): Promise<Page> {
    const options = { ...given, mayBeginLate: true };
    try {
      const page = await (read?.page(cursor, options) ?? this.#client.reader.page(this.#view.query, cursor, options));
      this.namespace = page.namespace ?? "";
      return page;
    } catch (error) {
      // Other errors can be those of a gateway, or were made by the reader, and then lack the namespace.
      if (isOutdated(error) && cursor.position === null) this.namespace ??= (error as LeatError).namespace ?? "";
      throw hasCode(error, "permission_denied") && asksForAll(this.#view.query) ? this.#denied(error) : error;
    }
  }

  async #page(cursor: Cursor, options: Options): Promise<Page> {
    const page = await this.#send(cursor, { ...options, limit: options.limit ?? LARGE_PAGE_EVENTS });
    if (page.oldest > 0 && this.#view.from !== "oldest") {
      const name = JSON.stringify(this.#view.name);
      const remedy = `If the view ${name} is right without them, give it the field from: "oldest"`;
      throw this.#client.reader.eventsGone(page.oldest, remedy, page);
    }
    if (page.mark !== undefined || page.head === null) return page;
    throw this.#noIndex();
  }

  /** Leat would advise to send no query, which is what the user has done. */
  #denied(cause: unknown): LeatError {
    const fact = `${titleOf(this.#view)} is for all events, which this token or link may not read.`;
    const remedy = "If that is limited to some events, give the view a query with their tags or types.";
    return new LeatError("permission_denied", `${fact} ${remedy}`, { status: (cause as LeatError).status, cause });
  }

  #noIndex(): LeatError {
    const { options } = this.#client;
    const fact = `${titleOf(this.#view)} needs an index of ${JSON.stringify(options.stream)} to notice erasures.`;
    return new LeatError("no_index", `${fact} ${remedyWithoutIndex(this.#client)}`);
  }
}

/** Whether the tables may have something that the stream has not, if a request has failed with this error. */
export function isOutdated(error: unknown): boolean {
  return OUTDATED_CODES.some((code) => hasCode(error, code));
}

/** Joins sorted ranges that are close to each other. */
function joined(ranges: readonly [number, number][]): [number, number][] {
  const result: [number, number][] = [];
  for (const [first, last] of ranges) {
    const previous = result.at(-1);
    if (previous && first - previous[1] <= GAP_POSITIONS_MAX) previous[1] = last;
    else result.push([first, last]);
  }
  return result;
}
