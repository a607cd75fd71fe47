// The events of a feed that match one filter: the newest first, and new ones as they arrive.

import { call, details, follow, read } from "./api.js"
import { refused } from "./containers.js"
import { button, count, empty, h } from "./dom.js"
import { eventRow, isEvent } from "./event.js"
import { open } from "./record.js"
import { endOf, findEarlier } from "./scan.js"

/**
 * @import { Decoded, Source } from "./scan.js"
 * @import { HeaderColumn } from "./column.js"
 */

const SHOWN_MAX = 200
/** Time between two updates of the list. */
const FLUSH_MS = 200

/** A list that runs until the signal of its source ends it. It never has a gap. */
export class EventList {
  /** @type {Parameters<typeof open>[0][]} The newest events that are not shown yet. */
  waiting = []
  /** Number of all events that are not shown yet. */
  arrived = 0
  /** The positions before the list that may have more events. */
  earlier = { first: 0, end: 0 }
  /** @type {{ state: "" | "live" | "reconnecting", why?: string }} */
  connection = { state: "" }
  isPaused = false
  isLoading = true

  /**
   * @param {Source} source
   * @param {HeaderColumn} column
   */
  constructor(source, column) {
    this.source = source
    /** @param {Decoded} record */
    this.row = (record) => eventRow(record, { feed: source.stream, prefix: source.filter?.prefix, column, ontoggle: () => this.update() })
    this.pause = button("Pause", () => (this.isPaused = !this.isPaused), "", { "data-pause": true, title: "Key: p" })
    this.status = h("span", { class: "live", role: "status" })
    this.problem = h("div")
    this.none = empty("No recent events", "New ones that match the filter appear here as they happen.")
    this.list = h("ol", { class: "records events", "aria-label": "Events" })
    const more = () => {
      // New events would push out the old ones.
      this.isPaused = true
      this.loadEarlier()
    }
    this.more = button("Load earlier events", more, "wide")
    this.element = h("div", {}, this.problem, this.none, this.list, this.more)
    this.update()
    const timer = setInterval(() => this.flush(), FLUSH_MS)
    source.signal.addEventListener("abort", () => clearInterval(timer))
    this.run().catch((error) => {
      this.connection = { state: "" }
      this.isLoading = false
      this.problem.replaceChildren(refused(error))
    })
  }

  async run() {
    const { stream, filter, signal } = this.source
    const end = await this.end()
    // Nothing before the first record of a read matches, whether that is an event or only tells a position.
    const { records } = await read(stream, { seq_num: 0, count: 1 }, { filter, signal })
    const first = Number(records[0]?.seq_num ?? end)
    this.earlier = { first, end: first < end ? end : 0 }
    await this.loadEarlier()
    /** @type {(state: "live" | "reconnecting", why?: string) => unknown} */
    const onstate = (state, why) => (this.connection = { state, why })
    onstate("live")
    for await (const { records = [] } of follow(stream, end, { filter, signal, onstate })) {
      // Most events are not decoded until they are shown.
      const events = records.filter((record) => record.headers?.length !== 1 || isEvent(open(record)))
      this.arrived += events.length
      this.waiting = [...this.waiting, ...events].slice(-SHOWN_MAX)
    }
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

  async loadEarlier() {
    this.isLoading = true
    this.update()
    try {
      for await (const { found, rest } of findEarlier(this.source, this.earlier, isEvent)) {
        this.list.append(...found.map(this.row))
        this.earlier.end = rest
      }
    } catch (error) {
      this.problem.replaceChildren(refused(error))
    }
    this.isLoading = false
  }

  isHeld() {
    return this.isPaused || this.list.querySelector(".open") !== null
  }

  flush() {
    if (this.arrived > 0 && !this.isLoading && !this.isHeld()) {
      const isCut = this.list.childElementCount + this.arrived > SHOWN_MAX
      this.list.prepend(...this.waiting.map(open).map(this.row).reverse())
      while (this.list.childElementCount > SHOWN_MAX) this.list.lastChild.remove()
      if (isCut) this.earlier.end = Number(this.list.lastChild.dataset.seq)
      this.waiting = []
      this.arrived = 0
    }
    this.update()
  }

  update() {
    const { state, why } = this.connection
    const held = `${this.isPaused ? "Paused" : "Paused while an event is open"}${this.arrived > 0 ? `, ${count(this.arrived)} new` : ""}`
    const text = this.isLoading ? "Loading…" : { "": "", live: this.isHeld() ? held : "Live", reconnecting: `Reconnecting… ${why}` }[state]
    if (this.status.textContent !== text) this.status.textContent = text
    this.status.dataset.state = this.isHeld() ? "paused" : state
    this.pause.textContent = this.isPaused ? "Resume" : "Pause"
    this.none.hidden = this.isLoading || this.list.hasChildNodes() || this.problem.hasChildNodes()
    this.more.hidden = this.isLoading || this.earlier.end === 0
  }
}
