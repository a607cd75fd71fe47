// A list of the records of a stream: the newest first and new ones as they arrive, or those from a position on.

import { read } from "./api.js"
import { button, count, empty, h } from "./dom.js"
import { follow } from "./live.js"
import { open } from "./record.js"
import { recordsAt, scan } from "./scan.js"
import { dropRows } from "./stored.js"

/**
 * @import { Facts } from "./facts.js"
 * @import { Decoded, Source } from "./scan.js"
 */

/** Records that are loaded at once, and the most that are shown while new ones arrive. */
export const PAGE_SIZE = 100
const SHOWN_MAX = 200
/** Time between two updates of the list. */
const FLUSH_MS = 200

/** A list that runs until the signal of its source ends it. It has each record once, and never has a gap. */
export class RecordList {
  /** @type {Parameters<typeof open>[0][]} The newest records that are not shown yet. */
  waiting = []
  /** @type {import("./watcher.js").Connection} */
  connection = { state: "" }
  isPaused = false
  isLoading = true
  /** Whether the last read has stopped before the end of the stream. */
  hasMore = false
  /** The records before this one are known to be gone. */
  first = 0

  /**
   * @param {Source} source
   * @param {{ tail_offset?: number, seq_num?: number, timestamp?: number }} start
   * @param {{ row: (record: Decoded) => HTMLElement, facts: Facts }} view
   */
  constructor(source, start, { row, facts }) {
    this.source = source
    this.start = start
    this.row = row
    this.facts = facts
    this.isLive = start.tail_offset !== undefined
    const togglePause = () => {
      this.isPaused = !this.isPaused
      this.flush()
    }
    this.pause = button("Pause", togglePause, "", { "data-pause": true, title: "Key: p" })
    this.status = h("span", { class: "live", role: "status" })
    this.none = h("div")
    this.list = h("ol", { class: "records", "aria-label": "Records", onclick: () => this.update() })
    this.earlier = button("Load earlier records", () => this.loadEarlier(), "wide")
    this.more = button("Load more records", () => this.loadMore(), "wide")
    const parts = this.isLive ? [this.list, this.earlier] : [this.earlier, this.list, this.more]
    this.element = h("div", {}, this.none, parts)
    this.update()
  }

  /** Loads the first records, and follows the stream if those are its newest. */
  async run() {
    const { stream, ...options } = this.source
    const next = await this.loadPage({ ...this.start, clamp: true })
    if (!this.isLive) return
    const timer = setInterval(() => this.flush(), FLUSH_MS)
    /** @type {import("./events.js").OnState} */
    const onstate = (state, why) => (this.connection = { state, why })
    onstate("live")
    this.update()
    try {
      for await (const { records = [], tail } of follow(stream, next, { ...options, onstate })) {
        // What would not be shown is not decoded either.
        this.waiting = [...this.waiting, ...records].slice(-SHOWN_MAX)
        this.noteEnd(records, tail)
      }
    } finally {
      clearInterval(timer)
    }
  }

  /**
   * Tells the figures how far the stream reaches, and returns the number after a batch.
   * @param {{ seq_num: number }[]} records
   * @param {{ seq_num: number }} [tail]
   */
  noteEnd(records, tail) {
    const next = Number(records.length > 0 ? records.at(-1).seq_num + 1 : (tail?.seq_num ?? 0))
    this.facts.sample(Math.max(next, Number(tail?.seq_num ?? 0), this.facts.tail ?? 0))
    return next
  }

  /** The numbers of the oldest and the newest record on screen. */
  bounds() {
    const ends = [this.list.firstChild, this.list.lastChild].map((row) => Number(row?.dataset.seq))
    return { oldest: Math.min(...ends), newest: Math.max(...ends) }
  }

  /**
   * Adds records that follow those on screen.
   * @param {Decoded[]} records
   */
  addLater(records) {
    const rows = records.filter(({ seqNum }) => seqNum >= this.first).map(this.row)
    if (this.isLive) this.list.prepend(...rows.toReversed())
    else this.list.append(...rows)
    return rows
  }

  /**
   * Adds one batch, and returns the number after it.
   * @param {object} from
   */
  async loadPage(from) {
    const { stream, ...options } = this.source
    const { records, tail } = await read(stream, { ...from, count: PAGE_SIZE }, options)
    this.addLater(records.map(open))
    const next = this.noteEnd(records, tail)
    this.hasMore = records.length > 0 && !tail
    this.isLoading = false
    this.update()
    return next
  }

  loadMore() {
    return this.loadPage({ seq_num: this.bounds().newest + 1 })
  }

  async loadEarlier() {
    // New records would push out the old ones.
    this.isPaused = this.isLive
    const { oldest } = this.bounds()
    const from = Math.max(oldest - PAGE_SIZE, 0)
    // One read may return only the first of these records, if they are large.
    const records = []
    for await (const record of scan(this.source, from, oldest)) records.push(record)
    // The list may have moved on meanwhile.
    if (this.bounds().oldest !== oldest) return
    const rows = records.map(this.row)
    if (this.isLive) this.list.append(...rows.toReversed())
    else this.list.prepend(...rows)
    // A read skips only the records that are gone.
    if (records[0]?.seqNum !== from) this.first = records[0]?.seqNum ?? oldest
    this.update()
  }

  /**
   * Hears that the records before a number are gone, and returns whether that has emptied the list.
   * @param {number} first
   */
  dropBefore(first) {
    this.first = Math.max(this.first, first)
    const isEmptied = dropRows(this.list, first)
    this.update()
    return isEmptied
  }

  rows() {
    return [...this.list.children, ...this.waiting.map(open).map(this.row)]
  }

  /** @param {number[]} positions */
  async readRows(positions) {
    return (await recordsAt(this.source, positions)).map(this.row)
  }

  isHeld() {
    return this.isPaused || this.list.querySelector(".open") !== null
  }

  /** Adds the records that have arrived. An open record stays where it is. */
  flush() {
    if (this.waiting.length > 0 && !this.isHeld()) {
      const rows = this.addLater(this.waiting.map(open))
      this.waiting = []
      // Many at once need no attention each.
      if (rows.length <= 10) for (const added of rows) added.classList.add("new")
      while (this.list.childElementCount > SHOWN_MAX) this.list.lastChild.remove()
    }
    this.facts.show()
    this.update()
  }

  update() {
    const isEmpty = !this.list.hasChildNodes()
    const { oldest, newest } = this.bounds()
    const behind = isEmpty ? this.waiting.length : this.facts.tail - 1 - newest
    this.earlier.hidden = isEmpty || oldest <= this.first
    // A token may not see the details, which have the tail.
    this.more.hidden = isEmpty || !(behind > 0 || (this.hasMore && !this.facts.found))
    const { watcher } = this.source
    const live = watcher.isClosed ? "The stream is closed." : "New records appear here as soon as they are appended."
    const about = this.isLive ? live : "There are none from this position on."
    if (this.isLoading || !isEmpty) this.none.replaceChildren()
    else if (!this.none.textContent.endsWith(about)) this.none.replaceChildren(empty("No records", about))
    const reason = this.isPaused ? "Paused" : "Paused while a record is open"
    const held = behind > 0 ? `${reason}, ${count(behind)} new` : reason
    const { state, text } = watcher.statusOf(this.connection, this.isHeld() && held)
    if (this.status.textContent !== text) this.status.textContent = text
    this.status.dataset.state = state
    this.pause.hidden = !this.isLive || state === "closed"
    this.pause.textContent = this.isPaused ? "Resume" : "Pause"
  }
}
