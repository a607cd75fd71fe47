// Reads the events that match a query. The server finds them in its index, so no others reach the browser.

import { Failure, readEvents } from "./api.js"
import { count, empty, h, visible } from "./dom.js"
import { changeRow } from "./event.js"
import { fieldsOf } from "./json.js"
import { followEvents } from "./live.js"
import { QUERY_HINT, formatQuery, intersection, parseQuery } from "./query.js"
import { decode, row, textOf } from "./record.js"

/**
 * @import { Decoded, Source } from "./scan.js"
 * @import { RowOptions } from "./event.js"
 * @import { Item } from "./query.js"
 */

export const PAGE_SIZE = 100
/** Requests after which the list asks before it goes on. Without an index, many of them may find nothing. */
const REQUESTS_MAX = 20
/** Errors after which the next page would not continue the list. */
const INTERRUPTIONS = new Map([
  ["other_history", "The stream was deleted, restored or recovered since this list began."],
  ["beyond_end", "The stream now ends before the last event of this list."],
  ["events_gone", "The next events have expired or were trimmed since this list began."],
])
/** Finds the query to which a token is limited, in the message that refuses another one. */
const PERMITTED = /only permits the events of the query (\[.*\]): /s
const encoder = new TextEncoder()

/** @param {Failure} error */
function explained(error) {
  const interruption = INTERRUPTIONS.get(error.body?.code)
  return interruption ? new Failure(error.status, interruption, error.body) : error
}

/**
 * The link of a tag or a type lacks what a limited token must add to each query. After its refusal, this goes on to the
 * permitted part of its events. The field then shows the whole query.
 * @param {Item[]} query
 * @param {Failure} refusal
 */
export function narrowLink(query, refusal) {
  const permitted = PERMITTED.exec(refusal.body?.message ?? "")?.[1]
  const [path, search] = location.hash.split("?")
  const address = new URLSearchParams(search)
  if (permitted === undefined || !(address.has("tag") || address.has("type"))) return
  const narrowed = intersection(JSON.parse(permitted), query)
  if (narrowed.length === 0) return
  address.delete("tag")
  address.delete("type")
  address.set("query", formatQuery(narrowed))
  location.replace(`${path}?${address}`)
}

/** The reader of an `EventList` for a query. Each event is the text of its JSON. */
export class Matches {
  hasEarlier = false

  /**
   * @param {Source} source
   * @param {string} text The query as it was typed.
   * @param {RowOptions} view
   */
  constructor(source, text, view) {
    this.source = source
    this.text = text
    this.view = view
  }

  async begin() {
    this.query = parseQuery(this.text)
    try {
      this.unshown = await readEvents(this.source, this.query, { backwards: true, limit: PAGE_SIZE })
    } catch (error) {
      narrowLink(this.query, error)
      throw error
    }
    this.start = { after: this.unshown.head, history: this.unshown.history }
  }

  /** @returns {AsyncGenerator<HTMLElement[]>} */
  async *earlier() {
    let wanted = PAGE_SIZE
    for (let sent = 0; sent < REQUESTS_MAX && wanted > 0; sent += 1) {
      const page = this.unshown ?? (await this.readEarlier(wanted))
      this.unshown = undefined
      this.before = page.next
      this.hasEarlier = page.has_more
      wanted -= page.events.length
      yield page.events.map((/** @type {string} */ event) => this.row(event))
      if (!page.has_more) return
    }
  }

  /** @param {number} limit */
  async readEarlier(limit) {
    try {
      return await readEvents(this.source, this.query, {
        backwards: true,
        limit,
        before: this.before,
        history: this.start.history,
      })
    } catch (error) {
      throw explained(error)
    }
  }

  /** @param {string} position */
  continueBefore(position) {
    this.before = position
    this.hasEarlier = true
  }

  /**
   * @param {import("./events.js").OnState} onstate
   * @returns {AsyncGenerator<string[]>}
   */
  async *later(onstate) {
    try {
      for await (const page of followEvents(this.source, this.query, this.start, onstate)) yield page.events
    } catch (error) {
      throw explained(error)
    }
  }

