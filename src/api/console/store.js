// Page of the store: health, requests, costs, conflicts, latency and sweeps, with the figures of `/metrics` and `/v1/metrics`.

import { call, text } from "./api.js"
import { bytes, count, duration, empty, h, link, select, usd } from "./dom.js"
import { plot } from "./plot.js"
import { repeat } from "./watcher.js"

/** Work waits for the next sweep, which comes about every ten minutes. */
const LATE_SECS = 900
const SAMPLE_MS = 2_000
const SAMPLES_MAX = 300
/** The server answers `/metrics` from its memory. */
const SAMPLE_TIMEOUT_MS = 5_000
const READY_MS = 15_000
/** Each check loads all subscriptions. */
const SUBSCRIPTIONS_MS = 60_000
const NAMED_MAX = 10
const DAY_SECS = 86_400

/** US dollars per request in S3 Standard. Deletions are free. */
const PRICES = { read: 0.4e-6, write: 5e-6 }
const READS = ["get", "get_if_changed", "get_range", "get_ranges", "head"]

/** Parses the text format of Prometheus. */
function parse(lines) {
  const found = []
  for (const line of lines.split("\n")) {
    const [, name, labels = "", value] = /^(\w+)(?:\{(.*)\})? (\S+)$/.exec(line) ?? []
    if (name === undefined) continue
    found.push({ name, value: Number(value), labels: Object.fromEntries([...labels.matchAll(/(\w+)="([^"]*)"/g)].map(([, key, text]) => [key, text])) })
  }
  return found
}

const sum = (sample, name, selects = () => true) =>
  sample.metrics.filter((metric) => metric.name === name && selects(metric.labels)).reduce((total, { value }) => total + value, 0)

const isRead = ({ operation }) => READS.includes(operation)
const isWrite = ({ operation }) => !isRead({ operation }) && operation !== "delete"
const REQUESTS = "leat_store_requests_total"

/** Whether a counter is lower than in the sample before, so that the two come from different processes. */
const hasRestarted = (before, now) => [REQUESTS, "leat_http_requests_total"].some((name) => sum(now, name) < sum(before, name))

/** Change of a counter per second between each two samples. */
function rates(samples, name, selects) {
  return samples.slice(1).map((sample, index) => {
    const before = samples[index]
    const change = sum(sample, name, selects) - sum(before, name, selects)
    return [sample.at, Math.max(change, 0) / ((sample.at - before.at) / 1000)]
  })
}

/** A quantile of the latency since the sample before the last 15, in seconds. */
function quantile(samples, index, share) {
  const name = "leat_store_request_duration_seconds_bucket"
  const [before, now] = [samples[Math.max(index - 15, 0)], samples[index]]
  const totals = new Map()
  for (const [sample, sign] of [[now, 1], [before, -1]]) {
    for (const { name: own, value, labels } of sample.metrics) {
      if (own !== name) continue
      const bound = labels.le === "+Inf" ? Infinity : Number(labels.le)
      totals.set(bound, (totals.get(bound) ?? 0) + sign * value)
    }
  }
  const bounds = [...totals].sort(([a], [b]) => a - b)
  const all = bounds.at(-1)?.[1] ?? 0
  if (all <= 0) return null
  const at = bounds.findIndex(([, below]) => below >= share * all)
  const [low, below] = at > 0 ? bounds[at - 1] : [0, 0]
  const [high, until] = bounds[at]
  return high === Infinity ? low : low + (high - low) * ((share * all - below) / Math.max(until - below, 1))
}

const latency = (samples, share) =>
  samples.slice(1).map((sample, index) => [sample.at, quantile(samples, index + 1, share)]).filter(([, value]) => value !== null)

const ms = (secs) => (secs < 0.01 ? `${(secs * 1000).toFixed(1)} ms` : secs < 1 ? `${Math.round(secs * 1000)} ms` : `${secs.toFixed(1)} s`)
const one = (value) => (value > 0 && value < 10 ? value.toFixed(1) : count(Math.round(value)))
const perSecond = (value) => `${one(value)} / s`
/** Small amounts too, for the scale of a plot: one digit that is not 0. */
const precise = (amount) => (amount > 0 && amount < 0.01 ? `$${amount.toFixed(7).replace(/(0\.0*[1-9]).*/, "$1")}` : usd(amount))
const percent = (share) => `${(100 * share).toFixed(share > 0 && share < 0.1 ? 1 : 0)} %`

/** `#/store` */
export function store() {
  const stopping = new AbortController()
  const health = h("div", { class: "tiles", "aria-live": "polite" })
  const live = h("div", { class: "plots" })
  const past = h("div", { class: "plots" })
  const period = select([["1", "Last 24 hours"], ["30", "Last 30 days"]], { value: "30", "aria-label": "Period", onchange: () => history(past, Number(period.value)) })
  let isReady = "…"
  const failing = h("p", { class: "problem", hidden: true })
  let deliveries = ["…", ""]
  /** Samples of `/metrics`, which all come from one process. */
  let samples = []
  /** Why the last sample is missing. */
  let problem
  const sampling = new AbortController()
  const signal = stopping.signal

  async function sample() {
    const hadProblem = Boolean(problem)
    try {
      const now = { at: Date.now(), metrics: parse(await text("metrics", { signal, timeoutMs: SAMPLE_TIMEOUT_MS })) }
      const isContinued = samples.length > 0 && !hasRestarted(samples.at(-1), now)
      samples = isContinued ? [...samples, now].slice(-SAMPLES_MAX) : [now]
      problem = undefined
    } catch (error) {
      samples = []
      problem = error
      if (error.status === 403 || error.status === 404) sampling.abort()
    }
    // When the server goes or comes back, the other tiles are outdated, too.
    if (Boolean(problem) !== hadProblem && !sampling.signal.aborted) {
      isReady = problem?.message ?? "…"
      deliveries = [problem ? "unknown" : "…", ""]
      check()
      checkSubscriptions()
    }
    render()
  }

  async function check() {
    try {
      await text("ready", { signal, timeoutMs: READY_MS })
      isReady = "OK"
    } catch (error) {
      isReady = error.message
    }
    render()
  }

  async function checkSubscriptions() {
    try {
      const { subscriptions, is_complete } = await call("GET", "v1/subscriptions/failing", { signal })
      deliveries = subscriptions.length > 0 ? [`${count(subscriptions.length)} failing`, "bad"] : is_complete ? ["none is retrying", "", "Paused ones and parked events are not checked."] : ["too many to check", ""]
      const links = subscriptions.slice(0, NAMED_MAX).map(({ basin, bucket, name }) => h("a", { href: link(basin ? "basins" : "buckets", basin ?? bucket, "subscriptions") }, h("u", {}, `${name} of ${basin ?? bucket}`)))
      failing.replaceChildren(...links.flatMap((one, index) => [index === 0 ? "Failing subscriptions: " : ", ", one]))
    } catch {
      deliveries = ["unknown", ""]
    }
    render()
  }

  function render() {
    const now = samples.at(-1)
    const ok = isReady === "OK"
    const tiles = [["Store", ok ? "available" : isReady, ok ? "good" : isReady === "…" ? "" : "bad", "It can be read and written."]]
    const [state, stateKind, limit] = deliveries
    tiles.push(["Subscriptions", state, stateKind, "Those whose receiver fails, or whose events cannot be read.", limit])
    failing.hidden = stateKind !== "bad"
    const parked = now ? sum(now, "leat_subscription_parked_events") : 0
    if (parked > 0) tiles.push(["Parked events", count(parked), "warn", "Events that a receiver has not accepted.", "At this server’s last sweep."])
    if (now?.metrics.some(({ name }) => name === "leat_sweep_lag_seconds")) {
      const lag = sum(now, "leat_sweep_lag_seconds")
      const failures = sum(now, "leat_sweep_failures_total")
      tiles.push(
        ["Sweeper", lag < LATE_SECS ? "on time" : `${duration(Math.round(lag / 60) * 60)} late`, lag > 21_600 ? "bad" : lag < LATE_SECS ? "good" : "warn", "The sweeper is the garbage collector. This is its lag at the last sweep of this server."],
        ["Sweep failures", count(failures), failures > 0 ? "bad" : "good", "Streams that a sweep could not process. The log names them."],
        ["Objects removed", count(sum(now, "leat_sweep_objects_removed_total")), "", "By the sweeps of this server since its start."],
      )
    } else if (now) {
      tiles.push(["Sweeper", "no sweep by this server yet", "", "This server is new, leaves the sweeps to another process, or cannot finish one. `leat sweep --dry-run` shows what is due."])
    }
    const failedSweeps = now ? sum(now, "leat_sweeps_total", ({ outcome }) => outcome === "failed") : 0
    if (failedSweeps > 0) tiles.push(["Failed sweeps", count(failedSweeps), "bad", "Sweeps of this server that ended with an error. The log names it."])
    if (now) tiles.push(["Memory for clients", bytes(sum(now, "leat_memory_held_bytes")), "", "Request bodies, queued appends and responses."])
    health.replaceChildren(...tiles.map(([name, value, kind, title, note]) => h("div", { class: "tile", title }, h("span", {}, name), h("strong", { class: kind }, value), note && h("small", {}, note))))
    live.replaceChildren(...(problem ? [noFigures(problem)] : samples.length > 1 ? figures(samples) : []))
  }

  sample()
  check()
  checkSubscriptions()
  repeat(SUBSCRIPTIONS_MS, signal, checkSubscriptions)
  repeat(SAMPLE_MS, AbortSignal.any([signal, sampling.signal]), sample)
  repeat(READY_MS, signal, check)
  return {
    title: "Store",
    ready: history(past, 30),
    stop: () => stopping.abort(),
    content: [
      h("h1", {}, "Store"),
      health,
      failing,
      h("section", {}, h("header", { class: "bar" }, h("h2", {}, "This server, now")), live),
      h("section", {}, h("header", { class: "bar" }, h("h2", {}, "All servers and functions"), h("span", { class: "grow" }), period), past),
    ],
  }
}

const last = (points) => points.at(-1)?.[1] ?? 0

function noFigures({ status, message }) {
  if (status === 404) return empty("No metrics of single processes", "Functions do not have them. The metrics below cover all processes.")
  if (status === 403) return empty("Your token does not show these metrics", message)
  return empty("No current figures", `${message} This page keeps trying.`)
}

function figures(samples) {
  const [reads, writes] = [rates(samples, REQUESTS, isRead), rates(samples, REQUESTS, isWrite)]
  const costs = reads.map(([at, amount], index) => [at, DAY_SECS * (amount * PRICES.read + writes[index][1] * PRICES.write)])
  // One sample is too short for a useful cost.
  const recent = costs.slice(-15)
  const cost = recent.reduce((total, [, amount]) => total + amount, 0) / Math.max(recent.length, 1)
  const conflicts = rates(samples, "leat_commits_total", ({ outcome }) => outcome === "conflict")
  const commits = rates(samples, "leat_commits_total")
  const share = conflicts.map(([at, amount], index) => [at, commits[index][1] === 0 ? 0 : amount / commits[index][1]])
  const [median, slow] = [latency(samples, 0.5), latency(samples, 0.99)]
  const answers = rates(samples, "leat_http_requests_total")
  const errors = rates(samples, "leat_http_requests_total", ({ code }) => code >= "500" && code !== "501")
  const [batches, groups] = [rates(samples, "leat_commit_batches_sum"), rates(samples, "leat_commit_batches_count")]
  const shared = batches.map(([at, amount], index) => [at, groups[index][1] === 0 ? 0 : amount / groups[index][1]])
  return [
    plot({ title: "Requests to the store", about: "S3 bills each. Writes cost twelve times as much as reads.", value: perSecond(last(reads) + last(writes)), format: perSecond, series: [{ name: "reads", points: reads }, { name: "writes", points: writes }] }),
    plot({ title: "Cost per day", about: "Projected from the request rate, at the prices of S3 Standard, without storage.", value: usd(cost), format: precise, series: [{ name: "US dollars", points: costs }] }),
    plot({ title: "Latency of the store", about: "Median (p50) and 99th percentile (p99) of its requests, over the last 30 seconds.", value: median.length ? `p50 ${ms(last(median))}` : "–", format: ms, series: [{ name: "p50", points: median }, { name: "p99", points: slow }] }),
    plot({ title: "Conflicts", about: "Commits that lost against another process and were retried. Many are normal if several processes write one stream.", value: percent(last(share)), format: percent, series: [{ name: "conflict rate", points: share }] }),
    plot({ title: "Appends per commit", about: "A commit is one write to the store. The more appends share it, the less each costs.", value: one(last(shared)), format: one, series: [{ name: "appends", points: shared }] }),
    plot({ title: "Requests of clients", about: "Errors are 5xx responses, which the server or the store has caused.", value: perSecond(last(answers)), format: perSecond, series: [{ name: "all", points: answers }, { name: "errors", points: errors }] }),
  ]
}

/** Series of the metrics API, for the account or a basin. */
async function load(set, { start, end, interval }, basin) {
  const path = basin === undefined ? "v1/metrics" : `v1/metrics/${encodeURIComponent(basin)}`
  const { values } = await call("GET", path, { query: { set, start, end, interval } })
  return values.map((metric) => Object.values(metric)[0]).map(({ name, values }) => ({ name, points: values.map(([at, amount]) => [at * 1000, amount]) }))
}

/** The last days, in hours if it is one. */
function lastDays(days) {
  const end = Math.floor(Date.now() / 1000)
  const start = end - days * DAY_SECS
  const interval = days === 1 ? "hour" : "day"
  const secs = days === 1 ? 3_600 : DAY_SECS
  const [from, to] = [start - (start % secs), end - (end % secs) + secs]
  const name = days === 1 ? "24 hours" : `${days} days`
  return { start, end, interval, name, shown: { interval: secs * 1000, from: from * 1000, to: to * 1000, shape: "bars" } }
}

const total = (points) => points.reduce((sum, [, amount]) => sum + amount, 0)
const whole = (value) => count(Math.round(value))

/** Sums of several series. */
function merged(series) {
  const sums = new Map()
  for (const [at, amount] of series.flatMap(({ points }) => points)) sums.set(at, (sums.get(at) ?? 0) + amount)
  return [...sums].sort(([a], [b]) => a - b)
}

function costs(series, { name, interval, shown }) {
  const all = series.find(({ name }) => name === "total")?.points ?? []
  const parts = series.filter(({ name }) => name !== "total").map(({ name, points }) => `${usd(total(points))} for ${PARTS[name] ?? name}`)
  const about = `Per ${interval}, at the prices of S3. In all: ${parts.length ? parts.join(", ") : "nothing"}.`
  return plot({ ...shown, title: `Cost in ${name}`, about, value: usd(total(all)), format: precise, series: [{ name: "US dollars", points: all }] })
}

const noHistory = (error) => {
  const text = error.status === 501 ? "This version of the server does not keep a history of its metrics." : error.message
  return h("div", { class: "card" }, empty(error.status === 403 ? "Your token does not permit this" : "No history", text))
}

/** Figures of the whole store. */
async function history(place, days) {
  const period = lastDays(days)
  try {
    const [prices, operations] = await Promise.all([load("estimated-billable-usage", period), load("account-ops", period)])
    const requests = merged(operations)
    place.replaceChildren(
      costs(prices, period),
      plot({ ...period.shown, title: `Requests in ${period.name}`, about: `Per ${period.interval}, for basins, tokens and metrics. Those for streams and records are shown for each basin.`, value: whole(total(requests)), format: whole, series: [{ name: "requests", points: requests }] }),
    )
  } catch (error) {
    place.replaceChildren(noHistory(error))
  }
}

/** Figures of a basin or bucket for the last day. */
export async function usage(basin) {
  const period = lastDays(1)
  try {
    const sets = ["append-ops", "append-throughput", "read-ops", "storage", "estimated-billable-usage"]
    const [appends, appended, reads, stored, prices] = await Promise.all(sets.map((set) => load(set, period, basin)))
    const sum = (title, about, series, format) =>
      plot({ ...period.shown, title, about, value: format(total(merged(series))), format, series: [{ name: title, points: merged(series) }] })
    return [
      sum("Appends in 24 hours", "Per hour. Each is one batch, whatever it contains.", appends, whole),
      sum("Appended in 24 hours", "Per hour: bodies and headers, with 8 bytes for each record.", appended, bytes),
      sum("Reads in 24 hours", "Per hour. A client that follows a stream counts once for each connection.", reads, whole),
      plot({ ...period.shown, title: "Stored", about: "At the end of each hour. Deleted records count until a sweep has removed them.", value: bytes(last(merged(stored))), format: bytes, series: [{ name: "bytes", points: merged(stored) }] }),
      costs(prices, period),
    ]
  } catch (error) {
    return [noHistory(error)]
  }
}

const PARTS = { "requests.write": "writes", "requests.read": "reads", "transfer.write": "bytes written", "transfer.read": "bytes read", storage: "storage" }
