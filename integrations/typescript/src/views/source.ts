// Requests the pages and erasures that follow the checkpoint of a view.

import type { Limits } from "../connection.js";
import { hasCode, isUnknownField, LeatError } from "../errors.js";
import type { Client } from "../folds.js";
import { LARGE_PAGE_EVENTS, START } from "../reader.js";
import type { Found, Page, PageOptions } from "../reader.js";
import type { Cursor } from "../types.js";
import { titleOf } from "./definition.js";
import type { Definition } from "./definition.js";
import { thisMoment } from "./moments.js";
import type { Moment } from "./moments.js";
import type { Checkpoint } from "./tables.js";

/** Reading this many positions costs about as much as another request. */
const GAP_POSITIONS_MAX = 1_000;

/** A page that was requested for a checkpoint. Its failure counts only if somebody awaits it. */
export type Requested = { after: Checkpoint; at: Moment; page: Promise<Page> };

export class Source {
  readonly #client: Client;
  readonly #view: Pick<Definition<unknown>, "name" | "query" | "from">;

  constructor(client: Client, view: Pick<Definition<unknown>, "name" | "query" | "from">) {
    this.#client = client;
    this.#view = view;
  }

  request(after: Checkpoint, options: PageOptions): Requested {
    const at = thisMoment();
    const page = this.#page(after, { ...options, since: after.mark ?? undefined });
    page.catch(() => undefined);
    return { after, at, page };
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

  /** The last position of the stream. */
  async head(limits: Limits): Promise<number> {
    const options = { ...limits, backwards: true, limit: 1, mayBeginLate: true } as const;
    const page = await this.#client.reader.page(this.#view.query, START, options);
    return page.head ?? 0;
  }

  /** Throws at the first lost event, unless the client skips them. */
  checkLost({ events }: Page): void {
    this.#client.reader.accepted(events, "deliver");
  }

  async #page(cursor: Cursor, options: PageOptions): Promise<Page> {
    const { connection, reader } = this.#client;
    const large = { ...options, limit: LARGE_PAGE_EVENTS, mayBeginLate: true };
    const send = () => reader.page(this.#view.query, cursor, large);
    // During an upgrade, the next attempt may reach a later release.
    const isEarlierRelease = (error: unknown) => isUnknownField(error, "since");
    const page = await connection.retry(send, isEarlierRelease, options.signal).catch((error: unknown) => {
      throw isEarlierRelease(error) || isUnknownField(error, "state") ? this.#marksUnsupported() : error;
    });
    if (page.oldest > 0 && this.#view.from !== "oldest") {
      const remedy = `If the view ${JSON.stringify(this.#view.name)} may go on, give it the field from: "oldest".`;
      throw reader.eventsGone(page.oldest, remedy);
    }
    if (page.mark !== undefined || page.head === null) return page;
    throw page.edition === undefined ? this.#noIndex() : this.#marksUnsupported();
  }

  #noIndex(): LeatError {
    const { options, path } = this.#client;
    const fact = `${titleOf(this.#view)} needs an index of ${JSON.stringify(options.stream)} to notice erasures.`;
    return new LeatError("no_index", `${fact} Start one with PUT /v1/${path}/index.`);
  }

  #marksUnsupported(): LeatError {
    const fact = `${titleOf(this.#view)} cannot notice erasures with this release of Leat.`;
    return new LeatError("marks_unsupported", `${fact} Upgrade it to 0.1.5 or later.`);
  }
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
