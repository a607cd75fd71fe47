// Page of the feed of a basin or bucket: its settings, and its events with a filter.

import { call, defaultRetention, feedPath } from "./api.js"
import { Changes } from "./changes.js"
import { HeaderColumn } from "./column.js"
import { KINDS, crumbs, linkTo, reload, views } from "./containers.js"
import {
  button,
  check,
  confirmName,
  dialog,
  empty,
  field,
  h,
  kept,
  link,
  onThisPage,
  select,
  toast,
  visible,
} from "./dom.js"
import { downloadEvents } from "./download.js"
import { TYPES } from "./event.js"
import { EventList } from "./events.js"
import { UNCHANGED, changes, retentionFields, retentionPolicy } from "./forms.js"
import { deletedSubscriptions, saveRetention } from "./losses.js"
import { Matches, PAGE_SIZE } from "./matches.js"
import { change } from "./outcome.js"
import { ParkedMarks } from "./parked.js"
import { checkProtection } from "./protection.js"
import { queryIn, querySearch } from "./query.js"
import { extrasToggle } from "./record.js"
import { showQuery } from "./snippets.js"
import { isOutdated, startOf, verifyRows } from "./stored.js"
import { Watcher, repeat } from "./watcher.js"

/**
 * @import { Stream } from "./scan.js"
 * @typedef {{
 *   name: string, state: "enabling" | "active" | "removing", bodies?: boolean, retention_policy?: object
 * }} Settings
 */

const DEFAULT_NAME = "$all"
/** Time between two checks of whether the feed lacks changes, and which rows are gone. */
const REFRESH_MS = 15_000

/**
 * `#/{kind}/{container}/feed`
 * @param {string} kind
 * @param {string} container
 * @param {URLSearchParams} query
 */
export async function feedPage(kind, container, query) {
  const assumed = { kind, container, name: query.get("name") ?? DEFAULT_NAME }
  /** @type {Settings | null} */
  const settings = await call("GET", feedPath(assumed)).catch((error) => {
    if (error.body?.code === "feed_not_found") return null
    // A token may permit to read the feed, but not its settings.
    if (error.status === 403) return { name: assumed.name, state: "active" }
    throw error
  })
  const feed = { ...assumed, name: settings?.name ?? assumed.name }
  const isActive = settings?.state === "active"
  const isKnown = isActive && settings.retention_policy !== undefined
  const about = h("p", { class: "soft extra" })
  /** @param {object} policy */
  const showRetention = (policy) => describe(about, feed, { ...settings, retention_policy: policy })
  if (isKnown) showRetention(settings.retention_policy)
  const { element, stop } = isActive
    ? watch(feed, query, showRetention)
    : { element: h("div", { class: "card" }, inactive(feed, settings)), stop: undefined }
  const actions = isKnown && [
    button("Change retention", () => configure(feed), "extra"),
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
      isKnown && about,
      element,
    ],
  }
}

/** @param {object} [policy] */
const keptFor = (policy) => (policy && "infinite" in policy ? "for ever" : `for ${kept(policy)}`)

/**
 * @param {HTMLElement} element
 * @param {Stream} feed
 * @param {Settings} settings
 */
