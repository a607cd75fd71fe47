// Page of the subscriptions of a basin or bucket: how far each one is, and what an operator can change.

import { call, parse, send } from "./api.js"
import { jsonView, textView } from "./body.js"
import { KINDS, crumbs, refused, reload, views } from "./containers.js"
import {
  badge,
  button,
  check,
  confirmName,
  count,
  dialog,
  duration,
  empty,
  field,
  h,
  link,
  onThisPage,
  plural,
  select,
  since,
  time,
  toast,
} from "./dom.js"
import { seconds, span } from "./forms.js"
import { fieldsOf, partsOf } from "./json.js"
import { PARKED_COPIES, backlog, isDamaged } from "./losses.js"
import { move } from "./move.js"
import { change } from "./outcome.js"
import { showWaitingTimers } from "./waiting.js"

/**
 * @typedef {object} Subscription
 * @property {string} name
 * @property {"events" | "webhook" | "pull-wake"} type
 * @property {"active" | "paused" | "failed"} status
 * @property {string} [url]
 * @property {string} [queue]
 * @property {string} [stream]
 * @property {object[]} [query]
 * @property {"records" | "events"} [format]
 * @property {number | null} [delay_ms]
 * @property {"arrival" | "due"} [when]
 * @property {boolean} [stops_at_timers]
 * @property {string | null} [next_due_at]
 * @property {string | null} [next_search_at]
 * @property {number} [parked_events]
 * @property {number | null} [failing_position]
 * @property {{ first: number, last: number, events: number, answer: string } | null} [failed_batch]
 * @property {string} [wake_stream]
 * @property {string} [prefix]
 * @property {string} [pattern]
 * @property {string[]} [types]
 * @property {number} position
 * @property {number} tail
 * @property {number} lag_ms
 * @property {number} failures
 * @property {number} expired_events
 * @property {string | null} next_attempt_at
 * @property {{ at: string, message: string } | null} last_error
 * @property {string[]} [warnings]
 */

/** Each subscription on screen costs requests to the store at each refresh. */
const PAGE_SIZE = 20
const REFRESH_MS = 5_000
/** How many further pages the first one searches for subscriptions that need attention. It does so only once. */
const SEARCHED_PAGES_MAX = 49
/** Characters of a body that a dialog shows at first. */
const BODY_MAX = 4_000
const KEPT_FOR_EVER =
  "Timers need a stream that keeps its events for ever. If nobody has chosen the retention of the stream, " +
  "this subscription changes it to “for ever”. With another retention, it is refused."

/** @type {(one: Subscription) => number} Failing subscriptions come first, and then those with parked events. */
const urgency = ({ failures, parked_events }) => (failures > 0 ? 2 : parked_events > 0 ? 1 : 0)

/** @type {(all: Subscription[]) => Subscription[]} */
const urgentFirst = (all) => [...all].sort((a, b) => urgency(b) - urgency(a))

/**
 * Finds the most urgent subscriptions whose names follow `after`.
 * @param {string} path
 * @param {string} after
 * @param {AbortSignal} signal
 */
async function findUrgent(path, after, signal) {
  /** @type {Subscription[]} */
  const found = []
  for (let pages = 0; pages < SEARCHED_PAGES_MAX; pages++) {
    const page = await call("GET", path, { query: { start_after: after, limit: PAGE_SIZE }, signal })
    found.push(...page.subscriptions.filter(urgency))
    if (!page.has_more) break
    after = page.subscriptions.at(-1).name
  }
  return urgentFirst(found).slice(0, PAGE_SIZE)
}

/**
 * `#/{kind}/{container}/subscriptions`
 * @param {string} kind
 * @param {string} container
 * @param {URLSearchParams} query
 */
