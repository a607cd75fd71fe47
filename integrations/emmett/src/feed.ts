// Reads the events of all streams from the feed of the basin.

import type { Event, ReadEvent } from "@event-driven-io/emmett";
import type { ReadRecord } from "@s2-dev/streamstore";
import { MissingEventsError } from "./errors.js";
import { decode } from "./events.js";
import type { LeatFeedMetadata, OnErased } from "./events.js";
import { headerOf, isLost } from "./stream.js";
import type { Stream } from "./stream.js";

/** After a restore, a feed begins at the time in microseconds. No other feed gets that far. */
const RESTORED_START_MIN = 1e15;

/** The next position to read. The time of the record before it, if known, tells this feed from one that replaces it. */
export type Position = { next: number; timestamp?: number };

export class Feed {
  readonly #open: (name: string) => Stream;
  readonly #feed: Stream;
  readonly #erased: OnErased;

  constructor(open: (name: string) => Stream, name: string, erased: OnErased) {
    this.#open = open;
    this.#feed = open(name);
    this.#erased = erased;
  }

  /** A position after all appends that have been acknowledged. */
  tail(stop: AbortSignal): Promise<number> {
    return this.#feed.tail(stop);
  }

  /** Throws if the position is one of a former feed. */
  async verify({ next, timestamp }: Position, stop: AbortSignal): Promise<void> {
    if (timestamp === undefined) return;
    const [last] = (await this.#feed.read({ seqNum: next - 1 }, { count: 1, stop })).records;
    if (last?.seqNum === next - 1 && last.timestamp.getTime() !== timestamp) {
      throw new Error(`The checkpoint ${next - 1} belongs to a feed that was replaced. Start from the beginning.`);
    }
  }

  /** Reads records from exactly this position. 0 is the beginning. */
  async read(position: number, waitSecs: number | undefined, stop: AbortSignal): Promise<readonly ReadRecord[]> {
    const { records, tail, exists } = await this.#feed.read({ seqNum: position }, { waitSecs, stop });
    if (!exists) throw new Error(`The basin has no feed named ${JSON.stringify(this.#feed.name)}. Call setUp() first.`);
    const first = records[0]?.seqNum ?? tail ?? position;
    if (position === 0 && first >= RESTORED_START_MIN) return records;
    if (first > position) {
      const restored =
        "If the basin was restored, its feed has all events again: empty the read model, and start from the beginning.";
      throw missing(
        `The feed begins at position ${first}, not ${position}. ${restored} Otherwise events have expired.`,
        first - 1,
      );
    }
    if (first < position) {
      throw new Error(
        `The checkpoint ${position - 1} is beyond the end of the feed. ` +
          "If the feed was replaced, start from the beginning.",
      );
    }
    return records;
  }

  /** The event of Emmett in a record of the feed, if there is one. */
  async eventOf(change: ReadRecord, stop: AbortSignal): Promise<ReadEvent<Event, LeatFeedMetadata> | undefined> {
    const type = headerOf(change, "leat-type");
    const name = headerOf(change, "leat-stream") ?? "";
    const seqNum = Number(headerOf(change, "leat-seq-num"));
    let record = type === "record" ? change : undefined;
    if (type === "reference") {
      const [found] = (await this.#open(name).read({ seqNum }, { count: 1, stop })).records;
      // Otherwise the event was deleted. The timestamp tells it from a record in a new stream of the same name.
      if (found?.seqNum === seqNum && found.timestamp.getTime() === Number(headerOf(change, "leat-timestamp"))) {
        record = found;
      }
    }
    if (type === "lost" || isLost(record ?? change)) {
      throw missing(`The events at position ${change.seqNum} of the feed are lost.`, change.seqNum);
    }
    const event = record && decode(record, name, seqNum, this.#erased);
    if (!event) return undefined;
    // Emmett prefers `checkpoint`, so one in the stored metadata must not show through.
    const metadata = { ...event.metadata, globalPosition: BigInt(change.seqNum), checkpoint: BigInt(change.seqNum) };
    return { ...event, metadata };
  }
}

function missing(message: string, last: number): MissingEventsError {
  return new MissingEventsError(
    `${message} To go on without them, run once with startFrom: { lastCheckpoint: ${last}n }.`,
  );
}
