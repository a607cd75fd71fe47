// Dialogs that erase records: the selection, then a preview that must be confirmed.

import { call, inBasin, own } from "./api.js"
import { confirmName, count, dialog, field, h, plural, select, toast } from "./dom.js"

/** @import { Stream } from "./scan.js" */

/** @param {{ records: number, copies: number }} erased */
const amount = ({ records, copies }) => `${plural(records, "record")} and ${count(copies)} ${copies === 1 ? "copy" : "copies"}`

/**
 * Asks which records of a stream are to be erased.
 * @param {Stream} stream
 * @param {() => void} done
 */
export function eraseRecords(stream, done) {
  const kind = select([["tag", "by a tag"], ["positions", "by sequence numbers"]], { name: "kind" })
  const text = h("input", { name: "text", required: true, autocomplete: "off", spellcheck: "false" })
  const content = [field("Select records", kind), field("Tag or numbers", text, "For example “customer:7”, or “3, 41, 42”")]
  /** @param {FormData} data */
  const submit = (data) => {
    const value = String(data.get("text"))
    if (data.get("kind") === "tag") return previewErasure(stream, { query: [{ tags: [value] }] }, done)
    if (!/^[\s,]*\d[\d\s,]*$/.test(value)) throw new Error("Enter whole numbers, with commas or spaces between them.")
    return previewErasure(stream, { positions: value.match(/\d+/g).map(Number) }, done)
  }
  const options = { label: "Preview", submit }
  return dialog("Erase records", content, options)
}

/**
 * Counts what a selection would erase, and erases it after a confirmation. Fails if there is nothing.
 * @param {Stream} stream
 * @param {{ query: object[] } | { positions: number[] }} selection
 * @param {() => void} done
 */
export async function previewErasure(stream, selection, done) {
  const send = (/** @type {boolean} */ isDryRun) => call("POST", `${own(stream)}/erase`, { json: { ...selection, dry_run: isDryRun }, headers: inBasin(stream) })
  const found = await send(true)
  if (found.is_complete && found.records + found.copies === 0) throw new Error("There is nothing to erase: no such record has content.")
  const progress = h("span", { role: "status" })
  const warning = [
    h("strong", {}, `This erases ${found.is_complete ? "" : "at least "}${amount(found)} for good.`),
    " Their bodies and metadata go. Their positions, times, types, tags and ids stay. ",
    progress,
  ]
  const erase = async () => {
    let erased = await send(false)
    while (!erased.is_complete) {
      progress.textContent = `Erased so far: ${amount(erased)}.`
      erased = await send(false)
    }
    toast(`Erased ${amount(erased)}`)
    done()
  }
  confirmName("Erase these records?", warning, stream.name, erase, "Erase")
}
