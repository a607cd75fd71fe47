// The streams, the feed and the subscriptions of one basin in memory.

import type { Query } from "../common/types.js";
import { FEED_NAME } from "../events/feed.js";
import { checkName, namesStream, Refusal, taken } from "./checks.js";
import { Clock } from "./clock.js";
import { Log } from "./log.js";
import type { Receipt } from "./log.js";
import type { Subscription } from "./subscription.js";

export class Basin {
  readonly subscriptions = new Map<string, Subscription>();
  createsOnAppend: boolean;
  readonly #streams = new Map<string, Log>();
  /** Streams that were only read. They keep their log, so that the first append wakes its followers. */
  readonly #awaited = new Map<string, Log>();
  /** It gets all changes from the start, so it has its history when it is enabled. */
  readonly #feed = new Log(FEED_NAME);
  readonly #clock: Clock;

  constructor(clock: Clock, createsOnAppend: boolean) {
    this.#clock = clock;
    this.createsOnAppend = createsOnAppend;
  }

  get hasFeed(): boolean {
    return this.#feed.exists;
  }

  has(name: string): boolean {
    return this.#streams.has(name);
  }

  enableFeed(): void {
    if (!this.hasFeed) this.#add(FEED_NAME, this.#feed);
  }

  createStream(name: string): void {
    checkName("the name of a stream", name);
    this.#add(name, this.#awaited.get(name) ?? new Log(name, this.#feed));
    this.#awaited.delete(name);
  }

  log(name: string): Log {
    const log = this.#streams.get(name);
    if (!log) throw new Refusal(404, "stream_not_found", `stream \`${name}\` does not exist`);
    return log;
  }

  /** A stream that an append would create counts as empty, unless its name or the query asks for a feed. */
  logForRead(name: string, query: Query): Log {
    if (this.has(name) || !this.createsOnAppend || name === FEED_NAME || namesStream(query)) return this.log(name);
    const log = this.#awaited.get(name) ?? new Log(name, this.#feed);
    this.#awaited.set(name, log);
    return log;
  }

  append(name: string, body: unknown): Receipt {
    if (this.createsOnAppend && !this.has(name)) {
      // A refused append must create nothing, so it is first tried on a log that is thrown away.
      new Log(name, new Log(FEED_NAME)).append(body, new Clock());
      this.createStream(name);
    }
    const log = this.log(name);
    if (log.isFeed) throw new Refusal(403, "permission_denied", `stream \`${name}\` is a feed, which can only be read`);
    return log.append(body, this.#clock);
  }

  wakeFollowers(): void {
    for (const log of [...this.#streams.values(), ...this.#awaited.values()]) log.wakeFollowers();
  }

  #add(name: string, log: Log): void {
    if (this.has(name)) throw taken(`stream \`${name}\``);
    this.#streams.set(name, log);
    log.create(this.#clock);
  }
}
