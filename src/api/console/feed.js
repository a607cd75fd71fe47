// Page of the feed of a basin or bucket: its settings, and its events with a filter.

import { call, defaultRetention, details } from "./api.js"
import { Changes } from "./changes.js"
import { HeaderColumn } from "./column.js"
import { KINDS, crumbs, linkTo, reload, views } from "./containers.js"
import { button, check, confirmName, dialog, empty, field, h, kept, link, select, visible } from "./dom.js"
import { downloadEvents } from "./download.js"
import { TYPES } from "./event.js"
import { EventList } from "./events.js"
import { retentionFields, retentionPolicy } from "./forms.js"
import { Matches, PAGE_SIZE } from "./matches.js"
import { ParkedMarks } from "./parked.js"
import { queryIn, querySearch } from "./query.js"
import { extrasToggle } from "./record.js"
import { showQuery } from "./snippets.js"

/**
 * @import { Stream } from "./scan.js"
 * @typedef {{
 *   name: string, state: "enabling" | "active" | "removing", bodies?: boolean, retention_policy?: object
 * }} Settings
 */

const DEFAULT_NAME = "$all"
/** Time between two checks whether the feed lacks changes. */
const PROBLEMS_EVERY_MS = 15_000

/** @param {Stream} feed */
const path = ({ kind, container }) => `v1/${kind}/${encodeURIComponent(container)}/feed`

/**
 * `#/{kind}/{container}/feed`
 * @param {string} kind
 * @param {string} container
 * @param {URLSearchParams} query
 */
export async function feedPage(kind, container, query) {
  const assumed = { kind, container, name: query.get("name") ?? DEFAULT_NAME }
  /** @type {Settings | null} */
  const settings = await call("GET", path(assumed)).catch((error) => {
    if (error.body?.code === "feed_not_found") return null
    // A token may permit to read the feed, but not its settings.
    if (error.status === 403) return { name: assumed.name, state: "active" }
    throw error
  })
  const feed = { ...assumed, name: settings?.name ?? assumed.name }
  const isActive = settings?.state === "active"
  const isKnown = isActive && settings.retention_policy !== undefined
  const { element, stop } = isActive
    ? watch(feed, query)
    : { element: h("div", { class: "card" }, inactive(feed, settings)), stop: undefined }
  const actions = isKnown && [
    button("Change retention", () => configure(feed, settings), "extra"),
    button("Remove the feed", () => remove(feed), "danger quiet extra"),
  ]
  return {
    title: `Feed of ${container}`,
    stop,
    content: [
      crumbs([KINDS[kind].many, "#/"]),
      h(
        "header",
        { class: "bar" },
        h("h1", { class: "name" }, h("span", {}, container)),
        h("span", { class: "grow" }),
        isActive && extrasToggle(),
        actions,
      ),
      views(kind, container, "feed"),
      isKnown && describe(feed, settings),
      element,
    ],
  }
}

/** @param {object} [policy] */
const keptFor = (policy) => (policy && "infinite" in policy ? "for ever" : `for ${kept(policy)}`)

/**
 * @param {Stream} feed
 * @param {Settings} settings
 */
function describe(feed, { bodies, retention_policy }) {
  const rest = `. They are kept ${keptFor(retention_policy)}, ${bodies ? "with" : "without"} copies of the records.`
  return h(
    "p",
    { class: "soft extra" },
    "Clients read these events as the stream ",
    h("a", { href: linkTo(feed) }, visible(feed.name)),
    rest,
  )
}

/**
 * @param {Stream} feed
 * @param {Settings | null} settings
 */
function inactive(feed, settings) {
  if (!settings) {
    const about = "A feed has the changes of all streams here in one order, for projections and subscriptions."
    return empty(
      "No feed yet",
      about,
      button("Enable the feed", () => enable(feed), "main"),
    )
  }
  const title = `The feed is being ${settings.state === "enabling" ? "enabled" : "removed"}`
  return empty(
    title,
    "Leat visits every stream for this. If that was interrupted, a sweep finishes it.",
    button("Check again", reload),
  )
}

/**
 * The filter, which is part of the address, and the events that match it.
 * @param {Stream} feed
 * @param {URLSearchParams} query
 */
