// The dialog with the timers that a subscription has yet to deliver, the earliest first.

import { call } from "./api.js"
import { linkTo } from "./containers.js"
import { badge, button, dialog, h, plural, time, visible } from "./dom.js"

/**
 * @import { Stream } from "./scan.js"
 * @typedef {{ position: number, type: string | null, tags: string[], due_at: number, erased?: boolean }} Timer
 */

const PAGE_SIZE = 50
/** Requests after which the list asks before it goes on. In a long stream, many of them may find nothing. */
const REQUESTS_MAX = 50

/**
 * @param {Timer} timer
 * @param {Stream} stream
 */
function timerRow({ position, type, tags, due_at, erased }, stream) {
  const event = h("a", { href: `${linkTo(stream)}?from=seq&at=${position}` }, `${position} ${visible(type ?? "")}`)
  return h(
    "tr",
    {},
    h("td", {}, time(due_at), " ", due_at < Date.now() && badge("overdue", "warn")),
    h("td", {}, event, erased && badge("erased"), h("div", { class: "soft" }, tags.map(visible).join(", "))),
  )
}

/**
 * @param {string} name The name of the subscription.
 * @param {string} path The path of the subscription.
 * @param {Stream} stream The stream that it follows.
 */
export function showWaitingTimers(name, path, stream) {
  const running = new AbortController()
  const rows = h("tbody")
  const titles = ["Due, in local time", "Event"].map((title) => h("th", { scope: "col" }, title))
  const table = h("table", { class: "timers", hidden: true }, h("thead", {}, h("tr", {}, titles)), rows)
  const status = h("p", { role: "status" })
  const more = button("Load more", load)
  /** @type {string | null | undefined} It is `null` at the end of the list. */
  let cursor

  async function addRows() {
    let limit = PAGE_SIZE
    for (let sent = 0; sent < REQUESTS_MAX && limit > 0 && cursor !== null; sent += 1) {
      /** @type {{ timers: Timer[], cursor: string | null }} */
      const page = await call("GET", `${path}/timers`, { query: { cursor, limit }, signal: running.signal })
      rows.append(...page.timers.map((timer) => timerRow(timer, stream)))
      table.hidden = !rows.hasChildNodes()
      limit -= page.timers.length
      cursor = page.cursor
    }
  }

  async function load() {
    more.disabled = true
    status.className = "soft"
    status.textContent = "Searching…"
    try {
      await addRows()
      const found = plural(rows.childElementCount, "timer")
      status.textContent = cursor === null ? `${found} in all.` : `${found} so far. More may wait.`
    } catch (error) {
      status.className = "problem"
      status.textContent = error.message
    }
    more.disabled = false
    more.hidden = cursor === null
  }

  const box = dialog(`Waiting timers of ${name}`, [table, status], { close: "Close", extra: more })
  box.addEventListener("close", () => running.abort())
  load()
}
