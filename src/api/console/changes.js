// Reads the events of a feed that have a prefix and a kind of change.

import { call, details, read } from "./api.js"
import { empty } from "./dom.js"
import { eventRow, isEvent } from "./event.js"
import { follow } from "./live.js"
import { open } from "./record.js"
import { endOf, findEarlier, recordsAt } from "./scan.js"

/**
 * @import { Source } from "./scan.js"
 * @import { RowOptions } from "./event.js"
 * @typedef {Parameters<typeof open>[0]} Encoded
 */

/** The reader of an `EventList` for a feed. */
export class Changes {
  /** The positions before the list that may have more events. */
  range = { first: 0, end: 0 }

  /**
   * @param {Source} source
   * @param {RowOptions} view
   */
  constructor(source, view) {
    this.source = source
    this.view = view
  }

  get hasEarlier() {
    return this.range.end > 0
  }

  async begin() {
    const { stream, ...options } = this.source
    this.start = await this.end()
    // Nothing before the first record of a read matches, whether that is an event or only tells a position.
    const { records } = await read(stream, { seq_num: 0, count: 1 }, options)
    const first = Number(records[0]?.seq_num ?? this.start)
    this.range = { first, end: first < this.start ? this.start : 0 }
  }

  /** The end of the feed or, while it cannot collect, that of its stored events. */
  end() {
    const { stream, signal } = this.source
    return endOf(this.source).catch(async (error) => {
      const stored = error.status >= 500 && (await call("GET", details(stream), { signal }).catch(() => null))
      if (!stored) throw error
      return Number(stored.tail.seq_num)
    })
  }

  /** @returns {AsyncGenerator<HTMLElement[]>} */
  async *earlier() {
    for await (const { found, rest } of findEarlier(this.source, this.range, isEvent)) {
      this.range.end = rest
      yield found.map((record) => eventRow(record, this.source.stream, this.view))
    }
  }

  /** @param {string} position */
  continueBefore(position) {
    this.range.end = Number(position)
  }

  /**
   * @param {import("./events.js").OnState} onstate
   * @returns {AsyncGenerator<Encoded[]>}
   */
  async *later(onstate) {
    const { stream, ...options } = this.source
    for await (const { records = [] } of follow(stream, this.start, { ...options, onstate })) {
      // Most events are not decoded until they are shown.
      yield records.filter((record) => record.headers?.length !== 1 || isEvent(open(record)))
    }
  }

  /** @param {Encoded} record */
  row(record) {
    return eventRow(open(record), this.source.stream, this.view)
  }

  /** @param {number[]} positions */
  async readRows(positions) {
    const records = await recordsAt(this.source, positions)
    return records.filter(isEvent).map((record) => eventRow(record, this.source.stream, this.view))
  }

  nothing() {
    return empty("No recent events", "New ones that match the filter appear here as they happen.")
  }
}
