// Pages: basins and buckets, and the streams of one of them.

import { call, defaultRetention, details, inBasin, protection } from "./api.js"
import { ago, badge, button, bytes, count, duration, empty, field, h, kept, link, onThisPage, select, since, visible } from "./dom.js"

// Loaded when they are needed, so that the first page appears at once.
const forms = () => onThisPage(import("./forms.js"))
const losses = () => onThisPage(import("./losses.js"))
const protectionDialogs = () => onThisPage(import("./protection.js"))
const snippets = () => onThisPage(import("./snippets.js"))

const PAGE_SIZE = 50

export const KINDS = {
  basins: { one: "Basin", many: "Basins", api: "S2 API" },
  buckets: { one: "Bucket", many: "Buckets", api: "Durable Streams" },
}

export const linkTo = ({ kind, container, name }) => link(kind, container, "streams", name)

/**
 * A list with a search by prefix and pages. `load` gets `{ prefix, after }` and yields `{ items, more, last? }`. What is shown is
 * part of the address, so that the browser can go back to it. `ondenied` hears that the token does not permit the list.
 */
function listing({ noun, query, fixed = {}, load, columns, row, none, ondenied, onshown = () => {} }) {
  const state = { prefix: query.get("prefix") ?? "", after: query.get("after") ?? "" }
  const search = h("input", {
    type: "search",
    placeholder: "Find by prefix",
    "aria-label": `Find ${noun} by prefix`,
    value: state.prefix,
    "data-search": true,
    oninput() {
      clearTimeout(search.timer)
      search.timer = setTimeout(() => go({ prefix: search.value, after: "" }, true), 200)
    },
  })
  const body = h("tbody")
  const table = h("table", { class: "list" }, h("thead", {}, h("tr", {}, columns.map((name) => h("th", { scope: "col" }, name)))), body)
  const note = h("div", { "aria-live": "polite" })
  const first = button("First page", () => go({ after: "" }))
  const previous = button("Previous", () => history.back())
  const next = button("Next", () => go({ after: state.last }))
  const pager = h("nav", { class: "pager", "aria-label": `Pages of ${noun}` }, first, previous, next)
  let latest = 0

  /** Shows another page. A search replaces its entry in the history. */
  function go(changes, replaces) {
    Object.assign(state, changes)
    const chosen = Object.entries({ prefix: state.prefix, after: state.after }).filter(([, value]) => value)
    const shown = new URLSearchParams(chosen.length ? [...Object.entries(fixed), ...chosen] : [])
    const address = `${location.hash.split("?")[0]}${shown.size ? `?${shown}` : ""}`
    if (replaces) history.replaceState(history.state, "", address)
    else history.pushState({ page: (history.state?.page ?? 0) + 1 }, "", address)
    return show()
  }

  async function show() {
    const own = ++latest
    table.setAttribute("aria-busy", "true")
    try {
      const { items, more, last } = await load(state)
      if (own !== latest) return
      state.last = last ?? items.at(-1)?.name
      body.replaceChildren(...items.map(row))
      table.hidden = items.length === 0
      pager.hidden = !more && !state.after
      first.disabled = !state.after
      previous.disabled = !state.after || !history.state?.page
      next.disabled = !more
      const missing = state.prefix ? empty(`No ${noun} have the prefix “${visible(state.prefix)}”`) : none()
      note.replaceChildren(...(items.length === 0 ? [missing] : []))
      onshown(items, body)
    } catch (error) {
      if (own !== latest) return
      table.hidden = true
      pager.hidden = true
      const isDenied = error.status === 403
      note.replaceChildren(isDenied ? h("p", { class: "soft pad" }, `Your token cannot list ${noun}.`) : refused(error))
      if (isDenied) ondenied()
    }
    table.removeAttribute("aria-busy")
  }

  return { element: h("div", { class: "card" }, note, table, pager), search, ready: show() }
}

