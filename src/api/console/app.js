// Frame of the console: navigation, sign-in, colours, keys, and which page an address shows.

import { call, hasToken, isWaiting, setToken } from "./api.js"
import { container, home, refused } from "./containers.js"
import { button, empty, field, h, leavePage, select, showMessage, svg } from "./dom.js"

const THEME = "leat-theme"
const PAGES = [["Streams", "#/"], ["Store", "#/store"], ["Access", "#/access"]]

const main = document.getElementById("main")
let shown

/** The page for an address: `#/`, `#/basins/x?prefix=a`, `#/basins/x/streams/y`, `#/store`, `#/access`. */
async function route(hash) {
  const [path, search] = hash.replace(/^#?\/?/, "").split("?")
  const [kind, name, view, of] = path.split("/").map(decodeURIComponent)
  const query = new URLSearchParams(search)
  if (kind === "") return home(query)
  // The first page needs few files, so that it appears at once.
  if (kind === "store") return (await import("./store.js")).store()
  if (kind === "access") return (await import("./access.js")).access()
  if ((kind === "basins" || kind === "buckets") && name) {
    if (view === "feed") return (await import("./feed.js")).feedPage(kind, name, query)
    if (view === "subscriptions") return (await import("./subscriptions.js")).subscriptionsPage(kind, name, query)
    if (view !== "streams" || !of) return container(kind, name, query)
    return (await import("./stream.js")).stream({ kind, container: name, name: of }, query)
  }
  return { title: "Not found", content: empty("There is no such page", location.hash, h("a", { href: "#/" }, "Show the streams")) }
}

async function show() {
  shown?.stop?.()
  shown = undefined
  leavePage()
  // The former page stays on screen until the next one has loaded.
  main.inert = true
  top()
  const address = location.hash
  const next = await route(address).catch((error) => error.status !== 401 && { title: "Error", content: refused(error) })
  main.inert = false
  // The form for the token is on screen.
  if (!next) return
  // Meanwhile, the user may have gone elsewhere.
  if (address !== location.hash || shown) return next.stop?.()
  shown = next
  document.title = `${shown.title} – Leat`
  main.replaceChildren(...[shown.content].flat().filter(Boolean))
  window.scrollTo(0, 0)
}

/** The drawing of `icon.svg`, without a request. */
const logo = () =>
  svg(
    "svg",
    { viewBox: "0 0 32 32", width: 24, height: 24, "aria-hidden": "true" },
    svg("rect", { width: 32, height: 32, rx: 8, fill: "#0b6b83" }),
    [11, 17, 23].map((y) => svg("path", { d: `M7 ${y}c3-3 6-3 9 0s6 3 9 0`, fill: "none", stroke: "#fff", "stroke-width": 2.6, "stroke-linecap": "round" })),
  )

/** Navigation. */
function top() {
  const current = location.hash.startsWith("#/store") ? "#/store" : location.hash.startsWith("#/access") ? "#/access" : "#/"
  const theme = select([["light dark", "System theme"], ["light", "Light"], ["dark", "Dark"]], {
    "aria-label": "Theme",
    value: localStorage.getItem(THEME) ?? "light dark",
    onchange: () => {
      localStorage.setItem(THEME, theme.value)
      applyTheme()
    },
  })
  document.getElementById("top").replaceChildren(
    h("a", { href: "#/", class: "logo" }, logo(), "Leat"),
    h("nav", { "aria-label": "Pages" }, PAGES.map(([label, href]) => h("a", { href, "aria-current": href === current && "page" }, label))),
    h("span", { class: "grow" }),
    theme,
    ...(hasToken() ? [button("Sign out", signOut, "quiet")] : []),
  )
}

function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem(THEME) ?? "light dark"
}

function signOut() {
  setToken(null)
  signIn()
}

/** Asks for a token, if the server wants one. */
function signIn(message) {
  main.inert = false
  if (main.querySelector("#token")) return
  shown?.stop?.()
  shown = undefined
  leavePage()
  const hadToken = hasToken()
  setToken(null)
  const token = h("input", { id: "token", type: "password", autocomplete: "off", required: true })
  const problem = h("p", { class: "problem", role: "alert", hidden: !hadToken }, message ?? "")
  const submit = async (event) => {
    event.preventDefault()
    setToken(token.value.trim())
    try {
      await call("GET", "v1/basins", { query: { limit: 1 } })
    } catch (error) {
      // A token that does not permit this may permit other things.
      if (error.status !== 403) {
        setToken(null)
        problem.textContent = error.message
        problem.hidden = false
        return
      }
    }
    show()
  }
  document.title = "Sign in – Leat"
  main.replaceChildren(
    h(
      "form",
      { class: "card pad signin", onsubmit: submit },
      h("h1", {}, "Sign in"),
      h("p", {}, "This server needs a token: its root token, or an access token that somebody has issued for you."),
      field("Token", token, "It is kept until you close this tab."),
      problem,
      h("button", { class: "main" }, "Sign in"),
    ),
  )
  top()
  token.focus()
}

// The address of this link would be taken for that of a page.
document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault()
  main.focus()
})
window.addEventListener("hashchange", show)
const waiting = h("p", { class: "toast warn" }, "Waiting for the server… What you see may be outdated.")
window.addEventListener("waiting", () => (isWaiting() ? showMessage(waiting) : waiting.remove()))
window.addEventListener("signin", ({ detail }) => signIn(detail))
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, textarea, select, dialog")) return
  const target = { "/": "[data-search]", p: "[data-pause]" }[event.key]
  const found = target && main.querySelector(target)
  if (!found) return
  event.preventDefault()
  if (event.key === "/") found.focus()
  else found.click()
})

applyTheme()
show()
