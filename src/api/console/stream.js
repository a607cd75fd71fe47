// Page of a stream: its newest records, then new ones as they arrive, or those of a position, search or query.

import { isDurable, own, readEvents } from "./api.js"
import { appendTo, fence, trim } from "./append.js"
import { HeaderColumn } from "./column.js"
import { KINDS, crumbs, linkTo, refused, states } from "./containers.js"
import { button, dialog, empty, field, h, link, onThisPage, select, toast, visible } from "./dom.js"
import { download, downloadEvents } from "./download.js"
import { eraseRecords } from "./erase.js"
import { EventList } from "./events.js"
import { Facts, relations } from "./facts.js"
import { configureStream } from "./forms.js"
import { removeStream } from "./losses.js"
import { matchesFrom } from "./matches-from.js"
import { Matches } from "./matches.js"
import { change } from "./outcome.js"
import { ParkedMarks } from "./parked.js"
import { queryIn, querySearch } from "./query.js"
import { FORMATS, extrasToggle, hasType, row } from "./record.js"
import { PAGE_SIZE, RecordList } from "./records.js"
import { search } from "./search.js"
import { showQuery, showRead } from "./snippets.js"
import { isOutdated, startOf, verifyRows } from "./stored.js"
import { Watcher, repeat } from "./watcher.js"

/** Time between two checks of whether rows are erased or gone. */
const REFRESH_MS = 10_000
/** The query that a token with a limit answers with all events that it permits. */
const PERMITTED = "[]"

/** `#/{kind}/{container}/streams/{name}` */
export function stream(target, query) {
  const page = new StreamPage(target, query)
  return { title: visible(target.name), content: page.element, ready: page.start(), stop: () => page.stop() }
}

class StreamPage {
  constructor(target, query) {
    this.target = target
    this.page = new AbortController()
    this.key = undefined
    this.format = sessionStorage.getItem("leat-format") ?? "auto"
    this.adopt(query)
    this.hasEvents = false
    this.column = new HeaderColumn(target, () => this.show())
    this.parked = new ParkedMarks(target, this.page.signal)
    this.facts = new Facts()
    this.watcher = new Watcher(() => this.source())
    this.build()
  }

  /** Takes from an address what the page shows: the events of a query, the records with a text, or all, and from where on. */
  adopt(address) {
    this.query = isDurable(this.target) ? "" : queryIn(address)
    this.wanted = this.query ? "" : (address.get("find") ?? "")
    this.position = position(address)
  }

  build() {
    const { target } = this
    const durable = isDurable(target)
    this.states = h("span", { class: "states" })
    this.controls = h("span", { class: "bar" })
    const from = select([["newest", "Newest"], ["start", "First"], ["seq", "Sequence number"], ["time", "Time"]], {
      value: this.position.from,
      "aria-label": "Show records from",
      onchange: () => this.choose(from.value),
    })
    this.at = h("span", { class: "pair" })
    this.from = from
    const format = select(FORMATS, { value: this.format, class: "extra", "aria-label": "Format of the bodies", onchange: () => this.reformat(format.value) })
    const bar = h(
      "form",
      { class: "bar tools", onsubmit: (event) => (event.preventDefault(), this.jump()) },
      h("span", { class: "pair" }, from, this.at),
      this.controls,
      h("span", { class: "grow" }),
      this.column.element,
      format,
      button("Key…", () => this.askKey(), "", { "data-key": true, hidden: true }),
    )
    const label = "Search bodies and headers"
    this.text = h("input", { type: "search", placeholder: label, "aria-label": label, value: this.wanted, "data-search": true, oninput: () => this.wanted && !this.text.value && this.find("find", "") })
    this.queryText = querySearch(this.query, () => this.query && this.find("query", ""))
    const searchForm = (name, input, action) => {
      const onsubmit = (event) => {
        event.preventDefault()
        this.find(name, name === "query" ? input.value.trim() : input.value)
      }
      return h("form", { class: "pair", role: "search", "aria-label": action, onsubmit }, input, h("button", {}, action))
    }
    this.queryForm = searchForm("query", this.queryText, "Query")
    const finder = h(
      "div",
      { class: "bar finder" },
      !durable && this.queryForm,
      searchForm("find", this.text, "Search"),
      h("span", { class: "grow" }),
      button("Download…", () => this.download(), "extra"),
      button("Copy as…", () => this.copyAs(), "extra"),
    )
    this.results = h("div")
    const limit = "Your token is limited to a query. This page shows only the events that it permits."
    this.limitNote = h("p", { class: "notice", hidden: true }, limit)
    this.related = h("div", { class: "related" })
    const actions = [
      button("Append", () => this.append(), "main", { "data-append": true }),
      extrasToggle(),
      !durable && button("Trim", () => this.trim(), "extra"),
      !durable && button("Fence", () => fence(target, this.found, this.key, () => this.refresh()), "extra"),
      !durable && button("Configure", () => configureStream(target, () => this.refresh()), "extra"),
      durable && button("Close", () => this.close(), "extra", { "data-close": true }),
      !durable && button("Erase…", () => eraseRecords(target, () => this.reload(), this.query), "danger quiet extra"),
      button("Delete", () => removeStream(target), "danger quiet extra"),
    ]
    this.element = h(
      "div",
      {},
      crumbs([KINDS[target.kind].many, "#/"], [target.container, link(target.kind, target.container)]),
      h("header", { class: "bar" }, h("h1", { class: "name" }, h("span", {}, visible(target.name)), this.states), h("span", { class: "grow" }), actions),
      this.watcher.notice,
      this.facts.element,
      this.limitNote,
      finder,
      h("section", { class: "card" }, bar, this.results),
      this.related,
    )
    this.choose(this.position.from, true)
  }