export function subscriptionsPage(kind, container, query) {
  const path = `v1/${kind}/${encodeURIComponent(container)}/subscriptions`
  const running = new AbortController()
  const [list, note] = [h("div"), h("div")]
  /** @type {Map<string, Card>} Cards stay during a refresh, so that their buttons keep the focus. */
  let cards = new Map()

  /** @type {Subscription[] | undefined} The urgent subscriptions of later pages, which the first page shows, too. */
  let urgent
  /** @param {string} name */
  const pathOf = (name) => `${path}/${encodeURIComponent(name)}`

  /**
   * @param {{ subscriptions: Subscription[], has_more: boolean }} answer
   * @param {Subscription[]} others
   */
  function show({ subscriptions, has_more }, others = []) {
    const later = others.filter((other) => !subscriptions.some(({ name }) => name === other.name))
    const all = urgentFirst([...subscriptions, ...later])
    const isSame = all.length === cards.size && all.every(({ name }) => cards.has(name))
    const hasSameOrder = [...cards.keys()].every((name, index) => name === all[index]?.name)
    // A card must not move away while somebody is about to press its buttons.
    if (!isSame || (!hasSameOrder && !list.matches(":hover, :focus-within"))) {
      cards = new Map(all.map(({ name }) => [name, cards.get(name) ?? new Card(pathOf(name), name, container)]))
      list.replaceChildren(...[...cards.values()].map(({ element }) => element))
    }
    for (const one of all) cards.get(one.name).show(one)
    note.replaceChildren()
    if (subscriptions.length === 0) {
      const hint = kind === "buckets" ? " Create one with the API." : ""
      note.append(empty("No subscriptions", `A subscription calls your code when a stream changes.${hint}`))
    }
    if (has_more) {
      const href = `${link(kind, container, "subscriptions")}?after=${encodeURIComponent(subscriptions.at(-1).name)}`
      note.append(h("a", { href }, "Next page"))
    }
  }

  /**
   * The current status of a subscription, as a list that is empty after its deletion.
   * @param {Subscription} former
   */
  const reloaded = (former) =>
    call("GET", pathOf(former.name), { signal: running.signal }).then(
      (current) => [current],
      // Only a listing has a status for a damaged subscription.
      (error) => (error.status === 404 ? [] : [former]),
    )

  async function refresh() {
    const { signal } = running
    const after = query.get("after") ?? ""
    try {
      const page = await call("GET", path, { query: { start_after: after, limit: PAGE_SIZE }, signal })
      show(page, (await Promise.all((urgent ?? []).map(reloaded))).flat())
      if (!urgent && page.has_more && after === "") {
        urgent = await findUrgent(path, page.subscriptions.at(-1).name, signal)
        show(page, urgent)
      }
    } catch (error) {
      // Old figures would look like those of a healthy subscription.
      show({ subscriptions: [], has_more: false })
      if (error.body?.code !== "feed_not_found") note.replaceChildren(refused(error))
    }
    do await new Promise((resolve) => setTimeout(resolve, REFRESH_MS))
    while (document.hidden && !signal.aborted)
    if (!signal.aborted) refresh()
  }

  refresh()
  const actions = [
    h("span", { class: "grow" }),
    kind === "basins" && button("New subscription", () => create(path), "main"),
  ]
  return {
    title: `Subscriptions of ${container}`,
    stop: () => running.abort(),
    content: [
      crumbs([KINDS[kind].many, "#/"]),
      h("header", { class: "bar" }, h("h1", { class: "name" }, container), actions),
      views(kind, container, "subscriptions"),
      list,
      note,
    ],
  }
}

/**
 * Asks for the settings of a subscription of a basin.
 * @param {string} path
 */
