// Shows one header of each record as a column.

import { h, select } from "./dom.js"

/** @import { Decoded, Stream } from "./scan.js" */

const NAMES_MAX = 50
const VALUE_BYTES_MAX = 200
const decoder = new TextDecoder()

/** The choice among the headers that were seen. The browser remembers it for all streams of the basin. */
export class HeaderColumn {
  /**
   * @param {Stream} stream
   * @param {() => void} onchange
   */
  constructor({ kind, container }, onchange) {
    const key = `leat-column/${kind}/${container}`
    /** @type {HTMLSelectElement} */
    this.element = select([["", "No column"]], {
      "aria-label": "Header column",
      class: "columns-choice extra",
      hidden: true,
    })
    this.element.addEventListener("change", () => {
      localStorage.setItem(key, this.element.value)
      onchange()
    })
    this.names = new Set([""])
    const chosen = localStorage.getItem(key) ?? ""
    this.offer(chosen)
    this.element.value = chosen
  }

  /** @param {string} name */
  offer(name) {
    if (this.names.has(name) || this.names.size > NAMES_MAX) return
    this.names.add(name)
    this.element.append(h("option", { value: name }, `Column: ${name}`))
    this.element.hidden = false
  }

  /**
   * Offers the headers of a record, and returns its cell if one is chosen.
   * @param {Decoded} record
   * @returns {HTMLElement | null}
   */
  add({ headers }) {
    const values = []
    for (const [bytes, value] of headers) {
      const name = decoder.decode(bytes)
      this.offer(name)
      if (name === this.element.value) values.push(decoder.decode(value.subarray(0, VALUE_BYTES_MAX)))
    }
    const text = values.join(", ")
    return this.element.value === ""
      ? null
      : h("span", { class: "column", "data-name": this.element.value, title: text }, text)
  }
}