  async start() {
    repeat(REFRESH_MS, this.page.signal, () => this.refresh())
    await this.reload()
  }

  stop() {
    this.page.abort()
    this.reading?.abort()
  }

  /** The stream with the key of this page. Its requests end with the signal. */
  source(signal = this.page.signal) {
    return { stream: this.target, key: this.key, signal, watcher: this.watcher }
  }

  // Details.

  /** Loads the details, and then the rows. In the other order, an erasure between the two would go unnoticed. */
  async reload() {
    const { reading } = this
    await this.refresh()
    if (this.reading === reading && !this.isGone) this.showAgain()
  }

  /** Brings the page up to date, or marks it as outdated. */
  refresh() {
    return this.watcher.run(() => this.check())
  }

  /** Loads the details, and removes from the screen what is gone. */
  async check() {
    const former = this.found
    try {
      this.found = await this.watcher.lookUp()
    } catch (error) {
      if (error.status !== 404) throw error
      if (former || !this.isGone) this.forget(error)
      return
    }
    const { found } = this
    if (!found) return this.checkRows()
    this.facts.sample(found.tail.seq_num)
    this.describe()
    if (this.isGone || isOutdated(former, found) || this.mayHaveFilled()) this.showAgain()
    const start = await startOf(this.source(), found)
    if (found !== this.found) return
    this.facts.adopt(found, start)
    // Later rows may be left, which the list has not loaded.
    if (this.list?.dropBefore(start.first)) this.showAgain()
  }

  /** The check for a token that cannot see the details. */
  async checkRows() {
    const { list } = this
    this.describe()
    const mustRead = list ? await verifyRows(list) : this.isGone
    if (mustRead && list === this.list) this.showAgain()
  }

  /** Whether the stream has grown since an empty list from a position was read. Such a list does not follow it. */
  mayHaveFilled() {
    if (this.position.from === "newest" || this.wanted) return false
    return this.found.tail.seq_num > this.tailWhenShown && Boolean(this.list?.element.querySelector(".empty"))
  }

  /** Shows that the stream was deleted. */
  forget(error) {
    this.found = undefined
    this.facts.clear()
    this.related.replaceChildren()
    this.fail(error)
  }

  /** Shows the state of the stream, and the controls that fit it. */
  describe() {
    const { found } = this
    for (const control of this.element.querySelectorAll("[data-append], [data-close]")) control.disabled = this.watcher.isClosed
    if (!found) return
    this.states.replaceChildren(...states(found))
    if (found.durable) this.related.replaceChildren(...relations(this.target, found.durable))
    this.element.querySelector("[data-key]").hidden = !found.cipher
    // An encrypted stream hides its types and tags from the server.
    this.queryForm.hidden = Boolean(found.cipher) && !this.query
  }

