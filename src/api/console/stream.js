// Page of a stream: its newest records, then new ones as they arrive, or those of a position, search or query.

import { call, details, head, inBasin, isDurable, own, read, readEvents } from "./api.js"
import { appendTo, fence, trim } from "./append.js"
import { HeaderColumn } from "./column.js"
import { KINDS, crumbs, linkTo, refused, states } from "./containers.js"
import { button, bytes, confirmName, count, dialog, duration, empty, field, h, link, select, since, toast, usd, visible } from "./dom.js"
import { download, downloadEvents } from "./download.js"
import { eraseRecords } from "./erase.js"
import { EventList } from "./events.js"
import { configureStream } from "./forms.js"
import { follow } from "./live.js"
import { matchesFrom } from "./matches-from.js"
import { Matches } from "./matches.js"
import { ParkedMarks } from "./parked.js"
import { queryIn, querySearch } from "./query.js"
import { FORMATS, extrasToggle, hasType, open, row } from "./record.js"
import { search } from "./search.js"
import { showQuery, showRead } from "./snippets.js"

/** Records that are loaded at once, and the most that are shown while new ones arrive. */
const PAGE_SIZE = 100
const SHOWN_MAX = 200
/** Time between two updates of the list. */
const FLUSH_MS = 200
/** Time between two requests for the details. */
const REFRESH_MS = 10_000
/** Price of a GB in S3 Standard for a month. */
const GB_MONTH_USD = 0.023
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
    this.samples = []
    this.build()
  }

  /** Takes from an address what the page shows: the events of a query, the records with a text, or those at a position. */
  adopt(address) {
    this.query = isDurable(this.target) ? "" : queryIn(address)
    this.wanted = this.query ? "" : (address.get("find") ?? "")
    this.position = position(address)
  }

  build() {
    const { target } = this
    const durable = isDurable(target)
    this.states = h("span", { class: "states" })
    this.facts = h("dl", { class: "facts extra" })
    this.list = h("ol", { class: "records", "aria-label": "Records" })
    this.status = h("span", { class: "live", role: "status" })
    this.controls = h("span", { class: "bar" })
    this.note = h("div")
    this.pause = button("Pause", () => this.togglePause(), "", { "data-pause": true, title: "Key: p" })
    this.earlier = button("Load earlier records", () => this.loadEarlier(), "wide")
    this.more = button("Load more", () => this.loadMore(), "wide")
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
      button("Append", () => this.append(), "main"),
      extrasToggle(),
      !durable && button("Trim", () => trim(target, this.found, this.key, () => this.refresh()), "extra"),
      !durable && button("Fence", () => fence(target, this.found, this.key, () => this.refresh()), "extra"),
      !durable && button("Configure", () => this.configure(), "extra"),
      durable && button("Close", () => this.close(), "extra", { "data-close": true }),
      !durable && button("Erase…", () => eraseRecords(target, () => this.show(), this.query), "danger quiet extra"),
      button("Delete", () => removeStream(target), "danger quiet extra"),
    ]
    this.element = h(
      "div",
      {},
      crumbs([KINDS[target.kind].many, "#/"], [target.container, link(target.kind, target.container)]),
      h("header", { class: "bar" }, h("h1", { class: "name" }, h("span", {}, visible(target.name)), this.states), h("span", { class: "grow" }), actions),
      this.facts,
      this.limitNote,
      finder,
      h("section", { class: "card" }, bar, this.results, this.note, this.earlier, this.list, this.more),
      this.related,
    )
    this.choose(this.position.from, true)
  }

  async start() {
    const refresh = setInterval(() => document.hidden || this.refresh(), REFRESH_MS)
    this.page.signal.addEventListener("abort", () => clearInterval(refresh))
    await Promise.all([this.refresh(), this.show()])
  }

  stop() {
    this.page.abort()
    this.reading?.abort()
  }

  // Details.

  async refresh() {
    try {
      this.found = await call("GET", details(this.target), { signal: this.page.signal })
    } catch (error) {
      this.detailsError = error
      if (!this.page.signal.aborted && !this.found) this.facts.replaceChildren()
      return
    }
    this.sample(this.found.tail.seq_num)
    this.describe()
  }

  /** Shows the figures above the records. */
  describe() {
    const { found } = this
    if (!found) return
    const { durable, config } = found
    const tail = Math.max(found.tail.seq_num, this.tail ?? 0)
    const retention = config.retention_policy
    const kept = retention.age === undefined ? "until trimmed" : duration(retention.age)
    const facts = [
      ["Stored records", count(tail - found.first_seq_num), `Sequence numbers ${found.first_seq_num} to ${tail - 1}`],
      ["Rate", `${this.rate()} / s`, "Records per second in the last ten seconds"],
      ["Size", bytes(found.stored_bytes), "Bodies and headers, with 8 bytes for each record"],
      ["Monthly cost", usd((found.stored_bytes / 2 ** 30) * GB_MONTH_USD), "Of the storage in S3 Standard, without requests"],
      ["Last append", since(this.lastArrival ?? found.last_append_at)],
      durable ? ["Content type", durable.content_type] : ["Retention", kept],
      durable ? ["Expires", durable.expires_at ? since(durable.expires_at) : "never"] : ["Storage class", config.storage_class],
    ]
    this.facts.replaceChildren(...facts.map(([name, value, title]) => h("div", { title }, h("dt", {}, name), h("dd", {}, value))))
    this.states.replaceChildren(...states(found))
    if (durable) this.relate(durable)
    this.element.querySelector("[data-key]").hidden = !found.cipher
    // An encrypted stream hides its types and tags from the server.
    this.queryForm.hidden = Boolean(found.cipher) && !this.query
    const close = this.element.querySelector("[data-close]")
    if (close) close.disabled = durable.closed
  }

  /** Remembers the end of the stream, from which the rate is computed. */
  sample(tail) {
    const now = performance.now()
    if (tail < (this.tail ?? 0)) this.samples = []
    // The details are older than what has just arrived.
    if (tail > (this.tail ?? tail)) this.lastArrival = Date.now()
    this.tail = tail
    this.samples.push([now, tail])
    while (this.samples.length > 2 && this.samples[1][0] < now - 10_000) this.samples.shift()
  }

  rate() {
    const [[began, first] = [0, 0]] = this.samples
    const secs = (performance.now() - began) / 1000
    const perSecond = secs < 0.5 ? 0 : (this.tail - first) / secs
    return perSecond === 0 || perSecond >= 10 ? count(Math.round(perSecond)) : perSecond.toFixed(1)
  }

  /** Snapshot, forks and producers. */
  relate({ snapshot, forked_from: source, forks, producers, has_older_producers: hasOlder }) {
    const other = ({ stream, same_bucket: isNear }) =>
      !stream ? "a stream that your token does not permit" : isNear ? h("a", { href: linkTo({ ...this.target, name: stream }) }, stream) : `${stream} in another bucket`
    const sections = [
      (source || forks.length > 0) &&
        h(
          "section",
          { class: "card pad" },
          h("h2", {}, "Forks"),
          source && h("p", {}, "Forked from ", other(source), ` at message ${source.seq_num}`),
          forks.length > 0 && h("ul", {}, forks.map((fork) => h("li", {}, other(fork)))),
        ),
      snapshot &&
        h(
          "section",
          { class: "card pad" },
          h("h2", {}, "Snapshot"),
          h("p", {}, `It replaces the messages before ${snapshot.seq_num}: ${bytes(snapshot.bytes)} of ${snapshot.content_type}.`),
        ),
      producers.length > 0 &&
        h(
          "section",
          { class: "card" },
          h("h2", { class: "pad" }, "Producers"),
          h(
            "table",
            {},
            h("thead", {}, h("tr", {}, ["Id", "Epoch", "Sequence number", "Last append"].map((name) => h("th", { scope: "col" }, name)))),
            h("tbody", {}, producers.toReversed().map(({ id, epoch, seq, last_append_at: last }) => h("tr", {}, h("td", {}, id), h("td", {}, epoch), h("td", {}, seq), h("td", {}, since(last))))),
          ),
          hasOlder && h("p", { class: "soft pad" }, "There are older producers."),
        ),
    ].filter(Boolean)
    this.related.replaceChildren(...sections)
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

  /** Shows the records from the chosen position on, and puts it into the address. */
  jump() {
    const value = this.at.querySelector("input")?.value
    const address = new URLSearchParams(this.from.value === "newest" ? {} : { from: this.from.value, ...(value ? { at: value } : {}) })
    if (this.query) address.set("query", this.query)
    this.go(address)
  }

  /** Shows the result of a `query` or of a text to `find`, or the newest records if the field is empty. */
  find(name, text) {
    if (!text && !this.wanted && !this.query) return
    this.from.value = "newest"
    this.at.replaceChildren()
    this.go(new URLSearchParams(text ? { [name]: text } : {}))
  }

  go(address) {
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
    if (from === "time") return { timestamp: new Date(value).getTime() }
    return { seq_num: from === "start" ? 0 : Number(value) }
  }

  /** Where the matches of the query begin, as parameters of a read of events. The newest ones have no start. */
  startOfMatches() {
    if (this.position.from === "newest") return undefined
    const { timestamp, seq_num: position } = this.startQuery()
    if (timestamp !== undefined) return { from_time: timestamp }
    return position > 0 ? { after: position - 1 } : {}
  }

  async show() {
    this.reading?.abort()
    this.reading = new AbortController()
    const { signal } = this.reading
    this.isLive = this.position.from === "newest" && !this.wanted && !this.query
    this.isPaused = false
    this.opened = 0
    this.waiting = []
    this.pause.hidden = !this.isLive
    this.state("")
    this.list.classList.toggle("reversed", this.isLive)
    const isSearch = Boolean(this.wanted || this.query)
    this.note.hidden = isSearch
    this.controls.replaceChildren(this.pause, this.status)
    this.results.replaceChildren()
    if (isSearch) {
      this.list.replaceChildren()
      this.earlier.hidden = this.more.hidden = true
      return this.query ? this.showMatches(signal) : this.showFound(signal)
    }
    try {
      const batch = await read(this.target, { ...this.startQuery(), count: PAGE_SIZE, clamp: true }, { key: this.key, signal })
      const records = batch.records.map(open)
      this.list.replaceChildren(...this.ordered(records).map((record) => this.row(record)))
      this.bounds(records)
      const next = records.length ? records.at(-1).seqNum + 1 : Number(batch.tail?.seq_num ?? 0)
      this.sample(Math.max(next, this.tail ?? 0))
      this.update()
      if (this.isLive) this.run(next, signal)
    } catch (error) {
      const isLimited = error.status === 403 && (await this.mayReadEvents(signal))
      if (signal.aborted) return
      if (isLimited) this.showPermitted()
      else this.fail(error)
    }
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

  showFound(signal) {
    this.results.append(search({ stream: this.target, key: this.key, signal }, this.wanted, (record) => this.row(record)))
  }

  showMatches(signal) {
    const view = { column: this.column, parked: this.parked, format: this.format, linkToTerm: (key, name) => this.linkToTerm(key, name) }
    const matches = new Matches({ stream: this.target, signal }, this.query, view)
    const start = this.startOfMatches()
    if (start) return this.results.append(matchesFrom(matches, start))
    const events = new EventList(matches)
    this.controls.replaceChildren(events.pause, events.status)
    this.results.append(events.element)
  }

  linkToTerm(key, name) {
    return `${linkTo(this.target)}?${new URLSearchParams({ [key]: name })}`
  }

  fail(error) {
    this.list.replaceChildren()
    this.earlier.hidden = this.more.hidden = true
    this.state("")
    const isEncrypted = error.status === 400 && /encryption|decrypt/i.test(`${error.body.code} ${error.message}`)
    const gone = () => empty("There is no such stream", error.message, h("a", { href: link(this.target.kind, this.target.container) }, "Show the other streams"))
    const locked = () => empty("This stream is encrypted", error.message, button("Enter its key", () => this.askKey(), "main"))
    this.note.replaceChildren(isEncrypted ? locked() : error.status === 404 ? gone() : refused(error))
  }

  /** Newest first while new records arrive, otherwise in their order. */
  ordered(records) {
    return this.isLive ? records.toReversed() : records
  }

  row(record) {
    const ontoggle = (isOpen) => {
      this.opened += isOpen ? 1 : -1
      this.update()
    }
    // An encrypted stream has no queries.
    const linkToTerm = this.key ? undefined : (key, name) => this.linkToTerm(key, name)
    this.hasEvents ||= hasType(record)
    const marks = this.parked.of({ stream: this.target.name, at: record.seqNum, timestamp: record.timestamp })
    return row(record, { format: this.format, ontoggle, linkToTerm, marks, column: !isDurable(this.target) && this.column.add(record) })
  }

  /** First and last record on screen. */
  bounds(records) {
    this.shown = records.length ? [records[0].seqNum, records.at(-1).seqNum] : null
  }

  /** Shows new records until the page or its position changes. */
  async run(next, signal) {
    const flush = setInterval(() => this.flush(), FLUSH_MS)
    signal.addEventListener("abort", () => clearInterval(flush))
    const onstate = (state, why) => {
      if (!signal.aborted) this.state(state, why)
    }
    onstate("live")
    try {
      for await (const { records = [], tail } of follow(this.target, next, { signal, key: this.key, onstate })) {
        if (signal.aborted) return
        // What would not be shown is not decoded either.
        this.waiting = [...this.waiting, ...records].slice(-SHOWN_MAX)
        const end = records.length ? Number(records.at(-1).seq_num) + 1 : tail?.seq_num
        if (end !== undefined) this.sample(Math.max(Number(end), this.tail))
      }
    } catch (error) {
      if (!signal.aborted) this.fail(error)
    }
  }

  /** Adds the records that have arrived. An open record stays where it is. */
  flush() {
    this.describe()
    this.update()
    if (this.isPaused || this.opened > 0 || this.waiting.length === 0) return
    const records = this.waiting.map(open)
    this.waiting = []
    // Scrolling back keeps what is read in place, as long as it is not removed.
    const kept = Math.max(0, SHOWN_MAX - records.length)
    const last = this.shown?.[1]
    const isGap = last !== undefined && records[0].seqNum !== last + 1 && records.length === SHOWN_MAX
    while (this.list.childElementCount > (isGap ? 0 : kept)) this.list.lastChild.remove()
    const rows = this.ordered(records).map((record) => this.row(record))
    // Many at once need no attention each.
    if (rows.length <= 10) for (const added of rows) added.classList.add("new")
    this.list.prepend(...rows)
    this.shown = [Number(this.list.lastChild.dataset.seq), records.at(-1).seqNum]
    this.update()
  }

  update() {
    const isEmpty = this.list.childElementCount === 0
    const first = this.shown?.[0] ?? 0
    const start = this.found?.first_seq_num ?? 0
    this.earlier.hidden = this.isLive || isEmpty || first <= start
    this.more.hidden = isEmpty || (this.isLive ? first <= start : this.shown[1] + 1 >= this.tail)
    this.more.textContent = this.isLive ? "Load earlier records" : "Load more records"
    const none = this.isLive ? "New records appear here as soon as they are appended." : "There are none from this position on."
    if (!isEmpty) this.note.replaceChildren()
    else if (!this.note.hasChildNodes() || this.note.dataset.none) {
      this.note.dataset.none = "true"
      if (this.note.dataset.text !== none) this.note.replaceChildren(empty("No records", none))
      this.note.dataset.text = none
    }
    if (this.isLive) this.announce()
  }

  state(state, why = "") {
    this.connection = state
    this.why = why
    this.announce()
  }

  announce() {
    const isHeld = this.isPaused || this.opened > 0
    const behind = this.shown && this.tail ? this.tail - 1 - this.shown[1] : 0
    const news = behind > 0 ? `, ${count(behind)} new` : ""
    const texts = { live: "Live", reconnecting: `Reconnecting… ${this.why ?? ""}`, "": "" }
    const held = this.isPaused ? `Paused${news}` : `Paused while a record is open${news}`
    const text = !this.isLive ? "" : this.connection === "live" && isHeld ? held : texts[this.connection]
    if (this.status.textContent !== text) this.status.textContent = text
    this.status.dataset.state = isHeld ? "paused" : this.connection
    this.pause.textContent = this.isPaused ? "Resume" : "Pause"
  }

  togglePause() {
    this.isPaused = !this.isPaused
    this.flush()
  }

  /** Loads the records before those on screen. */
  async loadEarlier() {
    const [first, last] = this.shown
    const from = Math.max(first - PAGE_SIZE, 0)
    await this.load({ seq_num: from, count: first - from }, (records) => {
      const rows = this.ordered(records.filter(({ seqNum }) => seqNum < first)).map((record) => this.row(record))
      if (this.isLive) this.list.append(...rows)
      else this.list.prepend(...rows)
      // If there is a gap, the records before it are gone.
      this.shown = [rows.length ? Math.min(...rows.map((row) => Number(row.dataset.seq))) : 0, last]
    })
  }

  async loadMore() {
    if (this.isLive) {
      // New records would push out the old ones.
      this.isPaused = true
      return this.loadEarlier()
    }
    const [first, last] = this.shown
    await this.load({ seq_num: last + 1, count: PAGE_SIZE }, (records) => {
      this.list.append(...records.map((record) => this.row(record)))
      this.shown = [first, records.at(-1)?.seqNum ?? this.tail - 1]
    })
  }

  async load(query, add) {
    const { signal } = this.reading
    try {
      const { records, tail } = await read(this.target, query, { key: this.key, signal })
      if (tail) this.sample(Math.max(tail.seq_num, this.tail ?? 0))
      add(records.map(open))
      this.update()
    } catch (error) {
      if (!signal.aborted) toast(error.message, "bad")
    }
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
        this.note.replaceChildren()
        this.show()
      },
    })
    key.focus()
  }

  configure() {
    if (this.found) configureStream(this.target, this.found.config, () => this.refresh())
    else if (this.detailsError) toast(this.detailsError.message, "bad")
  }

  download() {
    if (this.query) downloadEvents({ stream: this.target }, this.query)
    else download(this.target, { key: this.key, text: this.wanted })
  }

  copyAs() {
    if (this.query) return showQuery({ stream: this.target }, this.query, PAGE_SIZE, this.startOfMatches())
    showRead(this.target, this.startQuery(), PAGE_SIZE, Boolean(this.found?.cipher))
  }

  append() {
    const kind = this.hasEvents || this.query ? "event" : "record"
    appendTo(this.target, { found: this.found, key: this.key, kind }, (message) => this.appended(message))
  }

  appended(message) {
    toast(message)
    this.refresh()
    if (!this.isLive) this.update()
  }

  close() {
    dialog("Close the stream", h("p", {}, "Nobody can append to it any more. Readers are told that they have reached the end."), {
      label: "Close it",
      kind: "danger",
      submit: async () => {
        await head("POST", own(this.target), { headers: { "stream-closed": "true" } })
        await this.refresh()
      },
    })
  }
}

/** Deletes a stream after its name was typed. */
const removeStream = (stream) =>
  confirmName("Delete the stream", "All its records are deleted. You cannot undo this.", stream.name, async () => {
    await call("DELETE", own(stream), { headers: isDurable(stream) ? {} : inBasin(stream) })
    toast(`Deleted ${visible(stream.name)}`)
    location.hash = link(stream.kind, stream.container)
  })

/** The position in an address. */
function position(query) {
  const from = query.get("from") ?? "newest"
  const value = query.get("at") ?? ""
  return ["start", "seq", "time"].includes(from) ? { from, value } : { from: "newest", value: "" }
}
