// One stream of records: reads, and appends that are stored at most once.

import { AppendInput, RangeNotSatisfiableError, SeqNumMismatchError } from "@s2-dev/streamstore";
import type { AppendRecord, ReadFrom, ReadRecord, S2Basin } from "@s2-dev/streamstore";
import { FOREVER, hasCode, ignore, isIndefinite } from "./client.js";
import type { Client } from "./client.js";
import { UnknownOutcomeError } from "./errors.js";

/** The header by which a writer recognises its own record. */
export const ID = "emmett-id";
const NAME_BYTES_MAX = 512;

/** `tail` is the next sequence number of the stream, if Leat has reported it. */
type Page = { records: readonly ReadRecord[]; tail?: number; exists: boolean };
type ReadOptions = { count?: number; waitSecs?: number; stop?: AbortSignal };
type Outcome = { isStored: true } | { isStored: false; tail: number };

export class Stream {
  readonly #client: Client;
  readonly #basin: S2Basin;

  constructor(
    client: Client,
    basin: string,
    readonly name: string,
  ) {
    // A URL cannot have these as a part of its path.
    if (["", ".", ".."].includes(name)) throw new TypeError(`${JSON.stringify(name)} cannot be the name of a stream.`);
    // The SDK would refuse these with an error that looks like a lost connection.
    if (Buffer.byteLength(name) > NAME_BYTES_MAX || name.includes("\0") || /\p{Surrogate}/u.test(name)) {
      throw new TypeError(
        `The name of a stream has up to ${NAME_BYTES_MAX} bytes of UTF-8 and no NUL, but is ${JSON.stringify(name)}.`,
      );
    }
    this.#client = client;
    this.#basin = client.s2.basin(basin);
  }

  /** Reads up to 1,000 records. */
  async read(from: ReadFrom, options: ReadOptions = {}): Promise<Page> {
    const send = (waitSecs?: number) => this.#readOnce(from, { ...options, waitSecs });
    const read = () => this.#client.retry(send, options.stop, options.waitSecs);
    const isBlank = ({ records, tail }: Page) => records.length === 0 && tail === undefined;
    const page = await read();
    if (options.waitSecs || !isBlank(page)) return page;
    // Leat reports no tail if all records have expired. The second read shows that this holds up to the tail.
    const tail = await this.tail(options.stop);
    const again = await read();
    return isBlank(again) ? { ...again, tail } : again;
  }

  /** The next sequence number. */
  async tail(stop?: AbortSignal): Promise<number> {
    const { records, tail } = await this.#client.retry(() => this.#readOnce({ tailOffset: 0 }, { stop }), stop);
    const next = records[0]?.seqNum ?? tail;
    if (next === undefined) throw new Error(`Leat has not reported the tail of ${JSON.stringify(this.name)}.`);
    return next;
  }

  /**
   * Appends at this sequence number. The first record has `id` in the header {@link ID}.
   *
   * All attempts name the same position, so at most one is stored, and the record there shows whose it was.
   */
  async append(position: number, id: string, records: AppendRecord[]): Promise<Outcome> {
    const input = AppendInput.create(records, { matchSeqNum: position, streamConfig: FOREVER });
    let mayBeStored = false;
    const attempt = async (): Promise<Outcome> => {
      try {
        await this.#send(input);
        return { isStored: true };
      } catch (error) {
        mayBeStored ||= isIndefinite(error);
        const isConflict = error instanceof SeqNumMismatchError || hasCode(error, "stream_not_found");
        if (!mayBeStored && !isConflict) throw error;
        const tail = error instanceof SeqNumMismatchError ? error.expectedSeqNum : undefined;
        // Also after the first attempt: a proxy may have sent it twice.
        const page = await this.#readOnce({ seqNum: position }, { count: 1 });
        const [found] = page.records;
        // A record without its headers does not show whose it was.
        if (found?.seqNum === position && !isErased(found) && !isLost(found)) {
          return headerOf(found, ID) === id
            ? { isStored: true }
            : { isStored: false, tail: tail ?? page.tail ?? position + 1 };
        }
        if (mayBeStored) throw error;
        return { isStored: false, tail: tail ?? 0 };
      }
    };
    try {
      return await this.#client.retry(attempt);
    } catch (error) {
      throw mayBeStored ? new UnknownOutcomeError(this.name, BigInt(position), error) : error;
    }
  }

  async #send(input: AppendInput): Promise<void> {
    const send = () => this.#client.post((options) => this.#basin.stream(this.name).append(input, options));
    try {
      await send();
    } catch (error) {
      if (input.matchSeqNum !== 0 || !hasCode(error, "stream_not_found")) throw error;
      const stream = { stream: this.name, config: FOREVER };
      const creation = this.#client.post((options) => this.#basin.streams.create(stream, options));
      await creation.catch(ignore("resource_already_exists"));
      await send();
    }
  }

  async #readOnce(from: ReadFrom, { count, waitSecs, stop }: ReadOptions): Promise<Page> {
    stop?.throwIfAborted();
    const timeout = this.#client.timeout(1_000 * (waitSecs ?? 0));
    const signal = stop ? AbortSignal.any([timeout, stop]) : timeout;
    try {
      // A basin may create streams on read.
      const input = { start: { from }, stop: { limits: { count }, waitSecs }, streamConfig: FOREVER };
      const read = (options: { signal: AbortSignal }) => this.#basin.stream(this.name).read(input, options);
      const { records, tail } = await this.#client.send(read, { signal });
      return { records, tail: tail?.seqNum, exists: true };
    } catch (error) {
      if (error instanceof RangeNotSatisfiableError) return { records: [], tail: error.tail?.seqNum, exists: true };
      if (hasCode(error, "stream_not_found")) return { records: [], tail: 0, exists: false };
      throw error;
    }
  }
}

/** The first header with this name. */
export function headerOf(record: ReadRecord, name: string): string | undefined {
  return record.headers.find(([key]) => key === name)?.[1];
}

/** Whether `leat repair` has put this record in the place of a damaged one. */
export function isLost(record: ReadRecord): boolean {
  return headerOf(record, "leat-lost") !== undefined;
}

export function isErased(record: ReadRecord): boolean {
  return headerOf(record, "leat-erased") === "true";
}
