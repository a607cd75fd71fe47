// Remembers where the erasures of a stream in memory were.

import { Refusal } from "./checks.js";

/** The list is shorter than that of Leat, so that tests soon meet ranges that are too wide. */
const ENTRIES_MAX = 8;
const RANGES_MAX = 4;

type Range = [first: number, last: number];

export function isMark(text: string): boolean {
  return /^[\da-f]{32}$/.test(text);
}

export class Marks {
  readonly #id: string;
  #epoch = 0;
  /** The oldest comes first. Each has the erasures after the entry before it, up to its epoch. */
  readonly #entries: { epoch: number; ranges: Range[] }[] = [];

  constructor(id: string) {
    this.#id = id;
  }

  get current(): string {
    return this.#id + this.#epoch.toString(16).padStart(16, "0");
  }

  advance(erased: readonly number[]): void {
    this.#epoch++;
    if (erased.length === 0) return;
    const ranges = erased.map((position): Range => [position, position]);
    this.#entries.push({ epoch: this.#epoch, ranges: joined(ranges, RANGES_MAX) });
    const [oldest, next] = this.#entries;
    if (!oldest || !next || this.#entries.length <= ENTRIES_MAX) return;
    next.ranges = joined([...oldest.ranges, ...next.ranges], RANGES_MAX);
    this.#entries.shift();
  }

  erasedSince(mark: string): Range[] {
    const since = Number.parseInt(mark.slice(this.#id.length), 16);
    if (!mark.startsWith(this.#id) || since > this.#epoch) {
      throw new Refusal(409, "unknown_mark", "the erasures since this `mark` are not known: read the events again");
    }
    const ranges = this.#entries.filter(({ epoch }) => epoch > since).flatMap((entry) => entry.ranges);
    return joined(ranges, Infinity);
  }
}

/** Sorts ranges, and joins those that touch. While they are too many, it joins those with ever wider gaps, too. */
function joined(ranges: readonly Range[], countMax: number): Range[] {
  const sorted = ranges.toSorted(([one], [other]) => one - other);
  for (let distance = 1; ; distance *= 2) {
    const result: Range[] = [];
    for (const [first, last] of sorted) {
      const previous = result.at(-1);
      if (previous && first - previous[1] <= distance) previous[1] = Math.max(previous[1], last);
      else result.push([first, last]);
    }
    if (result.length <= countMax) return result;
  }
}
