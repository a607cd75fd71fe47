// Writes one copy into a slot, beside other processes that do the same.

import { open, stat } from "node:fs/promises";
import type { FileHandle } from "node:fs/promises";
import type { Query } from "../common/types.js";
import { hasCode } from "../errors.js";
import type { Client } from "../events/client.js";
import { BrokenCopy, BUSY_MS, hashOf, PART_BYTES, SLOTS } from "./copy-slots.js";
import type { Copy, Root, RootData, Slots } from "./copy-slots.js";
import type { Source } from "./source.js";
import type { Checkpoint } from "./tables.js";

/** Limits the slots that an upload loses to others, and the editions that it tries for one state. */
const ATTEMPTS_MAX = 3;
const RENEW_AFTER_MS = BUSY_MS / 3;

/** `saver` identifies this process in the slots that it marks as busy. */
export type Destination = { client: Client; query: Query; source: Source; slots: Slots; saver: string };

/** `knownPosition` is that of the last copy that this process has known, which an erasure may have ended. */
export type Purpose = { isProgress: boolean; knownPosition: number };

/** Its methods fail with `other_edition` if an erasure has touched the tables of its checkpoint. */
export class Upload {
  readonly #destination: Destination;
  readonly #checkpoint: Checkpoint;
  readonly #signal: AbortSignal | undefined;
  #edition: string | undefined;
  #markedAtMs = 0;
  /** Only a small copy is not worth the wait for a retry. */
  #retries = true;

  constructor(destination: Destination, checkpoint: Checkpoint, edition: string | undefined, signal?: AbortSignal) {
    this.#destination = destination;
    this.#checkpoint = checkpoint;
    this.#edition = edition;
    this.#signal = signal;
  }

  async emptySlots(): Promise<void> {
    for (const slot of SLOTS) await this.#put(slot, 0, {});
  }

