// The matches of a query from a time or position on, the oldest first.

import { Failure, readEvents } from "./api.js"
import { refused } from "./containers.js"
import { button, empty, h } from "./dom.js"
import { PAGE_SIZE } from "./matches.js"
import { parseQuery } from "./query.js"

const GONE = "Events from this point on may have expired or been trimmed. Choose a later start, or “First”."

/**
 * Returns a list that loads one page at a time.
 * @param {import("./matches.js").Matches} matches
 * @param {{ timestamp?: number, seq_num?: number }} start
 */
export function matchesFrom(matches, { timestamp, seq_num: position }) {
  /** @type {Record<string, unknown>} */
  let range = { from_time: timestamp, after: position ? position - 1 : undefined }
  const list = h("ol", { class: "records", "aria-label": "Events" })
  const note = h("div")
  const more = button("Load more", load, "wide")

  async function load() {
    more.hidden = true
    try {
      const page = await readEvents(matches.source, parseQuery(matches.text), { ...range, limit: PAGE_SIZE })
      list.append(...page.events.map((/** @type {string} */ event) => matches.row(event)))
      list.classList.toggle("events", list.querySelector(":scope > li > a") !== null)
      range = { after: page.next, history: page.history }
      more.hidden = !page.has_more
      const isEmpty = !page.has_more && !list.hasChildNodes()
      note.replaceChildren(isEmpty ? empty("No matching events", "There are none from this point on.") : "")
    } catch (error) {
      const isGone = error.body?.code === "events_gone"
      note.replaceChildren(refused(isGone ? new Failure(error.status, GONE, error.body) : error))
      more.hidden = isGone
    }
  }

  load()
  return h("div", {}, list, note, more)
}