function describe(element, feed, { bodies, retention_policy }) {
  const rest = `. They are kept ${keptFor(retention_policy)}, ${bodies ? "with" : "without"} copies of the records.`
  const stream = h("a", { href: linkTo(feed) }, visible(feed.name))
  // An existing link stays, because it may have the focus.
  if (element.lastChild) element.lastChild.textContent = rest
  else element.append("Clients read these events as the stream ", stream, rest)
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
 * @param {(policy: object) => void} showRetention
 */
function watch(feed, query, showRetention) {
  const page = new AbortController()
  let running = new AbortController()
  /** @type {EventList | undefined} */
  let events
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

  // Even an empty prefix is sent: a token that adds its own needs it.
  const entered = () => ({
    filter: { prefix: prefix.value, ...(types.value ? { types: types.value } : {}) },
    text: wanted.value.trim(),
  })
  let applied = entered()
  const watcher = new Watcher(() => ({ stream: feed, filter: applied.filter, signal: page.signal }))

  /** @param {Event} [event] */
  function apply(event) {
    event?.preventDefault()
    applied = entered()
    history.replaceState(history.state, "", addressWith({ query: applied.text }))
    show()
  }

  /** Reads the rows again. A paused list stays paused. */
  function showAgain() {
    const isPaused = events?.isPaused ?? false
    show()
    events.isPaused = isPaused
  }

  function show() {
    running.abort()
    running = new AbortController()
    const { filter, text } = applied
    const source = { stream: feed, filter, signal: running.signal, watcher }
    /** @type {(key: string, name: string) => string} */
    const linkToTerm = (key, name) => addressWith({ [key]: name })
    const view = { column, parked: new ParkedMarks(feed, running.signal, { isFeed: true }), format: "auto", linkToTerm }
    events = new EventList(text ? new Matches(source, text, view) : new Changes(source, view))
    controls.replaceChildren(events.pause, events.status)
    actions.replaceChildren(
      button("Download…", () => downloadEvents(source, text)),
      button("Copy as…", () => showQuery(source, text, PAGE_SIZE)),
    )
    actions.hidden = text === ""
    place.replaceChildren(events.element)
  }

  const problems = h("div", { class: "notices", role: "alert" })
  /** @type {import("./stored.js").Details | undefined} */
  let known

  /** Loads the details before the first rows. In the other order, an erasure between the two would go unnoticed. */
  async function checkFeed() {
    const { signal } = page
    const found = await watcher.lookUp().catch((error) => {
      signal.throwIfAborted()
      if (known && error.status === 404) reload()
      // A new list reports the error.
      else if (!events || (error.status === 404 && events.rows().length > 0)) showAgain()
      throw error
    })
    if (signal.aborted) return
    if (!found) return checkRows()
    if (isOutdated(known, found)) showAgain()
    showProblems(problems, found.feed_problems ?? [])
    known = found
    showRetention(found.config.retention_policy)
    const { first } = await startOf({ stream: feed, signal }, found)
    if (found === known && !signal.aborted && events.dropBefore(first)) showAgain()
  }

  /** The check for a token that cannot see the details, such as one for a prefix. */
  async function checkRows() {
    const checked = events
    if ((!checked || (await verifyRows(checked))) && checked === events) showAgain()
  }

  const refresh = () => watcher.run(checkFeed)
  refresh()
  repeat(REFRESH_MS, page.signal, refresh)
  const fields = [feed.kind === "basins" && wanted, prefix, types, h("button", {}, "Filter")]
  const finder = h(
    "form",
    { class: "bar finder", role: "search", onsubmit: apply },
    fields,
    h("span", { class: "grow" }),
    actions,
  )
  const bar = h("div", { class: "bar tools" }, controls, h("span", { class: "grow" }), column.element)
  const stop = () => {
    page.abort()
    running.abort()
  }
  return { element: h("div", {}, watcher.notice, problems, finder, h("section", { class: "card" }, bar, place)), stop }
}

/**
 * Says which streams the feed lacks or waits for, and what to do about it.
 * @param {HTMLElement} element
 * @param {string[]} problems
 */
function showProblems(element, problems) {
  const sentences = problems.map((text) => `${text[0].toUpperCase()}${text.slice(1)}.`)
  if (sentences.join("") !== element.textContent) {
    element.replaceChildren(...sentences.map((text) => h("p", { class: "notice" }, text)))
  }
}

/** @param {Stream} feed */
async function enable(feed) {
  const forever = { infinite: {} }
  const inherited =
    feed.kind === "basins" ? await onThisPage(defaultRetention(feed.container).catch(() => undefined)) : forever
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
  const submit = async (data) => {
    // For an existing feed, the same request would change the retention.
    const existing = await call("GET", feedPath(feed)).catch(() => null)
    if (existing?.state === "active") throw new Error("The feed was enabled meanwhile. Reload the page to see it.")
    const json = {
      name: data.get("name"),
      history: data.has("history"),
      bodies: data.has("bodies"),
      retention_policy: retentionPolicy(data),
    }
    return change("PUT", feedPath(feed), { json }).then(reload)
  }
  dialog("Enable the feed", content, { label: "Enable", submit })
}

/** @param {Stream} feed */
async function configure(feed) {
  const load = async () => (await call("GET", feedPath(feed))).retention_policy
  dialog("Retention of the feed", retentionFields(await onThisPage(load()), undefined, "for ever"), {
    async submit(data, initial) {
      const wanted = changes(retentionPolicy(initial), retentionPolicy(data))
      if (!wanted) return toast(UNCHANGED)
      const save = () => change("PUT", feedPath(feed), { json: { retention_policy: wanted } }).then(reload)
      const loadCurrent = async () => ({ retention_policy: await load() })
      return saveRetention(feed, { loadCurrent, wanted: { retention_policy: wanted } }, save)
    },
  })
}

/** @param {Stream} feed */
async function remove(feed) {
  const warning =
    "Its events and subscriptions are deleted, and the positions that readers have stored lose their meaning. " +
    "The streams stay."
  await onThisPage(checkProtection(feed, "deletion"))
  const notes = await deletedSubscriptions(feed, ({ stream }) => !stream || stream === feed.name)
  const submit = () => change("DELETE", feedPath(feed)).then(reload)
  const box = confirmName("Remove the feed", warning, feed.container, submit, "Remove")
  box.querySelector("p").after(...notes)
}
