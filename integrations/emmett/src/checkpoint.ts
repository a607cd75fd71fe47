// The position of one processor in the feed, stored in a stream of its own.
//
// Several basins can keep their checkpoints in one place, and a position means nothing in the feed of another basin. So
// a checkpoint names its basin.

import { randomUUID } from "node:crypto";
import { AppendRecord } from "@s2-dev/streamstore";
import type { Position } from "./feed.js";
import { headerOf, ID } from "./stream.js";
import type { Stream } from "./stream.js";

export class Checkpoint {
  readonly #stream: Stream;
  readonly #basin: string;
  #tail = 0;
  #saved: Position | undefined;

  /** `basin` is the one whose feed the processor reads. */
  constructor(stream: Stream, basin: string) {
    this.#stream = stream;
    this.#basin = basin;
  }

  async load(): Promise<Position | undefined> {
    const { records, tail } = await this.#stream.read({ tailOffset: 2 });
    this.#tail = tail ?? (records.at(-1)?.seqNum ?? -1) + 1;
    const last = records.findLast((record) => headerOf(record, ID));
    const { basin = this.#basin, ...position } = last ? JSON.parse(last.body) : {};
    if (basin !== this.#basin) {
      throw new Error(
        `The checkpoint ${JSON.stringify(this.#stream.name)} belongs to the basin ${basin}, not to ${this.#basin}. ` +
          "Give each basin its own checkpointBasin, or its own processorId.",
      );
    }
    this.#saved = last && position;
    return this.#saved;
  }

  /** Replaces the position that this object has loaded or saved. */
  async save(position: Position): Promise<void> {
    if (position === this.#saved) return;
    const id = randomUUID();
    const records = [
      AppendRecord.string({ headers: [[ID, id]], body: JSON.stringify({ ...position, basin: this.#basin }) }),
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
