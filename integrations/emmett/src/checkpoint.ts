// The position of one processor in the feed, stored in a stream of its own.

import { randomUUID } from "node:crypto";
import { AppendRecord } from "@s2-dev/streamstore";
import type { Position } from "./feed.js";
import { headerOf, ID } from "./stream.js";
import type { Stream } from "./stream.js";

export class Checkpoint {
  readonly #stream: Stream;
  #tail = 0;
  #saved: Position | undefined;

  constructor(stream: Stream) {
    this.#stream = stream;
  }

  async load(): Promise<Position | undefined> {
    const { records, tail } = await this.#stream.read({ tailOffset: 2 });
    this.#tail = tail ?? (records.at(-1)?.seqNum ?? -1) + 1;
    const last = records.findLast((record) => headerOf(record, ID));
    this.#saved = last && JSON.parse(last.body);
    return this.#saved;
  }

  /** Replaces the position that this object has loaded or saved. */
  async save(position: Position): Promise<void> {
    if (position === this.#saved) return;
    const id = randomUUID();
    const records = [
      AppendRecord.string({ headers: [[ID, id]], body: JSON.stringify(position) }),
      AppendRecord.trim(this.#tail),
    ];
    const { isStored } = await this.#stream.append(this.#tail, id, records);
    if (!isStored) {
      throw new Error(
        `Another process has moved the checkpoint ${JSON.stringify(this.#stream.name)}. ` +
          "Run a processor only once at a time.",
      );
    }
    this.#tail += records.length;
    this.#saved = position;
  }
}
