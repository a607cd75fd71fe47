// Saves JSON Lines: records in the format of `leat export`, or the events of a query.

import { Failure, call, details, isDurable, readEvents } from "./api.js"
import { bytes, check, dialog, field, h, onThisPage, plural, time, toast } from "./dom.js"
import { fieldsOf } from "./json.js"
import { parseQuery } from "./query.js"
import { base64Of } from "./record.js"
import { endOf, numberAt, scan } from "./scan.js"
import { containing } from "./search.js"

/**
 * @import { Decoded, Source, Stream } from "./scan.js"
 * @typedef {{ from: number, last: number }} Range
 * @typedef {AsyncGenerator<{ position: number, text: string }>} Lines
 */

/** The browser holds the file in memory. */
const FILE_BYTES_MAX = 256 * 2 ** 20
const exact = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })

/** @param {Uint8Array[]} parts */
function encodingOf(parts) {
  try {
    return parts.some((part) => exact.decode(part).includes("\0")) ? "base64" : "text"
  } catch {
    return "base64"
  }
}

/** @type {Record<string, (data: Uint8Array) => string>} */
const ENCODERS = {
  text: (data) => exact.decode(data),
  base64: base64Of,
}

/**
 * @param {Decoded} record
 * @param {string} stream
 * @param {string} [content_type]
 */
function line({ seqNum, timestamp, headers, data }, stream, content_type) {
  const [headers_encoding, body_encoding] = [encodingOf(headers.flat()), encodingOf([data])]
  const content = {
    headers: headers.map((pair) => pair.map(ENCODERS[headers_encoding])),
    body: ENCODERS[body_encoding](data),
  }
  const rest = JSON.stringify({ ...content, headers_encoding, body_encoding, content_type })
  // The timestamp may be a BigInt, which `JSON.stringify` refuses.
  return `{"stream":${JSON.stringify(stream)},"seq_num":${seqNum},"timestamp":${timestamp},${rest.slice(1)}\n`
}

/**
 * Yields the records of a range that contain a text, or fails if they are incomplete.
 * @param {Source} source
 * @param {Range} range
 * @param {string} text
 * @returns {Lines}
 */
async function* recordLines(source, { from, last }, text) {
  const { stream, signal } = source
  const end = Math.min(last + 1, await endOf(source))
  const contentType = isDurable(stream)
    ? (await call("GET", details(stream), { signal })).durable.content_type
    : undefined
  const matches = containing(text)
  let next
  for await (const record of scan(source, from, end)) {
    if (next !== undefined && record.seqNum !== next) break
    next = record.seqNum + 1
    if (text !== "" && !matches(record)) continue
    yield { position: record.seqNum, text: line(record, stream.name, contentType) }
  }
  if (next !== undefined && next < end) {
    throw new Error(`Record ${next} was removed during the download. Nothing was saved.`)
  }
}

/**
 * Yields the events of a range that match a query, the oldest first, or fails if they are incomplete.
 * @param {Source} source
 * @param {Range} range
 * @param {import("./query.js").Item[]} query
 * @returns {Lines}
 */
async function* eventLines(source, { from, last }, query) {
  // The download ends where the stream ends now, however fast it grows.
  const { head, history } = await readEvents(source, query, { backwards: true, limit: 1 })
  if (head === null || from > head) return
  const before = Math.min(last, head) + 1
  let after = await cursorBefore(source, query, from)
  for (let hasMore = from < before; hasMore;) {
    const page = await readEvents(source, query, { after, before, history })
    for (const event of page.events) {
      // Data can have line breaks between its values.
      yield { position: Number(fieldsOf(event).get("position")), text: `${event.replace(/[\r\n]/g, " ")}\n` }
    }
    after = page.next
    hasMore = page.has_more
  }
}

/**
 * The `after` of a read that begins at a position, or nothing if the stream begins later. The `oldest` of a page
 * does not show that, because it is 0 for a feed that was built again.
 * @param {Source} source
 * @param {import("./query.js").Item[]} query
 * @param {number} position
 */
