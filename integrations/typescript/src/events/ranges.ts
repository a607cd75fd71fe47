// Fetches several ranges of positions at once, and returns their pages in order.

import { shared } from "../common/shared.js";
import { isThrottled } from "../http/throttling.js";
import type { Page } from "./pages.js";

/** The size of all pages that wait in a process. */
const WAITING_BYTES_MAX = 16 << 20;
/** A range is a little shorter than a full page, so that it usually takes one request. */
const SHARE_OF_PAGE_MAX = 0.9;
/** The last ranges get shorter, so that their requests end at about the same time. */
const SHARE_OF_PAGE_MIN = 0.3;
const GROWTH_MAX = 2;
const GROWTH_AFTER_EMPTY_PAGE = 8;

/** The positions from `start` up to `end`, which is excluded. */
export type Range = { start: number; end: number };
/** A page, the mark with which it was requested, and its size. */
export type Fetched = { page: Page; since: string | undefined; bytes: number };

/** What a full page is expected to have. */
type PageSize = { positions: number; events: number; bytes: number };

type Plan = {
  whole: Range;
  size: PageSize;
  /** The requests that the process may have beside those of its callers. */
  extraReads: number;
  /** Requests the first page of a range, once. */
  fetch(range: Range, signal: AbortSignal): Promise<Fetched>;
};

/** What a long read takes of the limits. */
type Usage = { extraRequests: number; waitingBytes: number; requestedBytes: number };

/** All long reads of the process share the limits. */
const open = shared("longReads", new Set<{ readonly usage: Usage }>());

/** It reports no error. After a failure it has no page for that place, and the caller sends an ordinary request. */
export class Ranges {
  readonly #plan: Plan;
  readonly #size: PageSize;
  readonly #controller = new AbortController();
  /** The ranges that nobody has requested yet, in order. */
  #free: Range[];
  /** These two have the first position as their key. */
  readonly #running = new Map<number, Promise<void>>();
  readonly #waiting = new Map<number, Fetched>();
  /** The position that the caller needs next. */
  #next: number;
  #extraRequests = 0;
  #waitingBytes = 0;
  #isStopped = false;

  constructor(plan: Plan) {
    this.#plan = plan;
    this.#size = { ...plan.size };
    this.#free = [plan.whole];
    this.#next = plan.whole.start;
    open.add(this);
  }

  /** Whether the process may send another extra request. */
  static hasCapacity(extraReads: number): boolean {
    return !isThrottled() && sumOfOpen("extraRequests") < extraReads;
  }

  get usage(): Usage {
    const requestedBytes = this.#running.size * this.#size.bytes;
    return { extraRequests: this.#extraRequests, waitingBytes: this.#waitingBytes, requestedBytes };
  }

  /** Returns the page that begins at a position, if that is the next one. While it waits, it fetches ranges, too. */
  async take(position: number): Promise<Fetched | undefined> {
    while (position === this.#next && open.has(this)) {
      const fetched = this.#waiting.get(position);
      if (fetched) {
        this.#waiting.delete(position);
        this.#waitingBytes -= fetched.bytes;
        this.#next = endOf(fetched.page);
        this.#startExtraRequests();
        return fetched;
      }
      const request = this.#startRequest() ?? this.#running.get(position);
      if (!request) break;
      this.#startExtraRequests();
      await request;
    }
    return undefined;
  }

  close(): void {
    open.delete(this);
    this.#isStopped = true;
    this.#controller.abort();
  }

  #startExtraRequests(): void {
    while (Ranges.hasCapacity(this.#plan.extraReads)) {
      const request = this.#startRequest();
      if (!request) return;
      this.#extraRequests++;
      void request.then(() => {
        this.#extraRequests--;
        this.#startExtraRequests();
      });
    }
  }

  /** Requests the first free range, if its page will have room. */
  #startRequest(): Promise<void> | undefined {
    const [first] = this.#free;
    if (!first || this.#isStopped) return undefined;
    const expectedBytes = sumOfOpen("waitingBytes") + sumOfOpen("requestedBytes");
    const mayGoAhead = !isThrottled() && expectedBytes + this.#size.bytes <= WAITING_BYTES_MAX;
    if (first.start !== this.#next && !mayGoAhead) return undefined;
    const range = { start: first.start, end: first.start + this.#lengthWithin(first) };
    this.#free.shift();
    this.#giveBack({ start: range.end, end: first.end });
    const request = this.#fetch(range);
    this.#running.set(range.start, request);
    return request;
  }

  #lengthWithin({ start, end }: Range): number {
    const { positions } = this.#size;
    const free = this.#free.reduce((sum, range) => sum + range.end - range.start, 0);
    const { whole, extraReads } = this.#plan;
    const evenShare = (whole.end - whole.start) / (1 + extraReads);
    const fitsOneRound = evenShare <= SHARE_OF_PAGE_MAX * positions;
    const share = fitsOneRound ? evenShare : free / (1 + extraReads);
    const length = Math.min(Math.max(share, SHARE_OF_PAGE_MIN * positions), SHARE_OF_PAGE_MAX * positions);
    return Math.min(Math.ceil(length), end - start);
  }

  async #fetch(range: Range): Promise<void> {
    const fetched = await this.#plan.fetch(range, this.#controller.signal).catch(() => undefined);
    this.#running.delete(range.start);
    if (!fetched || endOf(fetched.page) <= range.start) {
      this.#isStopped = true;
      return;
    }
    const { page, bytes } = fetched;
    this.#learnSize(range, fetched);
    const hasRoom = sumOfOpen("waitingBytes") + bytes <= WAITING_BYTES_MAX;
    if (!hasRoom && range.start !== this.#next) return this.#giveBack(range);
    this.#waiting.set(range.start, fetched);
    this.#waitingBytes += bytes;
    this.#giveBack({ start: endOf(page), end: range.end });
  }

  #learnSize({ start, end }: Range, { page, bytes }: Fetched): void {
    const size = this.#size;
    const count = page.events.length;
    const growth = count === 0 ? GROWTH_AFTER_EMPTY_PAGE : Math.min(size.events / count, GROWTH_MAX);
    size.positions = page.has_more ? positionsOf(page, start) : Math.max(size.positions, growth * (end - start));
    size.bytes = Math.max(size.bytes, bytes);
  }

  #giveBack(range: Range): void {
    if (range.start < range.end) this.#free = [...this.#free, range].sort((one, other) => one.start - other.start);
  }
}

/** The first position that a page does not cover. */
export function endOf({ head }: Page): number {
  return (head ?? -1) + 1;
}

/** The number of positions that have filled a page. Its first event can lie far beyond its start. */
export function positionsOf(page: Page, start: number): number {
  return endOf(page) - (page.events[0]?.position ?? start);
}

function sumOfOpen(amount: keyof Usage): number {
  return [...open].reduce((sum, { usage }) => sum + usage[amount], 0);
}
