// Decodes an event of a feed, and shows it as a row with a link to its stream.

import { linkTo } from "./containers.js"
import { h, visible } from "./dom.js"
import { command, decode, isErased, row, textOf } from "./record.js"

/**
 * @import { Decoded, Stream } from "./scan.js"
 * @import { HeaderColumn } from "./column.js"
 * @import { ParkedMarks } from "./parked.js"
 * @typedef {{
 *   column: HeaderColumn, parked: ParkedMarks, format: string, linkToTerm: (key: string, name: string) => string
 * }} RowOptions
 * @typedef {{
 *   type: string, stream: string, at: number, next: number, timestamp: number | bigint,
 *   headers: Decoded["headers"], data: Decoded["data"]
 * }} FeedEvent
 */

export const TYPES = ["record", "reference", "created", "closed", "deleted", "fence", "trim", "lost"]

const DATA = ',"data":'
const decoder = new TextDecoder("utf-8", { ignoreBOM: true })
const encoder = new TextEncoder()

/**
 * Whether a record is an event. A filtered read also has records that only tell a position.
 * @param {Decoded} record
 */
export const isEvent = ({ headers }) => headers.length !== 1 || decoder.decode(headers[0][0]) !== "leat-type"

/**
 * Whether a repair has put this in the place of a damaged event.
 * @param {Decoded} event
 */
const isPlaceholder = ({ headers, text }) =>
  headers.length === 1 || (headers.length === 0 && text === '{"leat-lost":true}')

/**
 * An event in a basin. Its headers count by their places, because those of the record may have the same names.
 * @param {Decoded} record
 * @returns {FeedEvent}
 */
function fromHeaders({ headers, data }) {
  const [type, stream, , at, timestamp, next] = headers.slice(0, 6).map(([, value]) => decoder.decode(value))
  return {
    type,
    stream,
    at: Number(at),
    next: Number(next),
    timestamp: BigInt(timestamp),
    headers: headers.slice(5),
    data,
  }
}

/**
 * An event in a bucket. `data` is its last field, and is taken as it was written, so that no number is rounded.
 * @param {Decoded} record
 * @returns {FeedEvent}
 */
function fromMessage({ text }) {
  const message = JSON.parse(text)
  const data =
    "data" in message ? encoder.encode(text.slice(text.indexOf(DATA) + DATA.length, -1)) : decode(message.data_base64)
  const { type, stream, timestamp } = message
  return {
    type,
    stream,
    timestamp,
    at: parseInt(message.offset, 16),
    next: parseInt(message.next_offset, 16),
    headers: [],
    data,
  }
}

/**
 * What is shown in place of a body.
 * @param {FeedEvent} event
 * @returns {{ name: string, text: string } | null}
 */
function summary({ type, at, next, headers, data }) {
  if (type === "record" || (type === "reference" && isErased(headers))) return null
  if (type === "reference") return { name: type, text: `Record ${at} is in its stream` }
  if (type === "lost") return { name: type, text: `Records ${at} to ${next - 1} were damaged or gone` }
  return data.length > 0 ? command([[new Uint8Array(), encoder.encode(type)]], data) : { name: type, text: "" }
}

/**
 * @param {Decoded} record
 * @param {Stream} feed
 * @param {RowOptions} options
 * @returns {HTMLElement}
 */
export function eventRow(record, feed, options) {
  if (isPlaceholder(record)) {
    const lost = {
      ...record,
      headers: [],
      command: { name: "lost", text: "This event was damaged, and a repair could not save it" },
    }
    return row(lost, { format: "auto", column: options.column.add(lost) })
  }
  const event = record.headers.length > 0 ? fromHeaders(record) : fromMessage(record)
  return changeRow(record, event, feed, options)
}

/**
 * The row of a record of a feed, whose content is the decoded `event`.
 * @param {Decoded} record
 * @param {FeedEvent} event
 * @param {Stream} feed
 * @param {RowOptions} options
 * @returns {HTMLElement}
 */
export function changeRow(record, event, feed, { column, parked, format, linkToTerm }) {
  const { type, stream, at, timestamp, headers, data } = event
  // The timestamp of the record only says when the event was collected.
  const content = { ...record, timestamp, headers, data, text: textOf(data), command: summary(event) ?? record.command }
  const item = row(content, { format, linkToTerm, column: column.add(content), marks: parked.of(event) })
  const place = ["created", "closed", "deleted"].includes(type) ? "" : `?from=seq&at=${at}`
  item.prepend(h("a", { href: linkTo({ ...feed, name: stream }) + place, title: stream }, visible(stream)))
  return item
}
