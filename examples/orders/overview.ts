// A list of all orders, kept in memory and brought up to date from the feed whenever somebody asks for it.

import { AppendInput, AppendRecord } from "@s2-dev/streamstore";
import type { ReadBatch, ReadRecord, S2Stream } from "@s2-dev/streamstore";
import { apply, NEW_ORDER } from "./order.ts";
import type { Order } from "./order.ts";
import { append, PREFIX, read, TIMEOUT_MS } from "./store.ts";
import type { Body } from "./store.ts";

const SAVE_EVERY = 500;
/** Largest number of records in one append. */
const RECORDS_MAX = 1_000;
/** After a restore, a feed begins at the time in microseconds, and has all events again. */
const RESTORED_START_MIN = 1e15;

export type Row = { id: string; status: Order["status"]; cents: number; changedAt: string };
/** Completes a save: the `count` rows before it are the list at position `next` of the feed. */
type Position = { next: number; count: number };

export class Overview {
  readonly #feed: S2Stream;
  /** Saved rows, so that a new process does not have to read the whole feed. */
  readonly #saved: S2Stream;
  #rows = new Map<string, Row>();
  /** All events before this position of the feed are in the rows. Unknown before the first update. */
  #next: number | undefined;
  #nextSave = 0;
  #lastUpdate: Promise<void> = Promise.resolve();
  #nextUpdate: Promise<void> | undefined;

  constructor(feed: S2Stream, saved: S2Stream) {
    this.#feed = feed;
    this.#saved = saved;
  }

  /** All orders, including every command that was answered before this call. */
  async list(): Promise<Row[]> {
    // An update that is running may have missed the latest changes. All callers that wait share the next one.
    this.#nextUpdate ??= this.#lastUpdate
      .catch(() => {})
      .then(() => {
        this.#nextUpdate = undefined;
        return (this.#lastUpdate = this.#update());
      });
    await this.#nextUpdate;
    return [...this.#rows.values()];
  }

  async #update(): Promise<void> {
    this.#next ??= await this.#restore();
    const { tail } = await this.#feed.checkTail({ signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (this.#next > tail.seqNum) throw new Error("The saved list belongs to another feed. Delete it, and restart.");
    while (this.#next < tail.seqNum) {
      const signal = AbortSignal.timeout(TIMEOUT_MS);
      const { records }: ReadBatch = await this.#feed.read({ start: { from: { seqNum: this.#next } } }, { signal });
      const first: number = records[0]?.seqNum ?? tail.seqNum;
      if (first !== this.#next) {
        if (first < RESTORED_START_MIN) throw new Error(`Position ${this.#next} of the feed has expired.`);
        this.#rows.clear();
        this.#next = first;
      }
      for (const record of records) {
        this.#apply(record);
        this.#next += 1;
      }
      if (this.#next >= this.#nextSave) await this.#save(this.#next);
    }
  }

  /** Applies an event of the feed. Its headers say what has happened to which stream. */
  #apply({ headers, body }: ReadRecord): void {
    if (headers.some(([key]) => key === "leat-lost")) {
      throw new Error(`Position ${this.#next} of the feed was damaged.`);
    }
    const header = (name: string) => headers.find(([key]) => key === name)![1];
    const [type, stream] = [header("leat-type"), header("leat-stream")];
    if (!stream.startsWith(PREFIX)) return;
    const id = stream.slice(PREFIX.length);
    if (type === "lost" || type === "reference") {
      throw new Error(`The feed lacks the content of an event of ${stream}.`);
    }
    // Orders are erased as a whole, so an erased event must neither leave a row nor stop the list of the others.
    const isErased = headers.some(([key]) => key === "leat-erased");
    if (type === "created" || type === "deleted" || isErased) this.#rows.delete(id);
    if (type !== "record" || isErased) return;
    const event: Body = JSON.parse(body);
    if (!("request" in event)) return;
    const { status, cents } = apply({ ...NEW_ORDER, ...this.#rows.get(id) }, event);
    this.#rows.set(id, { id, status, cents, changedAt: new Date(Number(header("leat-timestamp"))).toISOString() });
  }

  /** Writes all rows, then the position, and removes the rows that were saved before. */
  async #save(next: number): Promise<void> {
    // A save writes all rows. With many rows, it is worth its cost only after many changes.
    this.#nextSave = next + Math.max(SAVE_EVERY, this.#rows.size);
    try {
      const first = (await read(this.#saved, { tailOffset: 0 })).next;
      let end = first;
      // The conditions make sure that no other process saves its rows in between.
      for (const rows of inGroups([...this.#rows.values()], RECORDS_MAX)) {
        end = (await append(this.#saved, rows, end)).end.seqNum;
      }
      const position = AppendRecord.string({ body: JSON.stringify({ next, count: this.#rows.size }) });
      await this.#saved.append(AppendInput.create([position, AppendRecord.trim(first)], { matchSeqNum: end }));
    } catch (error) {
      // Another process is saving its rows, or Leat does not answer. The list is correct without it.
      console.warn("The list was not saved:", error);
    }
  }

  /** Reads the rows of the last complete save, and returns their position. */
  async #restore(): Promise<number> {
    let restored = 0;
    const rows: Row[] = [];
    for (let position = 0; ;) {
      const { records, next } = await read<Row | Position>(this.#saved, { seqNum: position });
      if (records.length === 0) break;
      for (const { body } of records) {
        if ("id" in body) {
          rows.push(body);
        } else {
          this.#rows = new Map(rows.splice(rows.length - body.count).map((row) => [row.id, row]));
          restored = body.next;
        }
      }
      position = next;
    }
    this.#nextSave = restored + Math.max(SAVE_EVERY, this.#rows.size);
    return restored;
  }
}

function* inGroups<Value>(values: Value[], size: number): Generator<Value[]> {
  for (let index = 0; index < values.length; index += size) yield values.slice(index, index + size);
}
