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
// The style sheet belongs to the first page, which must stay small.
Object.assign(notice.style, { borderRadius: 0, textAlign: "center" })
document.getElementById("top").after(notice)

/** @type {Set<string>} The paths whose last responses on this page came from a feed that may lack changes. */
const lacking = new Set()

window.addEventListener("hashchange", () => {
  lacking.clear()
  uncollected.hidden = true
})

/**
 * Updates the notice from a response of a read-only server.
 * @param {Response} response
 */
export function note({ url, headers }) {
  const { pathname } = new URL(url)
  if (headers.has("leat-uncollected")) lacking.add(pathname)
  else lacking.delete(pathname)
  uncollected.hidden = lacking.size === 0
}