  /** @param {number[]} positions */
  async readRows(positions) {
    const rows = []
    // Unlike a read from the first position on, a backward read does not fail if that event is gone.
    for (let before = Math.max(...positions) + 1; before > Math.min(...positions);) {
      const range = { backwards: true, before, limit: positions.length }
      const page = await readEvents(this.source, parseQuery(this.text), range)
      rows.push(...page.events.map((/** @type {string} */ event) => this.row(event)))
      if (!page.has_more) break
      before = page.next
    }
    return rows
  }

  /** @param {string} text */
  row(text) {
    const fields = fieldsOf(text)
    const metadata = JSON.parse(fields.get("metadata") ?? "{}")
    if (!fields.has("stream")) {
      const record = toRecord(fields, metadata)
      const marks = this.view.parked.of({
        stream: this.source.stream.name,
        at: record.seqNum,
        timestamp: record.timestamp,
      })
      return row(record, { ...this.view, marks, column: this.view.column.add(record) })
    }
    const {
      "leat-type": type,
      "leat-seq-num": at,
      "leat-next-seq-num": next,
      "leat-timestamp": timestamp,
      ...rest
    } = metadata
    delete rest["leat-incarnation"]
    const record = toRecord(fields, rest)
    const change = {
      ...record,
      type,
      stream: JSON.parse(fields.get("stream")),
      at: Number(at),
      next: Number(next),
      timestamp: BigInt(timestamp),
    }
    return changeRow(record, change, this.source.stream, this.view)
  }

  nothing() {
    if (this.hasEarlier) {
      return empty(
        "No events so far",
        `None matches from position ${count(this.before)} on. Without an index, a stream is searched part by part.`,
      )
    }
    const box = empty(
      "No events",
      `No event ${this.query.map(describe).join(", and none ") || "exists"}. New ones appear here as they arrive.`,
    )
    box.querySelector("p").after(h("small", {}, QUERY_HINT))
    return box
  }
}

/**
 * An item in words, so that the user sees how the query was understood.
 * @param {Item} item
 */
function describe({ tags, types, stream }) {
  const inQuotes = (/** @type {string} */ name) => `“${visible(name)}”`
  const demands = (tags ?? []).map((tag) => `the tag ${inQuotes(tag)}`)
  if (types?.length > 0) demands.push(`the type ${types.map(inQuotes).join(" or ")}`)
  if (stream) demands.push(`the stream ${inQuotes(stream)}`)
  return demands.length > 0 ? `has ${demands.join(" and ")}` : "exists"
}

/**
 * An event in the form of a decoded record. Its data stays as it was written, so that no number is rounded.
 * @param {Map<string, string>} fields
 * @param {Record<string, string>} metadata
 * @returns {Decoded}
 */
function toRecord(fields, metadata) {
  const valueOf = (/** @type {string} */ name) => JSON.parse(fields.get(name) ?? "null")
  const tags = valueOf("tags").map((/** @type {string} */ tag) => ["tag", tag])
  const pairs = [["type", valueOf("type")], ...tags, ["id", valueOf("id")], ...Object.entries(metadata)]
  const dueAt = valueOf("due_at") ?? undefined
  if (dueAt !== undefined) pairs.push(["due at", new Date(dueAt).toISOString()])
  const texts = pairs
    .filter(([, value]) => value !== null)
    .map((pair) => pair.map((/** @type {string} */ text) => encoder.encode(text)))
  const others = (valueOf("metadata_base64") ?? []).map((/** @type {string[]} */ pair) => pair.map(decode))
  const data = fields.has("data") ? encoder.encode(fields.get("data")) : decode(valueOf("data_base64"))
  const command = valueOf("lost") ? { name: "lost", text: "This stands for lost events, which may have matched" } : null
  const timestamp = BigInt(fields.get("timestamp"))
  return {
    seqNum: valueOf("position"),
    timestamp,
    data,
    text: textOf(data),
    headers: [...texts, ...others],
    dueAt,
    command,
  }
}
