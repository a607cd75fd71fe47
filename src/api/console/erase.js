// Dialogs that erase records: the selection, then a preview that must be confirmed.

import { call, inBasin, own } from "./api.js"
import { confirmName, count, dialog, field, h, onThisPage, plural, select, toast, visible } from "./dom.js"
import { isIndefinite } from "./outcome.js"
import { checkProtection } from "./protection.js"
import { QUERY_HINT, parseQuery, queryInput } from "./query.js"

/**
 * @import { Item } from "./query.js"
 * @import { Stream } from "./scan.js"
 */

/** @param {{ records: number, copies: number }} erased */
const amount = ({ records, copies }) =>
  `${plural(records, "record")} and ${count(copies)} ${copies === 1 ? "copy" : "copies"}`

/** @param {Stream} stream */
const reach = (stream) =>
  `This covers only the stream “${visible(stream.name)}”, and the copies of its records in the feed and among ` +
  "parked events. Other streams keep their records, even those with the same tags."

/** The page may show the matches only from a date or position on. */
const WHOLE_STREAM = "A query covers the whole stream, whatever date or position the page shows."

const EVERYBODY = "The query, or one of its alternatives, names no tag. It erases the matching events of every entity."

/**
 * Whether the server demands `confirm_all` for a query.
 * @param {Item[]} query
 */
const coversEverybody = (query) => query.length === 0 || query.some(({ tags, stream }) => !tags?.length && !stream)

/** The words of the console for refusals that advise a field of the request. */
const REFUSALS = new Map([
  [
    "`copies_only`",
    "This stream holds only copies. Erase the records in their own streams, which erases these copies, too. " +
      "That also works for a deleted stream, which you can open by name.",
  ],
  ["`positions`", "This stream is encrypted, which hides its types and tags. Select its records by sequence numbers."],
])

/**
 * Asks which records of a stream are to be erased.
 * @param {Stream} stream
 * @param {() => void} done
 * @param {string} query The query that the dialog proposes, or an empty text.
 */
export async function eraseRecords(stream, done, query) {
  await onThisPage(checkProtection(stream, "erasure"))
  const fields = {
    query: field(
      "Query",
      queryInput({ value: query, required: true, placeholder: "customer:7" }),
      `${WHOLE_STREAM} ${QUERY_HINT}`,
    ),
    positions: field(
      "Numbers",
      h("input", { name: "positions", required: true, autocomplete: "off" }),
      "For example “3, 41, 42”",
    ),
  }
  const place = h("div", {}, fields.query)
  const onchange = () => place.replaceChildren(fields[kind.value])
  const kind = select(
    [
      ["query", "by tag and type"],
      ["positions", "by sequence numbers"],
    ],
    { onchange },
  )
  const content = [h("p", {}, reach(stream)), field("Select records", kind), place]
  /** @param {FormData} data */
  const submit = (data) => {
    const value = String(data.get(kind.value))
    if (kind.value === "query") return previewErasure(stream, { query: parseQuery(value) }, done)
    if (!/^[\s,]*\d[\d\s,]*$/.test(value)) throw new Error("Enter whole numbers, with commas or spaces between them.")
    return previewErasure(stream, { positions: value.match(/\d+/g).map(Number) }, done)
  }
  const options = { label: "Preview", submit }
  return dialog("Erase records", content, options)
}

/**
 * Names with their numbers of records, the largest first, and notes below them.
 * @param {string} title
 * @param {Record<string, number> | undefined} counts
 * @param {string[]} notes
 */
function tally(title, counts, notes) {
  const entries = Object.entries(counts ?? {}).sort(([, one], [, other]) => other - one)
  if (entries.length === 0 && notes.length === 0) return []
  const items = entries.map(([name, number]) =>
    h("li", {}, h("code", {}, visible(name)), " ", h("span", { class: "number" }, count(number))),
  )
  // A long list scrolls, which a keyboard must be able to do too.
  const list = h("ul", { "aria-label": title, tabindex: 0 }, items)
  return [
    h(
      "div",
      { class: "tally" },
      h("h3", {}, title),
      entries.length > 0 && list,
      notes.length > 0 && h("small", {}, notes.join(" ")),
    ),
  ]
}

/**
 * What a dry run says about the events that it has found.
 * @param {{
 *   types?: Record<string, number>, has_more_types?: boolean,
 *   other_tags?: Record<string, number>, has_more_tags?: boolean
 * }} found
 */
function consequences(found) {
  const typeNotes = found.has_more_types ? ["There are more types than these."] : []
  const tagNotes = found.has_more_tags ? ["There are more tags than these."] : []
  if (found.has_more_tags || Object.keys(found.other_tags ?? {}).length > 0) {
    tagNotes.push(
      "The entities with these tags lose the data of the events, too. " +
        "To spare them, erase only the types with personal data.",
    )
  }
  return [...tally("Types", found.types, typeNotes), ...tally("Other tags of these events", found.other_tags, tagNotes)]
}

/**
 * Counts what a selection would erase, and erases it after a confirmation. Fails if there is nothing.
 * @param {Stream} stream
 * @param {{ query: Item[] } | { positions: number[] }} selection
 * @param {() => void} done
 */
async function previewErasure(stream, selection, done) {
  const isForAll = "query" in selection && coversEverybody(selection.query)
  const send = (/** @type {object} */ options) =>
    call("POST", `${own(stream)}/erase`, { json: { ...selection, ...options }, headers: inBasin(stream) })
  const found = await onThisPage(send({ dry_run: true })).catch((error) => {
    const [, advice] = [...REFUSALS].find(([name]) => error.status === 422 && error.message.includes(name)) ?? []
    throw advice ? new Error(advice) : error
  })
  if (found.is_complete && found.records + found.copies === 0) {
    throw new Error("There is nothing to erase: no such record has content.")
  }
  const progress = h("span", { role: "status" })
  const warning = [
    h("strong", {}, `This erases ${found.is_complete ? "" : "at least "}${amount(found)} for good.`),
    "query" in selection && ` ${WHOLE_STREAM}`,
    " Their bodies and metadata go. Their positions, times, types, tags and ids stay. ",
    progress,
  ]
  let hasBegun = false
  const erase = async () => {
    try {
      // The user has typed the name, below the notice about such a query.
      const confirmed = isForAll ? { confirm_all: true } : {}
      let erased = await send(confirmed)
      while (!erased.is_complete) {
        hasBegun = true
        progress.textContent = `Erased so far: ${amount(erased)}.`
        erased = await send(confirmed)
      }
      toast(`Erased ${amount(erased)}`)
    } catch (error) {
      hasBegun ||= isIndefinite(error)
      if (!hasBegun) throw error
      const outcome = `It is unknown how much of “${visible(stream.name)}” is erased.`
      throw new Error(`${outcome} Repeat the erasure to complete it. The cause: ${error.message}`, { cause: error })
    } finally {
      done()
    }
  }
  const box = confirmName("Erase these records?", warning, stream.name, erase, "Erase")
  const notices = isForAll ? [h("p", { class: "notice" }, EVERYBODY)] : []
  box.querySelector("p").after(...notices, h("p", {}, reach(stream)), ...consequences(found))
}