function create(path) {
  /** @type {(name: string, more?: object) => HTMLElement} */
  const input = (name, more) => h("input", { name, autocomplete: "off", spellcheck: "false", ...more })
  const retention = h("p", { class: "notice", role: "status", hidden: true }, KEPT_FOR_EVER)
  const fields = [
    field("Name", input("name", { required: true })),
    field(
      "Send to",
      select(
        [
          ["url", "A URL"],
          ["queue", "A queue of Amazon SQS"],
        ],
        { name: "kind" },
      ),
    ),
    field(
      "Receiver",
      input("receiver", { required: true }),
      "The URL, or the name of a queue that the operator has allowed.",
    ),
    field("Stream", input("stream", { placeholder: "All streams, through the feed" })),
    field("Types of events", input("types", { placeholder: "All, or a list such as paid, shipped" })),
    field(
      "Format",
      select(
        [
          ["", "Records, with headers and a body"],
          ["events", "Events, with a type, tags and data"],
        ],
        { name: "format" },
      ),
      "It cannot be changed later.",
    ),
    span(
      "delay",
      undefined,
      "Delay",
      "Optional, and only for one stream. Each event is sent this long after its arrival.",
      "60",
    ),
    field(
      "Authorization header",
      input("authorization", { type: "password", autocomplete: "new-password" }),
      "Optional. It is never shown again.",
    ),
    field(
      "Park an event after",
      input("park_after", { type: "number", min: 1 }),
      "Failed attempts until the event is parked (dead-lettered). Without a limit, a bad event blocks the later ones.",
    ),
    field(
      "Timers",
      select(
        [
          ["", "None expected"],
          ["due", "Send each at its due time"],
          ["arrival", "Send each at once"],
        ],
        { name: "when", onchange: ({ target }) => (retention.hidden = target.value !== "due") },
      ),
      "If none are expected, an early timer of the types above stops the subscription.",
    ),
    retention,
    check("Begin with the oldest event", { name: "oldest" }),
  ]
  /** @param {FormData} data */
  async function submit(data) {
    const { name, kind, receiver, stream, types, format, when, authorization, park_after, oldest } = Object.fromEntries(
      [...data].map(([key, value]) => [key, String(value)]),
    )
    const wanted = types
      .split(",")
      .map((type) => type.trim())
      .filter(Boolean)
    const delay = seconds(data, "delay")
    const json = {
      [kind]: receiver.trim(),
      stream: stream || undefined,
      query: wanted.length > 0 ? [{ types: wanted }] : undefined,
      format: format || undefined,
      delay_ms: delay ? delay * 1_000 : undefined,
      when: when || undefined,
      headers: authorization ? { authorization } : undefined,
      park_after: park_after ? Number(park_after) : undefined,
      position: oldest ? 0 : undefined,
    }
    await change("PUT", `${path}/${encodeURIComponent(name.trim())}`, { json })
    reload()
  }
  dialog("New subscription", fields, { label: "Create", submit })
}

/**
 * Shows an event in the format of records.
 * @param {{ headers?: string[][], body?: string }} record
 */
function content({ headers = [], body = "" }) {
  const parts = [headers.map((pair) => pair.join(": ")).join("\n"), body]
  return textView(parts.filter(Boolean).join("\n\n") || "No content", BODY_MAX)
}

/**
 * Whether the last error of a subscription has no effect any more. The server keeps it until the next one.
 * A worker can fail without a failed attempt, so this is known only for events.
 * @param {Subscription} subscription
 */
const hasRecovered = ({ type, failures, parked_events, expired_events }) =>
  type === "events" && failures === 0 && !parked_events && !expired_events

/** @param {number} ms */
function lag(ms) {
  const unit = [86_400, 3_600, 60, 1].find((secs) => ms >= secs * 1_000)
  return unit ? duration(Math.floor(ms / 1_000 / unit) * unit) : ms > 0 ? `${ms} ms` : "none"
}

/** One subscription. */
class Card {
  /**
   * @param {string} path
   * @param {string} name
   * @param {string} container
   */
  constructor(path, name, container) {
    this.container = container
    this.path = path
    this.state = h("span", { class: "states" })
    this.details = h("div")
    this.pause = button("Pause", () => this.change({ paused: this.shown.status !== "paused" }))
    this.retry = button("Retry now", () => this.change({}).then(() => toast("The next attempt begins now")))
    this.ofEvent = [button("Show event", () => this.showEvent()), button("Park…", () => this.pass("park"))]
    this.skip = button("Skip…", () => this.pass("skip"))
    this.parked = button("Parked events", () => this.showParked())
    this.arrival = button("Send timers at once", () => this.sendTimersAtOnce())
    this.remedies = h("footer", { class: "bar" }, this.retry, this.arrival, this.ofEvent, this.skip, this.parked)
    const showTimers = async () =>
      showWaitingTimers(name, path, { kind: "basins", container, name: await onThisPage(this.followedName()) })
    this.timers = button("Waiting timers", showTimers)
    const actions = [
      this.timers,
      this.pause,
      button("Move…", () =>
        move(
          () => this.load(),
          (position) => this.change({ position }),
        ),
      ),
      button("Delete", () => this.remove(), "danger quiet"),
    ]
    const head = h(
      "header",
      { class: "bar" },
      h("h2", { class: "name" }, name, this.state),
      h("span", { class: "grow" }),
      actions,
    )
    this.element = h(
      "section",
      { class: "card pad subscription", "aria-label": name },
      head,
      this.details,
      this.remedies,
    )
  }