function watch(feed, query) {
  let running = new AbortController()
  const label = "Stream prefix"
  const prefix = h("input", {
    type: "search",
    placeholder: label,
    "aria-label": label,
    value: query.get("prefix"),
    "data-search": true,
    oninput: () => prefix.value || apply(),
  })
  const chosen = query.get("types") ?? ""
  const choices = [...new Set(["", ...TYPES, chosen])].map((type) => [type, type || "All changes"])
  const types = select(choices, { value: chosen, "aria-label": "Kind of change", onchange: apply })
  const wanted = querySearch(feed.kind === "basins" ? queryIn(query) : "", apply)
  const column = new HeaderColumn(feed, apply)
  const [controls, actions, place] = [h("span", { class: "bar" }), h("span", { class: "bar extra" }), h("div")]

  /** @param {Record<string, string>} selection */
  function addressWith(selection) {
    const all = { name: query.get("name"), prefix: prefix.value, types: types.value, ...selection }
    const address = new URLSearchParams(Object.entries(all).filter(([, value]) => value))
    return `${link(feed.kind, feed.container, "feed")}${address.size ? `?${address}` : ""}`
  }

  /** @param {Event} [event] */
  function apply(event) {
    event?.preventDefault()
    history.replaceState(history.state, "", addressWith({ query: wanted.value.trim() }))
    show()
  }

  function show() {
    running.abort()
    running = new AbortController()
    // Even an empty prefix is sent: a token that adds its own needs it.
    const filter = { prefix: prefix.value, ...(types.value ? { types: types.value } : {}) }
    const source = { stream: feed, filter, signal: running.signal }
    /** @type {(key: string, name: string) => string} */
    const linkToTerm = (key, name) => addressWith({ [key]: name })
    const view = { column, parked: new ParkedMarks(feed, running.signal, { isFeed: true }), format: "auto", linkToTerm }
    const text = wanted.value.trim()
    const events = new EventList(text ? new Matches(source, text, view) : new Changes(source, view))
    controls.replaceChildren(events.pause, events.status)
    actions.replaceChildren(
      button("Download…", () => downloadEvents(source, text)),
      button("Copy as…", () => showQuery(source, text, PAGE_SIZE)),
    )
    actions.hidden = text === ""
    place.replaceChildren(events.element)
  }

  show()
  const fields = [feed.kind === "basins" && wanted, prefix, types, h("button", {}, "Filter")]
  const finder = h(
    "form",
    { class: "bar finder", role: "search", onsubmit: apply },
    fields,
    h("span", { class: "grow" }),
    actions,
  )
  const bar = h("div", { class: "bar tools" }, controls, h("span", { class: "grow" }), column.element)
  const problems = watchProblems(feed)
  const stop = () => {
    running.abort()
    problems.stop()
  }
  return { element: h("div", {}, problems.element, finder, h("section", { class: "card" }, bar, place)), stop }
}

/**
 * Says which streams the feed lacks or waits for, and what to do about it.
 * @param {Stream} feed
 */
function watchProblems(feed) {
  const element = h("div", { class: "notices", role: "alert" })
  const load = async () => {
    // A token for a prefix may not see the details, and the list of events reports all other errors.
    const found = await call("GET", details(feed)).catch(() => null)
    /** @type {string[]} */
    const problems = (found?.feed_problems ?? []).map(
      (/** @type {string} */ text) => `${text[0].toUpperCase()}${text.slice(1)}.`,
    )
    if (problems.join("") !== element.textContent) {
      element.replaceChildren(...problems.map((text) => h("p", { class: "notice" }, text)))
    }
  }
  load()
  const timer = setInterval(() => document.hidden || load(), PROBLEMS_EVERY_MS)
  return { element, stop: () => clearInterval(timer) }
}

/** @param {Stream} feed */
async function enable(feed) {
  const forever = { infinite: {} }
  const inherited = feed.kind === "basins" ? await defaultRetention(feed.container).catch(() => undefined) : forever
  const content = [
    field(
      "Name",
      h("input", { name: "name", value: feed.name, required: true, autocomplete: "off" }),
      "Clients read the feed like a stream with this name.",
    ),
    check("Begin with the records that exist already", { name: "history", checked: true }),
    check("Copy the records into the feed. The copies stay when their stream is deleted.", {
      name: "bodies",
      checked: true,
    }),
    retentionFields(inherited ?? forever, undefined, "for ever"),
    h("p", { class: "soft" }, "A feed causes more requests to the store. Only its retention can change later."),
  ]
  /** @param {FormData} data */
  const submit = (data) => {
    const json = {
      name: data.get("name"),
      history: data.has("history"),
      bodies: data.has("bodies"),
      retention_policy: retentionPolicy(data),
    }
    return call("PUT", path(feed), { json }).then(reload)
  }
  dialog("Enable the feed", content, { label: "Enable", submit })
}

/**
 * @param {Stream} feed
 * @param {Settings} settings
 */
const configure = (feed, settings) =>
  dialog("Retention of the feed", retentionFields(settings.retention_policy, undefined, "for ever"), {
    submit: (data) => call("PUT", path(feed), { json: { retention_policy: retentionPolicy(data) } }).then(reload),
  })

/** @param {Stream} feed */
function remove(feed) {
  const warning =
    "Its events and subscriptions are deleted, and the positions that readers have stored lose their meaning. " +
    "The streams stay."
  confirmName("Remove the feed", warning, feed.container, () => call("DELETE", path(feed)).then(reload), "Remove")
}
