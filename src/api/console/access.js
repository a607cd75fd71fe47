// Page for access tokens and signed links.

import { base, call, hasToken } from "./api.js"
import { refused } from "./containers.js"
import { badge, button, check, confirmName, copy, count, dialog, empty, field, h, onThisPage, select, since, single, time, toast, visible } from "./dom.js"
import { change } from "./outcome.js"
import { formatQuery, parseQuery, queryInput } from "./query.js"

const DAY_MS = 86_400_000
const GROUPS = [
  ["stream", "Records", "read", "append, trim and fence"],
  ["basin", "Streams", "list and see", "create, configure and delete"],
  ["account", "Basins and tokens", "list and see", "create, configure and delete"],
]

/** `#/access` */
export function access() {
  const place = h("div", { class: "card", "aria-live": "polite" })
  const show = () => list(place, show)
  const note = !hasToken() && h("p", { class: "notice" }, "This server is open to everyone who can reach it: it does not check tokens. Start it with a root token to protect it.")
  return {
    title: "Access",
    ready: show(),
    content: [
      h("h1", {}, "Access"),
      note,
      h("section", {}, h("header", { class: "bar" }, h("h2", {}, "Access tokens"), h("span", { class: "grow" }), button("Issue a token", () => issue(show), "main")), place),
      h("section", {}, h("header", { class: "bar" }, h("h2", {}, "Signed links")), links()),
    ],
  }
}

async function list(place, show) {
  try {
    const tokens = []
    let more = true
    // Tokens are few. The limit keeps the page usable if they are not.
    while (more && tokens.length < 5_000) {
      const page = await call("GET", "v1/access-tokens", { query: { start_after: tokens.at(-1)?.id } })
      tokens.push(...page.access_tokens)
      more = page.has_more && page.access_tokens.length > 0
    }
    if (tokens.length === 0) {
      return place.replaceChildren(empty("No access tokens", "Issue one for each client, so that it can do only what it needs."))
    }
    const columns = ["Id", "Scope", "Permissions", "Expires", ""]
    place.replaceChildren(h("table", { class: "list tokens" }, h("thead", {}, h("tr", {}, columns.map((name) => h("th", { scope: "col" }, name || h("span", { class: "away" }, "Action"))))), h("tbody", {}, tokens.map((token) => row(token, show)))))
    if (more) place.append(h("p", { class: "soft pad" }, `These are only the first ${count(tokens.length)} tokens. The API lists all.`))
  } catch (error) {
    place.replaceChildren(refused(error))
  }
}

const names = (names, what) => (!names ? `no ${what}` : names.exact !== undefined ? visible(names.exact) : names.prefix === "" ? `all ${what}` : `${visible(names.prefix)}…`)

const limit = (label, query) => query && h("div", { class: "limit" }, `${label}: `, h("code", {}, formatQuery(query)))

function row({ id, expires_at: expires, scope, auto_prefix_streams: isPrefixed }, show) {
  const groups = GROUPS.flatMap(([group, name]) => {
    const { read, write } = scope.op_groups?.[group] ?? {}
    return read || write ? badge(`${name}: ${[read && "read", write && "write"].filter(Boolean).join(", ")}`, write ? "accent" : "") : []
  })
  const operations = [...(scope.ops ?? []).map((name) => badge(name)), scope.erase && badge("erase", "accent")]
  const remove = async () => {
    await change("DELETE", `v1/access-tokens/${encodeURIComponent(id)}`)
    toast(`Revoked ${id}`)
    show()
  }
  const warning = "Its clients and links are refused within a minute. Tokens that it has issued stay valid."
  const revoke = () => confirmName("Revoke the token", warning, id, remove, "Revoke")
  return h(
    "tr",
    {},
    h("td", {}, visible(id)),
    h("td", {}, `${names(scope.basins, "basins")} / ${names(scope.streams, "streams")}`, isPrefixed && badge("auto-prefix", "", "The prefix is added to the names of streams and removed in responses.")),
    h("td", {}, groups, limit("Read events", scope.read_events), operations, limit("Only events", scope.only_events)),
    h("td", { class: "soft" }, expires ? since(expires) : "never"),
    h("td", {}, button("Revoke", revoke, "danger quiet", { "aria-label": `Revoke ${id}` })),
  )
}

/** Which names a token permits. */
function scope(name, label, what) {
  const kind = select([["prefix", "with the prefix"], ["exact", "with the name"], ["none", "none"]], { name: `${name}-kind`, "aria-label": label })
  const text = h("input", { name, autocomplete: "off", spellcheck: "false", placeholder: `all ${what}`, "aria-label": `Text for ${label}` })
  kind.addEventListener("change", () => {
    text.hidden = kind.value === "none"
    text.placeholder = kind.value === "prefix" ? `all ${what}` : ""
    text.required = kind.value === "exact"
  })
  return h("div", { class: "field" }, h("span", {}, label), h("div", { class: "pair" }, kind, text))
}

const chosen = (data, name) => (data.get(`${name}-kind`) === "none" ? undefined : { [data.get(`${name}-kind`)]: data.get(name) })

