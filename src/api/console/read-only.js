// The notice of a read-only server. `api.js` loads this file when a response shows such a server.

import { h } from "./dom.js"

const uncollected = h(
  "p",
  { hidden: true },
  "The feed may lack the newest changes, because only a server that may write can collect them.",
)
const notice = h(
  "aside",
  { class: "notice", "aria-label": "Read-only server" },
  h("p", {}, h("strong", {}, "Read-only. "), "This server shows the store, and refuses all changes."),
  uncollected,
)
document.getElementById("top").after(notice)

/** @type {Set<string>} The paths on this page that have said that their feed may lack changes. */
const lacking = new Set()

window.addEventListener("hashchange", () => {
  lacking.clear()
  uncollected.hidden = true
})

/**
 * Updates the notice from a response of a read-only server.
 * @param {Response} response
 */
export function note({ url, ok, headers }) {
  const { pathname } = new URL(url)
  if (headers.has("leat-uncollected")) lacking.add(pathname)
  // A page has only one feed, so this response also speaks for a live read, whose headers are older.
  else if (ok && lacking.has(pathname)) lacking.clear()
  uncollected.hidden = lacking.size === 0
}
