// The matches of a query from a time or position on, the oldest first.

import { Failure, isTemporary, readEvents } from "./api.js"
import { refused } from "./containers.js"
import { button, empty, h } from "./dom.js"
import { PAGE_SIZE, narrowLink } from "./matches.js"
import { parseQuery } from "./query.js"
import { dropRows } from "./stored.js"

const OTHER_HISTORY = "The stream was deleted, restored or recovered since this list began."
const GONE = "Earlier events may have expired or been trimmed. The list begins with the oldest one that is left."

/**
 * Returns a list that loads one page at a time.
 * @param {import("./matches.js").Matches} matches
 * @param {{ from_time?: number, after?: number }} start
 */
export function matchesFrom(matches, start) {
  /** @type {Record<string, unknown>} */
  let range = start
  const gap = h("p", { class: "tools soft", hidden: true }, GONE)
  const list = h("ol", { class: "records", "aria-label": "Events" })
  const note = h("div")
  const more = button("Load more", load, "wide")

  /** Reads the next page. If its start is gone, so are all rows before it, and the list begins anew. */
  async function readPage() {
    const readFrom = (/** @type {object} */ from) =>
      readEvents(matches.source, parseQuery(matches.text), { ...from, limit: PAGE_SIZE })
    try {
      return await readFrom(range)
    } catch (error) {
      if (error.body?.code !== "events_gone") throw error
      const page = await readFrom({ history: range.history })
      list.replaceChildren()
      gap.hidden = false
      return page
    }
  }

  async function load() {
    more.hidden = true
    try {
      const page = await readPage()
      list.append(...page.events.map((/** @type {string} */ event) => matches.row(event)))
      list.classList.toggle("events", list.querySelector(":scope > li > a") !== null)
      range = { after: page.next, history: page.history }
      more.hidden = !page.has_more
      const isEmpty = !page.has_more && !list.hasChildNodes()
      note.replaceChildren(isEmpty ? empty("No matching events", "There are none from this point on.") : "")
    } catch (error) {
      if (error.status === 403) narrowLink(parseQuery(matches.text), error)
      const isOtherHistory = error.body?.code === "other_history"
      note.replaceChildren(refused(isOtherHistory ? new Failure(error.status, OTHER_HISTORY, error.body) : error))
      more.hidden = !(error instanceof Failure && isTemporary(error))
    }
  }

  load()
  return {
    element: h("div", {}, gap, list, note, more),
    /** Where a read begins that gets the rows on screen. */
    readableStart: () => (gap.hidden ? start : {}),
    rows: () => [...list.children],
    readRows: (/** @type {number[]} */ positions) => matches.readRows(positions),
    dropBefore: (/** @type {number} */ first) => dropRows(list, first),
  }
}
