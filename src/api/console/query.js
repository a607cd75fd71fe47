// The text of a query for events, such as `order:42 type=paid`, and the field in which it is typed.

import { h, visible } from "./dom.js"

/** @typedef {{ types?: string[], tags?: string[], stream?: string }} Item */

export const QUERY_HINT =
  "Write a query like “order:42 type=paid”, with “or” between alternatives. " +
  "A name with spaces or commas needs double quotes."

const KEY = /^(tag|type|stream)=/
/** A name at the start of a text, which is a string of JSON or a word. */
const NAME = /^(?:"(?:[^"\\]|\\.)*"|[^\s,"]+)(?=[\s,]|$)/
const SEPARATORS = /^[\s,]*/
/** Words that are names only in quotes, or after a key. */
const CONJUNCTIONS = ["and", "or"]

/**
 * Takes the first name from a text.
 * @param {string} text
 * @returns {{ name: string, written: string, separator: string, rest: string }}
 */
function firstName(text) {
  const written = NAME.exec(text)?.[0]
  if (written === undefined) {
    const place = text === "" ? "at the end" : `at “${text.slice(0, 40)}”`
    throw new Error(
      `A name is missing ${place}, or its quotes do not match. ` +
        `Write a name with spaces, commas or quotes like "a \\"b\\", c".`,
    )
  }
  const name = written.startsWith('"') ? parseJson(written, `The name ${written}`) : written
  const separator = SEPARATORS.exec(text.slice(written.length))[0]
  return { name, written, separator, rest: text.slice(written.length + separator.length) }
}

/**
 * Parses what a user has typed. `what` names it in the error.
 * @param {string} text
 * @param {string} what
 */
export function parseJson(text, what) {
  try {
    return JSON.parse(text)
  } catch (error) {
    throw new Error(`${what} is not valid JSON: ${error.message}`, { cause: error })
  }
}

/**
 * The names in a text, which are separated by spaces or commas.
 * @param {string} text
 * @returns {string[]}
 */
export function parseNames(text) {
  const names = []
  let rest = text.replace(SEPARATORS, "")
  while (rest !== "") {
    const first = firstName(rest)
    names.push(first.name)
    rest = first.rest
  }
  return names
}

/**
 * The items of a query, which is written in words or in the JSON of the API. The server checks their fields and sizes.
 * @param {string} text
 * @returns {Item[]}
 */
export function parseQuery(text) {
  if (/^\s*[[{]/.test(text)) return [parseJson(text, "The query")].flat()
  /** @type {Item[]} */
  const items = [{}]
  let rest = text.replace(SEPARATORS, "")
  let listKey = "tag"
  while (rest !== "") {
    const givenKey = KEY.exec(rest)?.[1]
    const first = firstName(rest.replace(KEY, ""))
    const key = givenKey ?? listKey
    const word = first.written.toLowerCase()
    const isConjunction = key === "tag" && givenKey === undefined && CONJUNCTIONS.includes(word)
    // An item demands all its names anyway, so “and” adds nothing.
    if (!isConjunction) addName(items.at(-1), key, first.name)
    else if (word === "or") items.push({})
    // A comma without a space continues a list, as in `type=paid,shipped`.
    listKey = first.separator === "," ? key : "tag"
    rest = first.rest
  }
  // An item without names would match all events.
  if (items.some((item) => Object.keys(item).length === 0)) {
    throw new Error("A query needs a tag or a type, also on each side of “or”.")
  }
  return items
}

/**
 * @param {Item} item
 * @param {string} key
 * @param {string} name
 */
function addName(item, key, name) {
  if (key === "tag") item.tags = [...(item.tags ?? []), name]
  else if (key === "type") item.types = [...(item.types ?? []), name]
  else if (item.stream === undefined) item.stream = name
  else throw new Error("An event has only one stream. Put “or” between the streams.")
}

/**
 * A name as a query has it. Characters that cannot be seen are escaped, because a field would hide or drop them.
 * @param {string} name
 */
function quoted(name) {
  const isWord = /^[^\s,"[{][^\s,"]*$/.test(name) && visible(name) === name
  if (isWord && !KEY.test(name) && !CONJUNCTIONS.includes(name.toLowerCase())) return name
  const escaped = (/** @type {string} */ unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`
  return JSON.stringify(name).replace(/(?! )[\p{Cc}\p{Z}\p{Default_Ignorable_Code_Point}]/gu, (found) =>
    found.split("").map(escaped).join(""),
  )
}

/**
 * The text from which `parseQuery` makes these items.
 * @param {Item[]} items
 */
export function formatQuery(items) {
  const texts = items.map(({ tags, types, stream }) => {
    const words = (tags ?? []).map(quoted)
    if (types?.length > 0) words.push(`type=${types.map(quoted).join(",")}`)
    if (stream) words.push(`stream=${quoted(stream)}`)
    return words.join(" ")
  })
  return texts.length === 0 || texts.includes("") ? JSON.stringify(items) : texts.join(" or ")
}

/**
 * The text of the query in an address, which has `query`, or `tag` and `type`. It is empty if there is none.
 * @param {URLSearchParams} address
 */
export function queryIn(address) {
  const tags = address.getAll("tag").filter(Boolean)
  const types = address.getAll("type").filter(Boolean)
  if (tags.length > 0 || types.length > 0) return formatQuery([{ tags, types }])
  // A field would drop the line breaks, and so join the words around them.
  return (address.get("query") ?? "").replace(/[\r\n]+/g, " ").trim()
}

/**
 * The items for the events that match both queries.
 * @param {Item[]} first
 * @param {Item[]} second
 * @returns {Item[]}
 */
export function intersection(first, second) {
  return first.flatMap((one) =>
    second.flatMap((other) => {
      const [own, others] = [one.types ?? [], other.types ?? []]
      const haveTypes = own.length > 0 && others.length > 0
      const types = haveTypes ? own.filter((type) => others.includes(type)) : [...own, ...others]
      const haveOtherStreams = one.stream && other.stream && one.stream !== other.stream
      if ((haveTypes && types.length === 0) || haveOtherStreams) return []
      const tags = [...new Set([...(one.tags ?? []), ...(other.tags ?? [])])]
      return [{ tags, types, stream: one.stream ?? other.stream }]
    }),
  )
}

/**
 * A field for a query.
 * @param {object} [properties]
 * @returns {HTMLInputElement}
 */
export const queryInput = (properties) =>
  h("input", {
    name: "query",
    placeholder: "order:42 type=paid",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    ...properties,
  })

/**
 * The field with which a page searches for events. `onclear` hears when it has become empty.
 * @param {string} value
 * @param {() => void} onclear
 */
export function querySearch(value, onclear) {
  const placeholder = "Tag or type: order:42 type=paid"
  const input = queryInput({
    type: "search",
    class: "query",
    "aria-label": "Query by tag and type",
    title: QUERY_HINT,
    placeholder,
    value,
  })
  input.addEventListener("input", () => input.value || onclear())
  return input
}
