// Searches the bodies and headers of a stream for a text.

import { button, count, h, plural } from "./dom.js"
import { endOf, findEarlier, numberAt, recordsAt } from "./scan.js"
import { dropRows } from "./stored.js"

/** @import { Decoded, Source } from "./scan.js" */

const decoder = new TextDecoder()

/**
 * Whether the body or a header, written as `name: value`, contains a text in upper or lower case.
 * @param {string} text
 * @returns {(record: Decoded) => boolean}
 */
export function containing(text) {
  const wanted = text.toLowerCase()
  return (record) => {
    const headers = record.headers.map((pair) => pair.map((part) => decoder.decode(part)).join(": "))
    return [record.text ?? decoder.decode(record.data), ...headers].some((part) => part.toLowerCase().includes(wanted))
  }
}

/**
 * Starts a search from the end of the stream back to `start`. Returns a list with its progress and results.
 * @param {Source} source
 * @param {{ text: string, start: Parameters<typeof numberAt>[1] }} wanted
 * @param {(record: Decoded) => HTMLElement} row
 */
export function search(source, { text, start }, row) {
  const status = h("p", { class: "tools soft", role: "status" }, "Searching…")
  const problem = h("p", { class: "problem", role: "alert" })
  const list = h("ol", { class: "records", "aria-label": "Matching records" })
  const more = button("Search earlier records", run, "wide")
  /** @type {number | undefined} */
  let end
  /** @type {number | undefined} */
  let first
  const searchedPart = () => (end || first ? `from number ${count(end || first)} on` : "in the whole stream")
  const result = () => `${plural(list.childElementCount, "record")} found ${searchedPart()}`

  async function run() {
    more.hidden = problem.hidden = true
    try {
      first ??= await numberAt(source, start)
      end ??= await endOf(source)
      for await (const { found, rest } of findEarlier(source, { first, end }, containing(text))) {
        list.append(...found.map(row))
        end = rest
        status.textContent = `Searching… ${result()}`
      }
    } catch (error) {
      problem.textContent = error.message
      problem.hidden = false
    }
    status.textContent = end === undefined ? "Nothing was searched" : result()
    more.hidden = end === 0
  }

  /** @param {number} firstStored */
  function dropBefore(firstStored) {
    const found = list.childElementCount
    const isEmptied = dropRows(list, firstStored)
    if (list.childElementCount < found) status.textContent = result()
    return isEmptied
  }

  run()
  return {
    element: h("div", {}, status, list, problem, more),
    rows: () => [...list.children],
    readRows: async (/** @type {number[]} */ positions) => (await recordsAt(source, positions)).map(row),
    dropBefore,
  }
}
