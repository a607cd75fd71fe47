// Shows a record: a line in the list, and its headers and body when it is open.

import { dump, hexOf, hexView, isJson, jsonView, textView } from "./body.js"
import { badge, button, bytes, copy, h, select, time, visible } from "./dom.js"
import { dueMark, dueTimeIn } from "./timers.js"

export const FORMATS = [["auto", "Automatic"], ["json", "JSON"], ["text", "Text"], ["hex", "Hex"]]

const PREVIEW_CHARS = 300
/** Tags in a line. An open record shows all. */
const TAGS_MAX = 6
/** Longest type or tag that a query can name. */
const TERM_BYTES_MAX = 512

const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })
const lenient = new TextDecoder()

export const decode = (base64) => Uint8Array.from(atob(base64 ?? ""), (char) => char.charCodeAt(0))
export const base64Of = (data) => btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join(""))
export const encode = (text) => base64Of(new TextEncoder().encode(text))

/** The text of some bytes, or `null` if they are none. */
export function textOf(data) {
  try {
    const text = strict.decode(data)
    // eslint-disable-next-line no-control-regex
    return /[\u0000-\u0008\u000e-\u001a\u001c-\u001f]/.test(text) ? null : text
  } catch {
    return null
  }
}

/** Decodes a record as it comes from the server. */
export function open({ seq_num, timestamp, headers = [], body }) {
  const data = decode(body)
  const text = textOf(data)
  const pairs = headers.map(([name, value]) => [decode(name), decode(value)])
  return { seqNum: Number(seq_num), timestamp, data, text, headers: pairs, dueAt: dueTimeIn(pairs), command: command(pairs, data) }
}

/** Commands are records whose only header has an empty name. */
export function command(headers, data) {
  if (headers.length !== 1 || headers[0][0].length !== 0) return null
  const name = lenient.decode(headers[0][1])
  if (name === "trim" && data.length === 8) {
    const to = new DataView(data.buffer).getBigUint64(0)
    return { name, text: `Records before ${to} are deleted` }
  }
  if (name === "fence") {
    const token = lenient.decode(data)
    return { name, text: token === "" ? "Appends need no fencing token any more" : `Appends need the fencing token “${token}”` }
  }
  return { name, text: "" }
}

/** Times of clients may be in any unit. Those that cannot be milliseconds are shown as numbers. */
const timeOf = (timestamp) =>
  timestamp > 9e11 && timestamp < 1e13 ? time(Number(timestamp), true) : String(timestamp ?? "")

const preview = ({ data, text }, format) =>
  format === "hex" || text === null
    ? hexOf(data.subarray(0, 48))
    : text.slice(0, PREVIEW_CHARS).replace(/\s+/g, " ")

/** The values of the headers with a name, as far as they are texts that a query can name. */
const terms = (headers, wanted) =>
  headers
    .filter(([name, value]) => value.length <= TERM_BYTES_MAX && lenient.decode(name) === wanted)
    .map(([, value]) => textOf(value))
    .filter(Boolean)

/** Whether a record is an event, which has a type. */
export const hasType = ({ headers }) => terms(headers, "type").length > 0

/** Whether a record without a body has lost it by an erasure. */
export const isErased = (headers) => terms(headers, "leat-erased").includes("true")

/** A type or tag, which leads to the events that have it, if the stream has queries. */
const term = (key, name, linkToTerm) => h(linkToTerm ? "a" : "span", { class: key, href: linkToTerm?.(key, name), title: name }, visible(name))

function tagList(headers, linkToTerm) {
  const tags = [...new Set(terms(headers, "tag"))]
  const one = (tag) => term("tag", tag, linkToTerm)
  return tags.length > 0 && h("div", { class: "tags" }, tags.slice(0, TAGS_MAX).map(one), tags.length > TAGS_MAX && badge(`+${tags.length - TAGS_MAX}`))
}