  /** Saves a compressed file, unless a slot has a copy that is as new. With `busy`, it has left that to others. */
  async save(path: string, purpose: Purpose): Promise<"saved" | "busy"> {
    const parts = Math.ceil((await stat(path)).size / PART_BYTES);
    const file = await open(path);
    try {
      return await (parts > 1 ? this.#saveInParts(file, parts, purpose) : this.#saveWhole(file, purpose));
    } finally {
      await file.close();
    }
  }

  /** One state replaces another at once, so nothing has to be spared. But progress can belong to a large view. */
  async #saveWhole(file: FileHandle, { isProgress }: Purpose): Promise<"saved" | "busy"> {
    const { slots, saver } = this.#destination;
    const roots = isProgress ? await slots.roots(this.#signal) : [{ slot: 0 }];
    if (this.#isAsNew(slots.copiesIn(roots)[0])) return "saved";
    const slot = roots.find((root) => isOpenTo(saver, root))?.slot;
    if (slot === undefined) return "busy";
    this.#retries = false;
    await this.#put(slot, 0, { first: await partOf(file, 0), hashes: [] });
    return "saved";
  }

  #isAsNew(copy: Copy | undefined): boolean {
    return copy !== undefined && copy.position >= Number(this.#checkpoint.position);
  }

  /** A process that has lost its slot may have damaged the copy of the winner, so it looks at both slots again. */
  async #saveInParts(file: FileHandle, parts: number, { knownPosition }: Purpose): Promise<"saved" | "busy"> {
    const { slots, saver } = this.#destination;
    for (let attempts = 0; attempts < ATTEMPTS_MAX; attempts++) {
      const roots = await slots.roots(this.#signal);
      const spared = await this.#newestWhole(roots);
      if (this.#isAsNew(spared)) return "saved";
      const slot = freeSlot(roots, spared, saver, knownPosition);
      if (slot === undefined) break;
      if (!(await this.#fill(slot, file, parts))) continue;
      // Each new process would get that small copy first, with a page of events that it does not need.
      if (spared?.hashes.length === 0 && spared.slot < slot) await this.#put(spared.slot, 0, {});
      return "saved";
    }
    return "busy";
  }

  /** Only its parts show whether a copy is whole, because saves have no condition. */
  async #newestWhole(roots: readonly Root[]): Promise<Copy | undefined> {
    const { slots } = this.#destination;
    for (const copy of slots.copiesIn(roots)) {
      try {
        for await (const part of slots.parts(copy, this.#signal)) void part;
        return copy;
      } catch (error) {
        if (!(error instanceof BrokenCopy)) throw error;
        slots.reject(copy);
      }
    }
    return undefined;
  }

  /** Returns whether the slot has stayed with this process until it had the whole copy. */
  async #fill(slot: number, file: FileHandle, parts: number): Promise<boolean> {
    const hashes: string[] = [];
    const putPart = async (part: number) => {
      const data = await partOf(file, part);
      hashes[part - 1] = hashOf(data);
      await this.#put(slot, part, data);
    };
    await this.#markBusy(slot);
    if (!(await this.#isOwn(slot))) return false;
    for (const group of this.#destination.slots.furtherParts(parts)) {
      // The wall clock also shows the time for which a function was frozen.
      if (Math.abs(Date.now() - this.#markedAtMs) >= RENEW_AFTER_MS) {
        if (!(await this.#isOwn(slot))) return false;
        await this.#markBusy(slot);
      }
      const puts = group.map(putPart);
      // A request that outlasts its upload could damage the next one.
      await Promise.allSettled(puts);
      await Promise.all(puts);
    }
    if (!(await this.#isOwn(slot))) return false;
    await this.#put(slot, 0, { first: await partOf(file, 0), hashes });
    return true;
  }

  #markBusy(slot: number): Promise<void> {
    this.#markedAtMs = Date.now();
    return this.#put(slot, 0, { saver: this.#destination.saver, atMs: this.#markedAtMs });
  }

  async #isOwn(slot: number): Promise<boolean> {
    const { slots, saver } = this.#destination;
    const root = await slots.root(slot, this.#signal);
    return root.saver === saver;
  }

  async #put(slot: number, part: number, data: RootData | string): Promise<void> {
    const { slots, source } = this.#destination;
    for (let attempts = 1; ; attempts++) {
      try {
        return await this.#send(slots.nameOf(slot, part), data);
      } catch (error) {
        if (!hasCode(error, "other_edition") || attempts === ATTEMPTS_MAX) throw error;
        const edition = await source.editionIfUntouched(this.#checkpoint, { signal: this.#signal });
        if (edition === undefined) throw error;
        this.#edition = edition;
      }
    }
  }

  async #send(name: string, data: RootData | string): Promise<void> {
    const { client, query } = this.#destination;
    const body = JSON.stringify({ name, query, position: this.#checkpoint.position, edition: this.#edition, data });
    const parameters = { basin: client.options.basin };
    const request = { method: "PUT", path: `${client.path}/state`, parameters, body, signal: this.#signal } as const;
    if (this.#retries) return void (await client.connection.call(request));
    const failure = await client.connection.sendOptional(request);
    if (failure) throw failure;
  }
}

/**
 * A slot that neither has the copy to spare, nor is busy for another process. If there is none, a copy gives way that
 * is older than one which has existed: it can be early progress, which outlives most erasures.
 */
export function freeSlot(
  roots: readonly Root[],
  spared: Copy | undefined,
  saver: string,
  knownPosition: number,
): number | undefined {
  const free = roots.find((root) => root.slot !== spared?.slot && isOpenTo(saver, root));
  if (free) return free.slot;
  return spared && spared.position < knownPosition ? spared.slot : undefined;
}

function isOpenTo(saver: string, root: Root): boolean {
  return (root.saver ?? saver) === saver;
}

async function partOf(file: FileHandle, part: number): Promise<string> {
  const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(PART_BYTES), 0, PART_BYTES, part * PART_BYTES);
  return buffer.toString("base64", 0, bytesRead);
}