  // Records.

  /** Shows the field for a position. */
  choose(from, isFirst) {
    const value = this.position.from === from ? this.position.value : ""
    const input = {
      seq: () => h("input", { type: "number", min: 0, required: true, value, "aria-label": "Sequence number" }),
      time: () => h("input", { type: "datetime-local", step: 1, required: true, value, "aria-label": "Time" }),
    }[from]?.()
    this.at.replaceChildren(...(input ? [input, h("button", {}, "Go")] : []))
    if (isFirst) return
    if (input) input.focus()
    else this.jump()
  }

  /** Shows the same query or search from the chosen position on. */
  jump() {
    this.go(this.query ? { query: this.query } : this.wanted ? { find: this.wanted } : {})
  }

  /** Shows the result of a `query` or of a text to `find`, or all records if the field is empty. */
  find(name, text) {
    if (text || this.wanted || this.query) this.go(text ? { [name]: text } : {})
  }

  /** Shows a selection from the chosen position on, and puts both into the address. */
  go(selection) {
    const at = this.at.querySelector("input")?.value
    if (at === "") {
      this.from.value = "newest"
      this.at.replaceChildren()
    }
    const address = addressOf({ from: this.from.value, value: at }, selection)
    this.adopt(address)
    this.text.value = this.wanted
    this.queryText.value = this.query
    this.describe()
    history.replaceState(history.state, "", `${linkTo(this.target)}${address.size ? `?${address}` : ""}`)
    this.show()
  }

  /** Where the records on screen begin, as parameters of a read. */
  startQuery() {
    const { from, value } = this.position
    if (from === "newest") return { tail_offset: PAGE_SIZE }
    // No record is from before 1970.
    if (from === "time") return { timestamp: Math.max(new Date(value).getTime(), 0) }
    return { seq_num: from === "start" ? 0 : Number(value) }
  }

  /** Where the matches of the query begin, as parameters of a read of events. The newest ones have no start. */
  startOfMatches() {
    if (this.position.from === "newest") return undefined
    const { timestamp, seq_num: position } = this.startQuery()
    if (timestamp !== undefined) return { from_time: timestamp }
    return position > 0 ? { after: position - 1 } : {}
  }

  /** Replaces the list by a new one. */
  show() {
    if (this.page.signal.aborted) return
    this.reading?.abort()
    this.reading = new AbortController()
    this.isGone = false
    const { signal } = this.reading
    this.tailWhenShown = this.found?.tail.seq_num
    this.list = this.query ? this.matches(signal) : this.wanted ? this.searched(signal) : this.records(signal)
    this.controls.replaceChildren(...[this.list.pause, this.list.status].filter(Boolean))
    this.results.replaceChildren(this.list.element)
  }

  /** Reads the rows again. A paused list stays paused. */
  showAgain() {
    const isPaused = this.list?.isPaused
    this.show()
    if (isPaused) this.list.isPaused = true
  }

  records(signal) {
    const list = new RecordList(this.source(signal), this.startQuery(), { row: (record) => this.row(record), facts: this.facts })
    list.dropBefore(this.found?.first_seq_num ?? 0)
    list.run().catch(async (error) => {
      const isLimited = error.status === 403 && (await this.mayReadEvents(signal))
      if (signal.aborted) return
      if (isLimited) this.showPermitted()
      else this.fail(error)
    })
    return list
  }

  /** Whether a token that cannot read records can read events, because it is limited to a query. */
  async mayReadEvents(signal) {
    if (isDurable(this.target)) return false
    const read = readEvents({ stream: this.target, signal }, [], { limit: 1 })
    return read.then(() => true).catch(() => false)
  }

  showPermitted() {
    this.limitNote.hidden = false
    this.query = PERMITTED
    this.show()
  }

  searched(signal) {
    return search(this.source(signal), { text: this.wanted, start: this.startQuery() }, (record) => this.row(record))
  }

