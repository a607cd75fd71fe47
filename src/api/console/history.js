// Page with the history of an entity: the events of a stream or feed that have one tag.

import { readEvents } from "./api.js"
import { KINDS, crumbs, link, linkTo, refused } from "./containers.js"
import { button, empty, h, plural, visible } from "./dom.js"
import { eraseRecords } from "./erase.js"
import { decode, row, textOf } from "./record.js"

/** @import { Stream } from "./scan.js" */

const PAGE_SIZE = 100
/** Requests after which the page asks before it goes on. Without an index, many of them may find nothing. */
const REQUESTS_MAX = 50
/** Errors after which the next page would not continue the list. */
const INTERRUPTIONS = new Map([
  ["other_history", "The stream was deleted, restored or recovered since this list began."],
  ["beyond_end", "The stream now ends before the last event of this list."],
  ["events_gone", "The next events have expired or were trimmed since this list began."],
])
const encoder = new TextEncoder()

/**
 * `#/basins/{basin}/streams/{name}?tag=…`, or `#/basins/{basin}/feed?name=…&prefix=…&tag=…`
 * @param {Stream} stream
 * @param {URLSearchParams} query
 * @param {"streams" | "feed"} view
 */
export function historyPage(stream, query, view) {
  const tag = query.get("tag")
  const isFeed = view === "feed"
  const filter = isFeed ? { prefix: query.get("prefix") ?? "" } : undefined
  const address = (more) => {
    const all = new URLSearchParams([...query].filter(([name]) => name !== "tag").concat(more))
    return `${isFeed ? link(stream.kind, stream.container, "feed") : linkTo(stream)}${all.size ? `?${all}` : ""}`
  }
  const running = new AbortController()
  const list = h("ol", { class: isFeed ? "records events" : "records", "aria-label": "Events" })
  const [status, note] = [h("span", { class: "soft", role: "status" }), h("div")]
  const more = button("Load more events", load, "wide")
  let after
  let history

  function eventRow(event) {
    const item = row(toRecord(event), { format: "auto", ontoggle: () => {}, linkToTag: (other) => address([["tag", other]]) })
    if (isFeed && event.stream) item.prepend(h("a", { href: linkTo({ ...stream, name: event.stream }), title: event.stream }, visible(event.stream)))
    return item
  }

  async function load() {
    const wanted = list.childElementCount + PAGE_SIZE
    let hasMore = true
    let interruption
    more.hidden = true
    status.textContent = "Loading…"
    note.replaceChildren()
    try {
      for (let sent = 0; hasMore && sent < REQUESTS_MAX && list.childElementCount < wanted; sent += 1) {
        const limit = wanted - list.childElementCount
        const page = await readEvents(stream, { tag, after, history, limit }, { filter, signal: running.signal })
        list.append(...page.events.map(eventRow))
        after = page.next === null ? after : JSON.stringify(page.next)
        history = page.history ?? undefined
        hasMore = page.has_more
      }
      if (!hasMore && !list.hasChildNodes()) note.append(empty("No events", "No event that is kept has this tag."))
    } catch (error) {
      interruption = INTERRUPTIONS.get(error.body?.code)
      note.append(interruption ? h("div", { class: "empty", role: "alert" }, h("p", {}, interruption), button("Start again", reload)) : refused(error))
    }
    status.textContent = `${plural(list.childElementCount, "event")}${hasMore ? " so far" : ""}, the oldest first`
    more.hidden = !hasMore || interruption !== undefined
  }

  function reload() {
    after = undefined
    history = undefined
    list.replaceChildren()
    load()
  }

  const erase = () => eraseRecords(stream, reload, tag)
  load()
  const back = h("a", { href: address([]) }, isFeed ? "Back to the feed" : "Back to all records")
  return {
    title: `${tag} in ${stream.name}`,
    stop: () => running.abort(),
    content: [
      crumbs([KINDS[stream.kind].many, "#/"], [stream.container, link(stream.kind, stream.container)], [stream.name, address([])]),
      h("header", { class: "bar" }, h("h1", { class: "name" }, visible(tag)), h("span", { class: "grow" }), !isFeed && button("Erase…", erase, "danger quiet")),
      h("section", { class: "card" }, h("div", { class: "bar tools" }, status, h("span", { class: "grow" }), back), list, note, more),
    ],
  }
}

/** An event in the form of a decoded record. */
function toRecord(event) {
  const metadata = Array.isArray(event.metadata) ? event.metadata : Object.entries(event.metadata ?? {})
  const pairs = [["type", event.type], ...(event.tags ?? []).map((tag) => ["tag", tag]), ["id", event.id], ...metadata]
  const headers = pairs.filter(([, value]) => value !== undefined && value !== null).map((pair) => pair.map((text) => encoder.encode(text)))
  const data = "data" in event ? encoder.encode(JSON.stringify(event.data)) : decode(event.data_base64)
  const command = event.lost ? { name: "lost", text: "This stands for lost records, which may have had the tag" } : null
  return { seqNum: Number(JSON.stringify(event.position)), timestamp: BigInt(JSON.stringify(event.timestamp)), data, text: textOf(data), headers, command }
}