const isDamage = (error) => error.body?.code === "storage" && /^(the .*, because )?stored data is (damaged|missing)/.test(error.body.message)
const repairAdvice = () => ["Run ", h("code", {}, "leat repair"), " to see what can be saved."]
const protectedBadge = () => badge("protected", "accent", "Deletions, trims and shorter retentions are refused.")
export const reload = () => window.dispatchEvent(new Event("hashchange"))

/** What is shown instead of data. */
export function refused(error) {
  if (isDamage(error)) return empty("This needs a repair", [error.message, ". ", repairAdvice()], button("Try again", reload))
  if (error.status === 403) return empty("Your token does not permit this", error.message)
  return empty("This cannot be shown", error.message, button("Try again", reload))
}

/** `#/`: basins and buckets. */
export function home(query) {
  const title = h("h1", {}, "Streams")
  const byName = openByName()
  const list = (kind, create, none) => {
    const { one, many, api } = KINDS[kind]
    const noun = many.toLowerCase()
    const open = (name) => (location.hash = link(kind, name))
    const { element, search, ready } = listing({
      noun,
      // Only one of the two lists can be part of the address.
      query: query.get("kind") === kind ? query : new URLSearchParams(),
      fixed: { kind },
      async load({ prefix, after }) {
        const answer = await call("GET", `v1/${kind}`, { query: { prefix, start_after: after, limit: PAGE_SIZE } })
        return { items: answer[kind], more: answer.has_more }
      },
      columns: kind === "basins" ? ["Name", "Default retention", "Created"] : ["Name", "Created"],
      row: (item) =>
        h(
          "tr",
          { "data-name": item.deleted_at ? undefined : item.name },
          h("td", {}, h("a", { href: link(kind, item.name) }, item.name), h("span", { class: "states" }, item.deleted_at && badge("being deleted", "warn"))),
          kind === "basins" && h("td", { class: "soft" }),
          h("td", { class: "soft" }, since(item.created_at)),
        ),
      none: () => empty(kind === "buckets" ? "No Durable Streams yet" : `No ${noun} yet`, none, button(`Create a ${one.toLowerCase()}`, () => create(open), "main")),
      ondenied: () => offer(byName, title),
      onshown: (_items, body) => describeVisible(body, (row) => describeContainer(row, kind)),
    })
    const head = h("header", { class: "bar" }, h("h2", {}, many), h("span", { class: "soft" }, api), h("span", { class: "grow" }), search, button("Create", () => create(open), "", { "aria-label": `Create a ${one.toLowerCase()}` }))
    return { ready, section: h("section", {}, head, element) }
  }
  const basins = list("basins", async (done) => (await forms()).createBasin(done), "A basin contains streams that the SDKs of S2 use.")
  const buckets = list("buckets", async (done) => (await forms()).createBucket(done), "That protocol groups its streams into buckets, which are not S3 buckets. Its clients create one when they need it.")
  return {
    title: "Streams",
    ready: Promise.all([basins.ready, buckets.ready]),
    content: [title, h("div", { class: "columns" }, basins.section, buckets.section), byName],
  }
}

/** For tokens that permit a stream, but not to list it. */
function openByName(known = { kind: "basins", name: "" }) {
  const kind = select([["basins", "Basin"], ["buckets", "Bucket"]], { name: "kind", value: known.kind })
  const container = h("input", { value: known.name, required: true, autocomplete: "off", spellcheck: "false" })
  const name = h("input", { autocomplete: "off", spellcheck: "false" })
  const open = (event) => {
    event.preventDefault()
    location.hash = name.value ? linkTo({ kind: kind.value, container: container.value, name: name.value }) : link(kind.value, container.value)
  }
  return h(
    "details",
    { class: "quiet" },
    h("summary", {}, "Open by name"),
    h("form", { class: "inline", onsubmit: open }, field("In a", kind), field("Name", container), field("Stream", name), h("button", {}, "Open")),
  )
}

/** Opens the form of `openByName` below an element, where it is seen first. */
function offer(form, above) {
  if (form.open) return
  form.open = true
  above.after(form)
}

