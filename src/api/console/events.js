// A list of events: the newest first, earlier ones on demand, and new ones as they arrive.

import { refused } from "./containers.js"
import { button, count, h } from "./dom.js"
import { dropRows } from "./stored.js"

/**
 * @typedef {(state: "live" | "reconnecting", why?: string) => unknown} OnState
 *
 * @typedef {object} Reader Where the events of a list come from.
 * @property {import("./scan.js").Source} source
 * @property {() => Promise<void>} begin Finds the position that divides the earlier events from the later ones.
 * @property {() => AsyncGenerator<HTMLElement[]>} earlier Yields the next rows, the newest first, until it reaches
 *   a limit.
 * @property {boolean} hasEarlier
 * @property {(position: string) => void} continueBefore Hears that the list has dropped the rows before a position.
 * @property {(onstate: OnState) => AsyncGenerator<unknown[]>} later Yields new events, the oldest first.
 * @property {(event: any) => HTMLElement} row Shows one of the new events.
 * @property {(positions: number[]) => Promise<HTMLElement[]>} readRows Reads those rows that still exist.
 * @property {() => HTMLElement} nothing Says why the list is empty.
 */

const SHOWN_MAX = 200
/** Time between two updates of the list. */
const FLUSH_MS = 200

/** A list that runs until the signal of its source ends it. It never has a gap. */
export class EventList {
  /** @type {unknown[]} The newest events that are not shown yet. */
  waiting = []
  /** Number of all events that are not shown yet. */
  arrived = 0
  /** @type {import("./watcher.js").Connection} */
  connection = { state: "" }
  isPaused = false
  isLoading = true
  hasFailed = false
  /** The events before this position are known to be gone. */
  first = 0

  /** @param {Reader} reader */
  constructor(reader) {
    this.reader = reader
    this.pause = button("Pause", () => (this.isPaused = !this.isPaused), "", { "data-pause": true, title: "Key: p" })
    this.status = h("span", { class: "live", role: "status" })
    this.problem = h("div")
    // It stands beside the button that has caused it, which may be far below the top of the list.
    this.loadProblem = h("div")
    this.none = h("div")
    this.list = h("ol", { class: "records", "aria-label": "Events", onclick: () => this.update() })
    const more = () => {
      // New events would push out the old ones.
      this.isPaused = true
      return this.loadEarlier()
    }
    this.more = button("Load earlier events", more, "wide")
    this.element = h("div", {}, this.problem, this.none, this.list, this.loadProblem, this.more)
    this.update()
    const timer = setInterval(() => this.flush(), FLUSH_MS)
    reader.source.signal.addEventListener("abort", () => clearInterval(timer))
    this.run().catch((error) => {
      this.connection = { state: "" }
      this.isLoading = false
      this.hasFailed = true
      this.problem.replaceChildren(refused(error))
    })
  }

  async run() {
    await this.reader.begin()
    await this.loadEarlier()
    /** @type {OnState} */
    const onstate = (state, why) => (this.connection = { state, why })
    onstate("live")
    for await (const events of this.reader.later(onstate)) {
      this.arrived += events.length
      this.waiting = [...this.waiting, ...events].slice(-SHOWN_MAX)
    }
  }

  async loadEarlier() {
    this.isLoading = true
    this.loadProblem.replaceChildren()
    this.update()
    try {
      for await (const rows of this.reader.earlier()) this.list.append(...rows)
      this.none.replaceChildren(this.list.hasChildNodes() ? "" : this.reader.nothing())
    } catch (error) {
      this.loadProblem.replaceChildren(refused(error))
    }
    this.isLoading = false
  }

  /**
   * Hears that the events before a position are gone, and returns whether that has emptied the list.
   * @param {number} first
   */
  dropBefore(first) {
    this.first = first
    return dropRows(this.list, first)
  }

  rows() {
    return [...this.list.children, ...this.waiting.map((event) => this.reader.row(event))]
  }

  /** @param {number[]} positions */
  readRows(positions) {
    return this.reader.readRows(positions)
  }

  isHeld() {
    return this.isPaused || this.list.querySelector(".open") !== null
  }

  flush() {
    if (this.arrived > 0 && !this.isLoading && !this.isHeld()) {
      const isCut = this.list.childElementCount + this.arrived > SHOWN_MAX
      this.list.prepend(...this.waiting.map((event) => this.reader.row(event)).reverse())
      while (this.list.childElementCount > SHOWN_MAX) this.list.lastChild.remove()
      if (isCut) this.reader.continueBefore(this.list.lastChild.dataset.seq)
      // Events may have expired while they waited.
      dropRows(this.list, this.first)
      this.waiting = []
      this.arrived = 0
    }
    this.update()
  }

  update() {
    const reason = this.isPaused ? "Paused" : "Paused while an event is open"
    const held = this.arrived > 0 ? `${reason}, ${count(this.arrived)} new` : reason
    const status = this.reader.source.watcher.statusOf(this.connection, this.isHeld() && held)
    const text = this.isLoading ? "Loading…" : status.text
    if (this.status.textContent !== text) this.status.textContent = text
    this.status.dataset.state = status.state
    this.pause.textContent = this.isPaused ? "Resume" : "Pause"
    this.none.hidden = this.isLoading || this.list.hasChildNodes() || this.problem.hasChildNodes()
    this.more.hidden = this.isLoading || this.hasFailed || !this.reader.hasEarlier
    this.pause.hidden = this.hasFailed
    // The events of a feed have a column for their streams.
    this.list.classList.toggle("events", this.list.querySelector(":scope > li > a") !== null)
  }
}