function issue(done) {
  const id = h("input", { name: "id", required: true, maxlength: 96, autocomplete: "off", spellcheck: "false" })
  const expiry = select([["1", "in a day"], ["30", "in 30 days"], ["365", "in a year"], ["", "never"]], { name: "expiry", value: "30" })
  const permissions = GROUPS.map(([group, name, read, write], index) =>
    h("tr", {}, h("th", { scope: "row" }, name), h("td", {}, check(read, { name: `${group}-read`, checked: index === 0 })), h("td", {}, check(write, { name: `${group}-write` }))),
  )
  const query = queryInput({ placeholder: "All, or tenant:ann" })
  const queryHint = "Optional. The client then reads, appends and erases only these events, and manages no stream."
  const content = [
    field("Id", id, "A name for the client, for example “web”"),
    scope("basins", "Basins and buckets", "basins"),
    scope("streams", "Streams", "streams"),
    h("table", { class: "permissions" }, h("caption", {}, "Permissions"), h("tbody", {}, permissions)),
    field("Only these events", query, queryHint),
    check("The client may erase records for good", { name: "erase" }),
    check("Hide the prefix: the client uses names without it", { name: "hide" }),
    field("Expires", expiry),
  ]
  dialog("Issue an access token", content, {
    label: "Issue",
    async submit(data) {
      const days = Number(data.get("expiry"))
      const groups = GROUPS.map(([group]) => [group, { read: data.has(`${group}-read`), write: data.has(`${group}-write`) }])
      const json = {
        id: id.value,
        ...(days ? { expires_at: new Date(Date.now() + days * DAY_MS).toISOString() } : {}),
        auto_prefix_streams: data.has("hide"),
        scope: {
          basins: chosen(data, "basins"),
          streams: chosen(data, "streams"),
          // With the right to manage tokens comes that for which tokens.
          access_tokens: data.has("account-read") || data.has("account-write") ? { prefix: "" } : undefined,
          op_groups: Object.fromEntries(groups),
          only_events: query.value.trim() === "" ? undefined : parseQuery(query.value),
          erase: data.has("erase") || undefined,
        },
      }
      const { access_token: secret } = await change("POST", "v1/access-tokens", { json })
      showSecret("The token", "Copy it now: it is not shown again. The store only has its public key.", secret)
      done()
    },
  })
}

function showSecret(title, text, secret) {
  const shown = h("pre", { class: "code secret", tabindex: 0 }, secret)
  return dialog(title, [h("p", {}, text), shown], { close: "Done", extra: button("Copy", () => copy(shown.textContent), "main") })
}

/** A link for a prefix has an address for each stream. This adds a field that chooses the one in the dialog. */
function askForStream(box, prefix, addressOf) {
  const shown = box.querySelector("pre")
  const name = h("input", { value: prefix, autocomplete: "off", spellcheck: "false", oninput: update })
  const hint = h("p", { class: "notice", role: "status" }, prefix === "" ? "Enter a name to get an address." : `Enter a name that begins with “${visible(prefix)}” to get an address.`)
  function update() {
    const isUsable = name.value !== "" && name.value.startsWith(prefix)
    shown.textContent = addressOf(name.value)
    shown.hidden = box.querySelector("footer .main").disabled = !isUsable
    hint.hidden = isUsable
  }
  const streams = prefix === "" ? "every stream" : `every stream whose name begins with “${visible(prefix)}”`
  shown.before(field("Stream in the address", name, `Enter a whole name. The same link works for ${streams}.`), hint)
  update()
  name.focus()
}

/** A form that signs links. */
function links() {
  const kind = select([["stream", "One stream"], ["prefix", "All with a prefix"]], { name: "kind" })
  const api = select([["s2", "Basin"], ["durable", "Bucket"]], { name: "api" })
  const hours = select([["1", "an hour"], ["24", "a day"], ["168", "a week"], ["720", "30 days"]], { name: "hours" })
  const input = (name, required) => h("input", { name, required, autocomplete: "off", spellcheck: "false" })
  const problem = h("p", { class: "problem", role: "alert", hidden: true })
  const form = h(
    "form",
    {
      class: "inline",
      onsubmit: single(async () => {
        problem.hidden = true
        const data = new FormData(form)
        const [basin, name] = [data.get("basin"), data.get("name")]
        try {
          const text = data.get("query").trim()
          const query = text === "" ? undefined : parseQuery(text)
          if (query && (data.get("api") !== "s2" || data.get("kind") !== "stream")) throw new Error("A link with a query is for one stream of a basin.")
          const json = { basin, [data.get("kind")]: name, query, expires_in: 3_600 * Number(data.get("hours")) }
          const { link, expires_at: expires } = await onThisPage(call("POST", "v1/links", { json }))
          const addressOf = (name) => {
            const stream = encodeURIComponent(name)
            if (data.get("api") === "durable") return `${base.href}v1/stream/${basin}/${stream}?${new URLSearchParams({ offset: -1, live: "sse", link })}`
            if (query) return `${base.href}v1/streams/${stream}/events?${new URLSearchParams({ basin, link })}`
            return `${base.href}v1/streams/${stream}/records?${new URLSearchParams({ basin, seq_num: 0, link })}`
          }
          const box = showSecret("The link", `Use this address with EventSource in a web page. It only permits to read, until ${time(expires)}.`, addressOf(name))
          if (data.get("kind") === "prefix") askForStream(box, name, addressOf)
        } catch (error) {
          problem.textContent = error.message
          problem.hidden = false
        }
      }),
    },
    field("In a", api),
    field("Name", input("basin", true)),
    field("For", kind),
    field("Stream", input("name", false)),
    field("Only these events", queryInput({ placeholder: "All, or order:42" })),
    field("Valid for", hours),
    h("button", {}, "Sign a link"),
  )
  return h("div", { class: "card pad" }, h("p", {}, "A web page can follow a stream with a link, without a token. A link never permits to write, and it ends with the token that has signed it."), form, problem)
}