  matches(signal) {
    const view = { column: this.column, parked: this.parked, format: this.format, linkToTerm: (key, name) => this.linkToTerm(key, name) }
    const matches = new Matches(this.source(signal), this.query, view)
    const start = this.startOfMatches()
    return start ? matchesFrom(matches, start) : new EventList(matches)
  }

  linkToTerm(key, name) {
    return `${linkTo(this.target)}?${addressOf(this.position, { [key]: name })}`
  }

  fail(error) {
    this.reading?.abort()
    this.list = undefined
    this.isGone = error.status === 404
    this.controls.replaceChildren()
    const isEncrypted = error.status === 400 && /encryption|decrypt/i.test(`${error.body.code} ${error.message}`)
    const gone = () => empty("There is no such stream", error.message, h("a", { href: link(this.target.kind, this.target.container) }, "Show the other streams"))
    const locked = () => empty("This stream is encrypted", error.message, button("Enter its key", () => this.askKey(), "main"))
    this.results.replaceChildren(isEncrypted ? locked() : this.isGone ? gone() : refused(error))
  }

  row(record) {
    // An encrypted stream has no queries.
    const linkToTerm = this.key ? undefined : (key, name) => this.linkToTerm(key, name)
    this.hasEvents ||= hasType(record)
    const marks = this.parked.of({ stream: this.target.name, at: record.seqNum, timestamp: record.timestamp })
    return row(record, { format: this.format, linkToTerm, marks, column: !isDurable(this.target) && this.column.add(record) })
  }

  // Actions.

  reformat(format) {
    this.format = format
    sessionStorage.setItem("leat-format", format)
    this.show()
  }

  /** The key stays in the memory of this page. */
  askKey() {
    const key = h("input", { type: "password", autocomplete: "off", value: this.key ?? "" })
    const make = () => {
      key.type = "text"
      key.value = btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(32))))
    }
    dialog("Encryption key of the stream", field("Key", key, "Base64 of 32 bytes. It is sent with each read and append, and forgotten when you leave this page. Nobody can read the records without it, so keep it."), {
      label: "Use this key",
      extra: button("Make a new key", make),
      submit: () => {
        this.key = key.value.trim() || undefined
        this.reload()
      },
    })
    key.focus()
  }

  async trim() {
    await onThisPage(this.check()).catch((error) => {
      // A token may permit to trim, but not to read.
      if (error.status !== 403) throw error
    })
    await trim(this.target, { found: this.facts.found, start: this.facts.start, key: this.key }, () => this.refresh())
  }

  download() {
    if (this.query) return downloadEvents(this.source(), this.query, this.startOfMatches())
    return download(this.source(), { text: this.wanted, start: this.startQuery() })
  }

  copyAs() {
    if (this.query) return showQuery({ stream: this.target }, this.query, PAGE_SIZE, this.list?.readableStart?.())
    return showRead(this.target, this.startQuery(), PAGE_SIZE, Boolean(this.found?.cipher))
  }

  append() {
    const kind = this.hasEvents || this.query ? "event" : "record"
    appendTo(this.target, { found: this.found, key: this.key, kind }, (message) => this.appended(message))
  }

  appended(message) {
    toast(message)
    this.refresh()
  }

  close() {
    dialog("Close the stream", h("p", {}, "Nobody can append to it any more. Readers are told that they have reached the end."), {
      label: "Close it",
      kind: "danger",
      submit: async () => {
        await change("POST", own(this.target), { headers: { "stream-closed": "true" } })
        await this.refresh()
      },
    })
  }
}

/** The parameters of an address for a selection from a position on. */
function addressOf({ from, value }, selection) {
  return new URLSearchParams({ ...(from === "newest" ? {} : { from }), ...(value ? { at: value } : {}), ...selection })
}

/** The position in an address. */
function position(query) {
  const from = query.get("from") ?? "newest"
  const value = query.get("at") ?? ""
  const isValid = from === "start" || (from === "seq" && Number.isInteger(Number(value)) && value >= 0) || (from === "time" && !Number.isNaN(Date.parse(value)))
  return isValid ? { from, value } : { from: "newest", value: "" }
}
