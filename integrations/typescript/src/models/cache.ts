// The states that a client and those from its `forStream` have kept most recently.

import type { Snapshot } from "./fold.js";
import { charactersOf } from "./identity.js";

const STATES_MAX = 10_000;
const CHARACTERS_MAX = 16 << 20;

export class Cache {
  /** The oldest entry comes first. */
  readonly #snapshots = new Map<string, Snapshot>();
  #characters = 0;

  get(key: string): Snapshot | undefined {
    return this.#snapshots.get(key);
  }

  set(key: string, snapshot: Snapshot): void {
    this.delete(key);
    const characters = sizeOf(key, snapshot);
    if (characters > CHARACTERS_MAX) return;
    this.#snapshots.set(key, snapshot);
    this.#characters += characters;
    for (const oldest of this.#snapshots.keys()) {
      if (this.#snapshots.size <= STATES_MAX && this.#characters <= CHARACTERS_MAX) break;
      this.delete(oldest);
    }
  }

  deleteWithPrefix(prefix: string): void {
    for (const key of this.#snapshots.keys()) {
      if (key.startsWith(prefix)) this.delete(key);
    }
  }

  delete(key: string): void {
    const snapshot = this.#snapshots.get(key);
    if (snapshot) this.#characters -= sizeOf(key, snapshot);
    this.#snapshots.delete(key);
  }
}

function sizeOf(key: string, { json, sample }: Snapshot): number {
  return charactersOf([key, json, ...sample.first, ...sample.later, ...sample.types]);
}