/**
 * A line of the list. `column` comes before the body, and `marks` after it; `linkToTerm` gives the address
 * of the events with a `tag` or `type`.
 */
export function row(record, { format, column = undefined, marks = undefined, linkToTerm = undefined }) {
  const { seqNum, timestamp, command, headers, data } = record
  const [type] = column?.dataset?.name === "type" ? [] : terms(headers, "type")
  // A click anywhere in the line opens the record. Only its start is a button, because a button cannot contain links.
  const opener = h("button", { type: "button", "aria-expanded": "false" }, h("span", { class: "seq" }, String(seqNum)), h("span", { class: "time" }, timeOf(timestamp)))
  const line = h(
    "div",
    { class: "line" },
    opener,
    type && term("type", type, linkToTerm),
    column,
    command
      ? h("span", { class: "body" }, badge(command.name, "accent"), command.text)
      : h("span", { class: `body${data.length === 0 ? " soft" : ""}` }, data.length > 0 ? preview(record, format) : isErased(headers) ? "erased" : "empty"),
    dueMark(record.dueAt),
    marks,
    headers.length > 0 && !command && badge(headers.length === 1 ? "1 header" : `${headers.length} headers`),
  )
  // The stamp changes if the record is erased, or if another one gets its number.
  const item = h("li", { "data-seq": seqNum, "data-stamp": `${timestamp} ${data.length} ${isErased(headers)}` }, line, tagList(headers, linkToTerm))
  line.addEventListener("click", ({ target }) => {
    if (target.closest("a")) return
    const isOpen = opener.getAttribute("aria-expanded") === "true"
    opener.setAttribute("aria-expanded", String(!isOpen))
    if (isOpen) item.lastChild.remove()
    else item.append(content(record, format))
  })
  return item
}

/**
 * The button that shows and hides the elements of a page with the class `extra`. Only small screens have it, so that
 * their first screen has room for records.
 * @returns {HTMLElement}
 */
export function extrasToggle() {
  const flip = () => toggle.setAttribute("aria-expanded", String(toggle.getAttribute("aria-expanded") === "false"))
  const toggle = button("More", flip, "extras-toggle", { "aria-expanded": "false" })
  return toggle
}

/** Headers and body. */
function content(record, format) {
  const { data, text, headers } = record
  const place = h("div", { class: "value" })
  const render = (as) => place.replaceChildren(body(record, as))
  const initial = format === "auto" ? (text === null ? "hex" : isJson(text) ? "json" : "text") : format
  render(initial)
  const chosen = select(FORMATS.slice(1), { value: initial, "aria-label": "Format of this body", onchange: () => render(chosen.value) })
  const named = headers.map(([name, value]) => h("tr", {}, h("th", { scope: "row" }, lenient.decode(name) || "(empty)"), h("td", {}, textOf(value) ?? hexOf(value))))
  return h(
    "div",
    { class: "open" },
    headers.length > 0 && h("table", { class: "headers" }, h("caption", {}, "Headers"), h("tbody", {}, named)),
    h(
      "div",
      { class: "bar" },
      chosen,
      h("span", { class: "soft" }, bytes(data.length)),
      h("span", { class: "grow" }),
      button("Copy", () => copyBody(record, chosen.value), "quiet"),
    ),
    place,
  )
}

/** Copies a body in the format on screen. Binary data becomes base64, unless it is shown as a text that has all its bytes. */
function copyBody({ data, text }, format) {
  if (text !== null) return copy(format === "hex" ? dump(data) : text)
  const shown = lenient.decode(data)
  const isExact = format !== "hex" && encode(shown) === base64Of(data)
  return isExact ? copy(shown) : copy(base64Of(data), "Copied as base64")
}

function body({ data, text }, format) {
  if (format === "hex") return hexView(data)
  const shown = text ?? lenient.decode(data)
  if (format !== "json") return textView(shown)
  return isJson(shown) ? jsonView(shown) : h("div", {}, h("p", { class: "soft" }, "This is not JSON."), textView(shown))
}