/** `#/basins/{name}` and `#/buckets/{name}`: its streams. */
export function container(kind, name, query) {
  const isBucket = kind === "buckets"
  const { many } = KINDS[kind]
  const create = async () => (await forms()).createStream(kind, name, (stream) => (location.hash = linkTo(stream)))
  const configure = async () => (await forms()).configureBasin(name)
  const remove = async () => (await losses()).removeContainer({ kind, container: name })
  const tabs = views(kind, name, "")
  const byName = openByName({ kind, name })
  const streamOf = (item) => ({ kind, container: name, name: item.name })
  const { element, search, ready } = listing({
    noun: "streams",
    query,
    load: (state) => (isBucket ? loadBucket(name, state) : loadBasin(name, state)),
    columns: ["Stream", "Stored records", "Size", "Retention", "Last append"],
    row: (item) =>
      h(
        "tr",
        { "data-name": item.name },
        h("td", {}, h("a", { href: linkTo(streamOf(item)) }, visible(item.name)), h("span", { class: "states" })),
        h("td", { class: "number" }),
        h("td", { class: "number" }),
        h("td", { class: "soft" }),
        h("td", { class: "soft" }),
      ),
    none: () => empty("No streams yet", "Create one here, or append with an SDK.", button("Create a stream", create, "main")),
    ondenied: () => offer(byName, tabs),
    onshown: (_items, body) => describeVisible(body, (row) => describe(row, streamOf({ name: row.dataset.name }))),
  })
  const guard = protectionControls(kind, name)
  return {
    title: name,
    ready: Promise.all([ready, guard.ready]),
    content: [
      crumbs([many, "#/"]),
      h(
        "header",
        { class: "bar" },
        h("h1", { class: "name" }, name, guard.state),
        h("span", { class: "grow" }),
        button("Copy as…", async () => (await snippets()).showListing(kind, name)),
        !isBucket && button("Configure", configure),
        guard.toggle,
        button("Delete", remove, "danger quiet"),
      ),
      guard.warning,
      tabs,
      h("section", {}, h("header", { class: "bar" }, search, h("span", { class: "grow" }), button("Create a stream", create, "main")), element),
      usage(name),
    ],
  }
}

/** The badge of a protected basin or bucket, and the button that changes the protection. */
function protectionControls(kind, name) {
  const state = h("span", { class: "states" })
  const warning = h("p", { class: "notice", role: "alert", hidden: true })
  let isProtected = false
  const show = (answer) => {
    isProtected = answer.protected
    state.replaceChildren(...(isProtected ? [protectedBadge()] : []))
    warning.hidden = !answer.warning
    warning.replaceChildren(...(answer.warning ? `Warning: ${answer.warning}.`.split("`") : []).map((part, index) => (index % 2 ? h("code", {}, part) : part)))
    toggle.textContent = isProtected ? "Lift protection" : "Protect"
  }
  const toggle = button("Protect", async () => (await protectionDialogs()).changeProtection({ kind, container: name }, isProtected ? "lift" : "protect", show))
  return { state, toggle, warning, ready: call("GET", protection(kind, name)).then(show, () => (toggle.hidden = true)) }
}

/** Figures of a basin or bucket, which are loaded when they are opened. */
function usage(name) {
  const place = h("div", { class: "plots" })
  const load = async () => place.replaceChildren(...(await (await import("./store.js")).usage(name)))
  return h("details", { class: "quiet", ontoggle: (event) => event.target.open && load() }, h("summary", {}, h("h2", {}, "Usage and cost")), place)
}

const VIEWS = [["Streams", ""], ["Feed", "feed"], ["Subscriptions", "subscriptions"]]

/** Links to the pages of a basin or bucket. */
export const views = (kind, name, current) =>
  h("nav", { class: "views", "aria-label": KINDS[kind].one }, VIEWS.map(([label, view]) => h("a", { href: view ? link(kind, name, view) : link(kind, name), "aria-current": view === current && "page" }, label)))