  /** @param {Subscription} shown */
  show(shown) {
    this.shown = shown
    const {
      status,
      last_error: error,
      next_attempt_at: next,
      failed_batch: batch,
      failing_position: failing = null,
    } = shown
    // An event that is not yet due has a next attempt, too.
    const canRetry = Boolean(next) && shown.failures > 0
    const isAtTimer = canRetry && Boolean(shown.stops_at_timers && shown.next_due_at)
    this.retry.hidden = !canRetry || isAtTimer
    this.arrival.hidden = !isAtTimer
    for (const action of this.ofEvent) action.hidden = batch?.events !== 1
    // Otherwise the receiver may just be down.
    this.skip.hidden = failing === null
    this.timers.hidden = shown.when !== "due"
    this.parked.hidden = !shown.parked_events
    this.remedies.hidden = !canRetry && batch?.events !== 1 && !shown.parked_events
    this.state.replaceChildren(badge(status, { active: "accent", paused: "warn", failed: "bad" }[status]))
    this.pause.textContent = status === "paused" ? "Resume" : "Pause"
    const filter = [
      shown.stream && `stream ${shown.stream}`,
      shown.prefix && `prefix ${shown.prefix}`,
      shown.pattern,
      shown.types?.join(", "),
      shown.query && JSON.stringify(shown.query),
    ]
      .filter(Boolean)
      .join("; ")
    /** @type {(ms: number) => string} */
    const delayOf = (ms) => (ms % 1_000 === 0 ? duration(ms / 1_000) : `${count(ms)} ms`)
    /** @type {(batch: { events: number, first: number, last: number }) => string} */
    const positionsOf = ({ events, first, last }) => (events === 1 ? count(first) : `${count(first)} to ${count(last)}`)
    const facts = [
      ["Position", count(shown.position)],
      [shown.stream ? "Tail of the stream" : "Tail of the feed", count(shown.tail)],
      ["Lag", lag(shown.lag_ms)],
      shown.delay_ms > 0 && ["Delay", delayOf(shown.delay_ms)],
      shown.when === "due" && ["Sends", "at the due time"],
      shown.next_due_at && ["Next due", time(shown.next_due_at)],
      shown.next_search_at && ["Nothing due before", time(shown.next_search_at)],
      shown.format && ["Format", shown.format],
      failing !== null && ["Failing event", count(failing)],
      batch && failing === null && ["Failed batch", positionsOf(batch)],
      shown.parked_events > 0 && ["Parked", count(shown.parked_events)],
      shown.failures > 0 && ["Failed attempts", count(shown.failures)],
      next && status === "failed" && !isAtTimer && ["Next attempt", time(next).split(" ")[1]],
      shown.expired_events > 0 && ["Expired undelivered", count(shown.expired_events)],
    ].filter(Boolean)
    const receiver = shown.url || shown.queue || shown.wake_stream
    this.details.replaceChildren(
      h("p", { class: "soft", hidden: isDamaged(shown) }, `${shown.type}${filter && ` (${filter})`} to ${receiver}`),
      h(
        "dl",
        { class: "facts", hidden: isDamaged(shown) },
        facts.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
      ),
      ...(shown.warnings ?? []).map((warning) => h("p", { class: "notice" }, warning)),
      error && !hasRecovered(shown)
        ? h(
            "p",
            { class: shown.failures > 0 ? "problem" : "soft" },
            "Last error, ",
            since(error.at),
            ": ",
            error.message,
          )
        : "",
      batch?.answer ? h("p", { class: "soft" }, "The response began with: ", h("code", {}, batch.answer)) : "",
    )
  }

  /** @param {object} json */
  async change(json) {
    this.show(await change("PATCH", this.path, { json }))
  }

  /**
   * Loads the current status, because the card may be some seconds old.
   * @returns {Promise<Subscription>}
   */
  async load() {
    // Only a listing has a status for a damaged subscription.
    return isDamaged(this.shown) ? this.shown : call("GET", this.path)
  }

  sendTimersAtOnce() {
    const effect = [
      h("strong", {}, "The receiver gets all waiting timers now, and each new one on its arrival,"),
      " however far ahead they are due. You cannot undo this.",
    ]
    const alternative =
      "To get them at their due times, create a subscription with “Send each at its due time” instead."
    dialog(`Send the timers of ${this.shown.name} at once?`, [h("p", {}, effect), h("p", {}, alternative)], {
      label: "Send them now",
      kind: "danger",
      submit: () => this.change({ when: "arrival" }),
    })
  }