async function cursorBefore(source, query, position) {
  if (position === 0) return undefined
  const after = position - 1
  try {
    await readEvents(source, query, { after, before: position + 1, limit: 1 })
    return after
  } catch (error) {
    if (error instanceof Failure && error.body.code === "events_gone") return undefined
    throw error
  }
}

/**
 * Asks for a range and saves its lines.
 * @param {Stream} stream
 * @param {{ noun: string, about: string, extra?: HTMLElement, from: number, fromTime?: number }} form `from` is the
 *   proposed start, which may stand for a time.
 * @param {(range: Range, signal: AbortSignal, data: FormData) => Lines} lines
 */
function save(stream, { noun, about, extra, from, fromTime }, lines) {
  const running = new AbortController()
  const progress = h("p", { class: "soft" }, about)
  const content = [
    field(
      "From sequence number",
      h("input", { type: "number", min: 0, name: "from", placeholder: "first", value: from || "" }),
      fromTime !== undefined && `The ${noun}s since ${time(fromTime)} begin at number ${from}.`,
    ),
    field("Up to and including", h("input", { type: "number", min: 0, name: "last", placeholder: "last" })),
    extra,
    progress,
  ]
  /** @param {FormData} data */
  const submit = async (data) => {
    const range = { from: Number(data.get("from")), last: Number(data.get("last") || Infinity) }
    const all = []
    let size = 0
    for await (const { position, text } of lines(range, running.signal, data)) {
      size += text.length
      if (size > FILE_BYTES_MAX) {
        throw new Error(
          `This is more than ${bytes(FILE_BYTES_MAX)}. End before number ${position}, or use “leat export”.`,
        )
      }
      all.push(text)
      if (all.length % 100 === 0) progress.textContent = `${plural(all.length, noun)} read`
    }
    if (all.length === 0) throw new Error(`There are no such ${noun}s.`)
    const href = URL.createObjectURL(new Blob(all, { type: "application/jsonl" }))
    h("a", { href, download: `${stream.name}.jsonl` }).click()
    setTimeout(() => URL.revokeObjectURL(href), 60_000)
    toast(`Downloaded ${plural(all.length, noun)}`)
  }
  const box = dialog("Download as JSON Lines", content, { label: "Download", submit })
  box.addEventListener("close", () => running.abort())
}

/**
 * Saves records. `text` is that of the search on screen, or empty, and `start` is where the page begins.
 * @param {Source} source
 * @param {{ text: string, start: Parameters<typeof numberAt>[1] }} shown
 */
export async function download(source, { text, start }) {
  const about = `The file has the format of “leat export”.${source.key ? " It is not encrypted." : ""}`
  const extra =
    text === "" ? undefined : check(`Only records that contain “${text}”`, { name: "matching", checked: true })
  const from = await onThisPage(numberAt(source, start))
  save(source.stream, { noun: "record", about, extra, from, fromTime: start.timestamp }, (range, signal, data) =>
    recordLines({ ...source, signal }, range, data.has("matching") ? text : ""),
  )
}

/**
 * The first position from which on all matches of a query have at least this timestamp.
 * @param {Source} source
 * @param {import("./query.js").Item[]} query
 * @param {number} from_time
 */
async function positionAt(source, query, from_time) {
  const { events, next } = await readEvents(source, query, { from_time, limit: 1 }).catch((error) => {
    // All events that a trim or the retention has left are from that time on.
    if (error.body?.code === "events_gone") return readEvents(source, query, { limit: 1 })
    throw error
  })
  return events.length > 0 ? Number(fieldsOf(events[0]).get("position")) : (next ?? -1) + 1
}

/**
 * Saves the events that match the text of a query. `start` is where the page begins.
 * @param {Source} source
 * @param {string} text
 * @param {{ from_time?: number, after?: number }} start
 */
export async function downloadEvents(source, text, { from_time: fromTime, after = -1 } = {}) {
  const about = "The file has the events that match the query, the oldest first, as the route “/events” gives them."
  const query = parseQuery(text)
  const from = fromTime === undefined ? after + 1 : await onThisPage(positionAt(source, query, fromTime))
  save(source.stream, { noun: "event", about, from, fromTime }, (range, signal) =>
    eventLines({ ...source, signal }, range, query),
  )
}