export const crumbs = (...links) =>
  h("nav", { class: "crumbs", "aria-label": "Path" }, links.map(([label, href]) => h("a", { href }, visible(label))))

async function loadBasin(basin, { prefix, after }) {
  const query = { prefix, start_after: after, limit: PAGE_SIZE }
  const answer = await call("GET", "v1/streams", { query, headers: inBasin({ container: basin }) })
  return { items: answer.streams, more: answer.has_more }
}

async function loadBucket(bucket, { prefix, after }) {
  const query = { prefix, after, limit: PAGE_SIZE }
  const answer = await call("GET", `ds/${encodeURIComponent(bucket)}/streams`, { query })
  const names = [...(answer.damaged_streams ?? []), ...answer.streams.map(({ stream_id }) => stream_id)]
  return { items: names.map((name) => ({ name })), more: answer.has_more, last: answer.next_cursor }
}

/** Loads the details of the rows that are on screen, so that a long page does not cause a request for each. */
function describeVisible(body, describeRow) {
  const watcher = new IntersectionObserver((entries) => {
    for (const { target, isIntersecting } of entries) {
      if (!isIntersecting) continue
      watcher.unobserve(target)
      describeRow(target).catch((error) => explainRow(target, error))
    }
  })
  for (const row of body.querySelectorAll("[data-name]")) watcher.observe(row)
}

/** Says why a row has no details. */
function explainRow(row, error) {
  if (error.status === 401 || error.status === 403) return
  const state = isDamage(error) ? "damaged" : error.status === 404 ? "deleted" : "unavailable"
  row.querySelector(".states").replaceChildren(badge(state, "warn", error.message))
  const [name, ...others] = row.children
  if (isDamage(error)) row.replaceChildren(name, h("td", { colspan: others.length }, repairAdvice()))
}

async function describeContainer(row, kind) {
  const { name } = row.dataset
  const [found, retention] = await Promise.all([call("GET", protection(kind, name)), kind === "basins" && defaultRetention(name).then(kept)])
  if (found.protected) row.querySelector(".states").replaceChildren(protectedBadge())
  if (retention) row.children[1].textContent = retention
}

/** How long a Durable Stream is kept. */
const lifetime = ({ ttl_secs, expires_at }) =>
  ttl_secs ? `TTL of ${duration(Number(ttl_secs))}` : expires_at ? `expires ${ago(expires_at)}` : "until deleted"

async function describe(row, stream) {
  const found = await call("GET", details(stream))
  const [name, records, size, retention, last] = row.children
  const stored = found.tail.seq_num - found.first_seq_num
  // The details still count expired records, which a stream can have once it is older than its retention.
  const mayHaveExpired = stored > 0 && Date.now() - new Date(found.created_at) > Number(found.config.retention_policy.age) * 1000
  records.textContent = `${mayHaveExpired ? "at most " : ""}${count(stored)}`
  size.textContent = bytes(found.stored_bytes)
  retention.textContent = found.durable ? lifetime(found.durable) : kept(found.config.retention_policy)
  last.replaceChildren(since(found.last_append_at))
  name.querySelector(".states").replaceChildren(...states(found))
}

/** What is unusual about a stream. */
export function states({ durable, fencing_token, cipher }) {
  const expires = durable?.expires_at && (new Date(durable.expires_at) - Date.now()) / 1000
  return [
    durable?.closed && badge("closed", "", "Nobody can append any more."),
    cipher && badge("encrypted", "", `Its records can be read only with their key (${cipher}).`),
    fencing_token && badge("fenced", "", `Appends with another fencing token than “${fencing_token}” are refused.`),
    expires && expires < 86_400 && badge(`expires ${ago(durable.expires_at)}`, "warn", durable.ttl_secs ? `It is deleted ${duration(durable.ttl_secs)} after its last use.` : undefined),
  ].filter(Boolean)
}
