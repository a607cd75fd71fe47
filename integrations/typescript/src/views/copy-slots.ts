// Reads the two slots of saved states in which a view keeps its copies.
//
// A slot has a root and any number of further parts. All have the query of the view and the same position, so an
// erasure ends them together. The root holds the first part, so a small copy is one state.

import { createHash } from "node:crypto";
import type { Page } from "../events/pages.js";
import type { Source } from "./source.js";

/** With Base64 and the hashes in a root, this stays below the 380 KiB that every gateway returns. */
export const PART_BYTES = 240 << 10;
export const SLOTS = [0, 1];
/** Others leave a slot alone for this time after a process has marked it as busy. */
export const BUSY_MS = 60_000;

/** The data of a root: a copy, the mark of a process that is saving one, or nothing. */
export type RootData = { first: string; hashes: string[] } | { saver: string; atMs: number } | Record<string, never>;

/** A copy as its root describes it. `page` is the answer that had the root. */
export type Copy = { slot: number; id: string; position: number; first: string; hashes: string[]; page: Page };

/** `saver` is the process for which the slot is busy. */
export type Root = { slot: number; copy?: Copy; saver?: string };

export class BrokenCopy extends Error {}

export class Slots {
  readonly #source: Source;
  readonly #name: string;
  /** For each slot, the id of the last copy that has proved unusable. */
  readonly #rejected = new Map<number, string>();

  constructor(source: Source, name: string) {
    this.#source = source;
    this.#name = name;
  }

  /** Part 0 is the root. Under the plain name, a copy from 0.1.6 may be stored, which has another format. */
  nameOf(slot: number, part = 0): string {
    return `${this.#name}/${slot}/${part}`;
  }

  async root(slot: number, signal: AbortSignal | undefined): Promise<Root> {
    return rootIn(await this.#source.state(this.nameOf(slot), { signal }), slot);
  }

  roots(signal: AbortSignal | undefined): Promise<Root[]> {
    return Promise.all(SLOTS.map((slot) => this.root(slot, signal)));
  }

  /** The copies that may be usable, the newest first. */
  copiesIn(roots: readonly Root[]): Copy[] {
    const copies = roots.flatMap(({ copy }) => (copy && this.#rejected.get(copy.slot) !== copy.id ? [copy] : []));
    return copies.sort((one, other) => other.position - one.position);
  }

  reject({ slot, id }: Copy): void {
    this.#rejected.set(slot, id);
  }

  /** Yields the compressed bytes of a copy. It throws `BrokenCopy` at a part that differs or is missing. */
  async *parts(copy: Copy, signal: AbortSignal | undefined): AsyncGenerator<Buffer, void> {
    yield Buffer.from(copy.first, "base64");
    for (const group of this.furtherParts(1 + copy.hashes.length)) {
      yield* await Promise.all(group.map((part) => this.#part(copy, part, signal)));
    }
  }

  /** Yields the numbers of the parts that follow the root, in the groups in which they travel. */
  *furtherParts(parts: number): Generator<number[], void> {
    let next = 1;
    while (next < parts) {
      const length = Math.min(this.#source.requestsAtOnce, parts - next);
      yield Array.from({ length }, (_, index) => next + index);
      next += length;
    }
  }

  async #part({ slot, hashes }: Copy, part: number, signal: AbortSignal | undefined): Promise<Buffer> {
    const hash = hashes[part - 1];
    const load = async () => (await this.#source.state(this.nameOf(slot, part), { signal })).state;
    // Leat also answers without a state if the store is slow.
    const state = (await load()) ?? (await load());
    if (typeof state?.data !== "string") throw new BrokenCopy(`part ${part} is missing`);
    if (hashOf(state.data) !== hash) throw new BrokenCopy(`part ${part} belongs to another copy`);
    return Buffer.from(state.data, "base64");
  }
}

/** Any writer can have saved anything, which then counts as an empty slot. */
export function rootIn(page: Page, slot: number): Root {
  const { first, hashes, saver, atMs } = Object(page.state?.data);
  if (page.state && typeof first === "string" && Array.isArray(hashes)) {
    const id = hashOf(JSON.stringify([first, hashes]));
    return { slot, copy: { slot, id, position: page.state.position, first, hashes, page } };
  }
  const isBusy = typeof atMs === "number" && Math.abs(Date.now() - atMs) < BUSY_MS;
  return isBusy ? { slot, saver } : { slot };
}

export function hashOf(text: string): string {
  return createHash("sha256").update(text).digest("hex").slice(0, 32);
}