  async remove() {
    const current = await onThisPage(this.load().catch(() => this.shown))
    const lost = backlog(current)
    const warning = [
      "Its receiver gets no more events, and its position is lost. ",
      lost && h("strong", {}, `This drops ${lost}.`),
      isDamaged(current) && h("strong", {}, "It is damaged: what it follows and has pending is unknown."),
      current.parked_events > 0 && ` ${PARKED_COPIES}`,
    ]
    confirmName("Delete the subscription", warning, this.shown.name, () => change("DELETE", this.path).then(reload))
  }

  /** @param {"all" | number[]} events */
  async resend(events) {
    await this.change({ resend: events })
    const subject = events === "all" ? "All parked events are" : `Event ${events[0]} is`
    toast(`${subject} queued for delivery. An event that fails again stays parked.`)
  }

  /**
   * The name of the stream or feed that the subscription follows.
   * @returns {Promise<string>}
   */
  async followedName() {
    return this.shown.stream ?? (await call("GET", `v1/basins/${encodeURIComponent(this.container)}/feed`)).name
  }

  async showEvent() {
    const position = this.shown.failed_batch.first
    const name = await onThisPage(this.followedName())
    // The read could create a deleted stream again. Its subscription is gone then, too.
    await onThisPage(this.load())
    const options = { query: { seq_num: position, count: 1 }, headers: { "s2-basin": this.container } }
    const { records } = await onThisPage(call("GET", `v1/streams/${encodeURIComponent(name)}/records`, options))
    const [record] = records
    dialog(`Event ${position}`, record?.seq_num === position ? content(record) : h("p", {}, "It has expired."), {
      close: "Close",
    })
  }

  /** @param {"skip" | "park"} action */
  pass(action) {
    const position = this.shown.failed_batch.first
    const [label, kind, effect] =
      action === "skip"
        ? ["Skip", "danger", "The receiver will not get this event."]
        : ["Park", "main", "The event is dead-lettered: a copy is kept, which you can resend."]
    dialog(`${label} event ${position}`, h("p", {}, `${effect} Delivery continues with the next one.`), {
      label,
      kind,
      submit: () => this.change({ [action]: position }),
    })
  }

  /** @param {number} [after] */
  async showParked(after) {
    const query = { start_after: after, limit: PAGE_SIZE }
    const page = await onThisPage(send("GET", `${this.path}/parked`, { query }).then((response) => response.text()))
    // Parsing would round the numbers in the data of an event, and reorder its fields.
    const texts = partsOf(fieldsOf(page).get("parked")).map((item) => fieldsOf(item).get("event"))
    /**
     * @type {{
     *   parked: {
     *     event: { position: number, type: string | null, stream?: string, body?: string, tags?: string[] },
     *     parked_at: string,
     *     reason: string | null
     *   }[],
     *   has_more: boolean
     * }}
     */
    const { parked, has_more } = parse(page)
    const items = parked.flatMap(({ event, parked_at, reason }, index) => {
      const { position, stream } = event
      const type = event.type ?? "No type"
      const discard = () =>
        dialog(`Discard event ${position}`, h("p", {}, "The receiver will not get this event."), {
          label: "Discard",
          kind: "danger",
          submit: () => this.change({ discard: [position] }).then(() => box.close()),
        })
      const actions = [
        button("Resend", () => this.resend([position]).then(() => box.close())),
        button("Discard…", discard, "danger quiet"),
      ]
      const about = h(
        "p",
        { class: "soft" },
        stream ? `${type} of ${stream}` : type,
        ", ",
        since(parked_at),
        reason && `: ${reason}`,
      )
      return [
        h("div", { class: "bar" }, h("h3", {}, `Event ${position}`), h("span", { class: "grow" }), actions),
        about,
        event.tags ? jsonView(texts[index]) : content(event),
      ]
    })
    const extra =
      has_more && button("Next page", () => this.showParked(parked.at(-1).event.position).then(() => box.close()))
    const box = dialog(plural(this.shown.parked_events, "parked event"), items, {
      label: "Resend all",
      close: "Close",
      extra,
      submit: () => this.resend("all"),
    })
  }
}
