// Sends requests to the server that this page comes from.

import { fieldsOf, partsOf } from "./json.js"

/** Address of the server. It may lie below a path of a gateway. */
export const base = new URL(".", location.href.replace(/[?#].*$/, ""))

const TOKEN = "leat-token"
let token = sessionStorage.getItem(TOKEN)

export const hasToken = () => token !== null

/** Keeps the token until the browser tab is closed, or forgets it. */
export function setToken(text) {
  token = text
  if (text === null) sessionStorage.removeItem(TOKEN)
  else sessionStorage.setItem(TOKEN, text)
}

/** An answer that is not a success, or none: then `status` is 0. */
export class Failure extends Error {
  constructor(status, message, body = {}, headers = new Headers()) {
    super(message)
    this.status = status
    this.body = body
    this.headers = headers
  }
}

const segment = encodeURIComponent

/** Numbers that JavaScript cannot represent exactly become a BigInt. */
function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text)
  return JSON.parse(text, (_key, value, context) =>
    typeof value === "number" && !Number.isSafeInteger(value) && /^\d+$/.test(context?.source)
      ? BigInt(context.source)
      : value,
  )
}

async function send(method, path, { query = {}, headers = {}, json, body, signal } = {}) {
  const url = new URL(path, base)
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined && value !== null && value !== "") url.searchParams.set(name, value)
  }
  const all = { ...headers }
  if (token !== null) all.authorization = `Bearer ${token}`
  if (json !== undefined) all["content-type"] ??= "application/json"
  let response
  try {
    response = await fetch(url, {
      method,
      headers: all,
      body: json === undefined ? body : JSON.stringify(json),
      signal,
      cache: "no-store",
    })
  } catch (error) {
    if (signal?.aborted) throw error
    throw new Failure(0, "The server does not respond. Is it running?")
  }
  if (response.headers.has("leat-read-only")) import("./read-only.js").then(({ note }) => note(response))
  if (response.ok) return response
  const text = await response.text()
  let answer = {}
  try {
    answer = parse(text)
  } catch {
    // A gateway has answered.
  }
  if (response.status === 401) window.dispatchEvent(new CustomEvent("signin", { detail: answer.message }))
  throw new Failure(response.status, explain(response, answer, text), answer, response.headers)
}

/** Whether a response is the error page of a gateway. Leat sends no errors in HTML. */
const isPage = (headers) => headers.get("content-type")?.startsWith("text/html") ?? false

function explain({ status, headers }, answer, text) {
  if ("seq_num_mismatch" in answer) return `Nothing was stored: the next sequence number is ${answer.seq_num_mismatch}.`
  if ("fencing_token_mismatch" in answer) {
    const current = answer.fencing_token_mismatch
    return `Nothing was stored: the fencing token is ${current === "" ? "not set" : `“${current}”`}.`
  }
  if (isPage(headers)) {
    const cause = headers.get("lambda-web-error-type")
    return `A gateway responded with status ${status}${cause ? ` (${cause})` : ""}.`
  }
  const message = answer.message ?? text.slice(0, 300)
  return message === "" ? `The server responded with status ${status}.` : message[0].toUpperCase() + message.slice(1)
}

/** Sends a request and yields the JSON of its answer. */
export async function call(method, path, options) {
  const text = await (await send(method, path, options)).text()
  // A function URL does not pass on an empty body as such.
  return text.trim() === "" ? null : parse(text)
}

/** Sends a request and yields the text of its answer. */
export const text = async (path) => (await send("GET", path)).text()

/** Sends a request and yields the headers of its answer. */
export const head = async (method, path, options) => (await send(method, path, options)).headers

// A stream is { kind, container, name }; `kind` is `basins` or `buckets`.

export const isDurable = (stream) => stream.kind === "buckets"

/** Path of the details of a stream. */
export const details = ({ kind, container, name }) => `v1/${kind}/${segment(container)}/streams/${segment(name)}`

/** Path of the protection of a basin or bucket. */
export const protection = (kind, container) => `v1/${kind}/${segment(container)}/protection`

/** Retention policy that a basin gives its new streams, if it has one. */
export const defaultRetention = async (basin) => (await call("GET", `v1/basins/${segment(basin)}`)).default_stream_config?.retention_policy

/** Path of a stream in its own API. */
export const own = (stream) =>
  isDurable(stream) ? `v1/stream/${segment(stream.container)}/${segment(stream.name)}` : `v1/streams/${segment(stream.name)}`

/** Header that names the basin. */
export const inBasin = (stream) => (isDurable(stream) ? {} : { "s2-basin": stream.container })

/** Header with the key of an encrypted stream. */
export const withKey = (key) => (key ? { "s2-encryption-key": key } : {})

/** Path and options of a read. Bodies are base64, so that no byte is lost. */
function reading(stream, query, { key, signal, headers, filter } = {}) {
  const path = `${isDurable(stream) ? details(stream) : own(stream)}/records${filter ? `?${new URLSearchParams(filter)}` : ""}`
  return [path, { query, signal, headers: { ...inBasin(stream), "s2-format": "base64", ...withKey(key), ...headers } }]
}

/** Reads one batch. At the end of the stream it is empty. */
export async function read(stream, query, options) {
  try {
    return await call("GET", ...reading(stream, query, options))
  } catch (error) {
    if (error.status === 416) return { records: [], tail: error.body.tail }
    throw error
  }
}

/** Reads one page of events, each as the text of its JSON. The query is in the body, because it may be too long for a URL. */
export async function readEvents({ stream, signal, filter = undefined }, query, range) {
  const path = `${own(stream)}/events/query${filter ? `?${new URLSearchParams(filter)}` : ""}`
  const response = await send("POST", path, { query: range, json: { query }, signal, headers: inBasin(stream) })
  const page = await response.text()
  return { ...parse(page), events: partsOf(fieldsOf(page).get("events")) }
}

/** Sends the text of an append of events. Yields the first position, whether an earlier request has stored them, and the server's warning. */
export async function appendEvents(stream, body) {
  const response = await send("POST", `${own(stream)}/events`, { body, headers: { ...inBasin(stream), "content-type": "application/json" } })
  const { first, warning } = parse(await response.text())
  // A function that ends early can leave an error of its platform, with the status 200.
  if (first === undefined) throw new Failure(0, "The response names no position.")
  return { first, warning, isRepeat: response.headers.get("leat-repeat") === "true" }
}

/** Time for which a read waits for something new. */
const WAIT_SECS = 20
/** Time between two such reads, so that a busy stream does not cause a request for each append. */
const COLLECT_MS = 200
/** Time between two reads behind a gateway that allows no wait of a second. */
const POLL_MS = 1_000
/** Time between two checks of whether a hidden tab is shown again. */
const HIDDEN_MS = 250

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms))

/** Whether the same request may succeed later. Lambda Web Functions send a page with 409 until their endpoint is active. */
export const isTemporary = ({ status, headers }) =>
  status === undefined || status === 0 || status === 408 || status === 429 || status >= 500 || (status === 409 && isPage(headers))

/**
 * Returns a function for the reads of one follower that wait, which passes the seconds to `send`.
 * If a gateway cuts off two of them in a row, later ones wait for three quarters of that time.
 */
function longPolls() {
  let waitSecs = WAIT_SECS
  let cutAfterMs = null
  return async (send) => {
    if (waitSecs === 0) await pause(POLL_MS)
    const start = performance.now()
    try {
      const result = await send(waitSecs)
      if (performance.now() - start >= cutAfterMs) cutAfterMs = null
      return result
    } catch (error) {
      if (error.status === 429) throw error
      const heldMs = performance.now() - start
      if (cutAfterMs !== null && waitSecs > 0) {
        const fittingSecs = Math.floor((0.75 * Math.max(heldMs, cutAfterMs)) / 1_000)
        waitSecs = Math.min(fittingSecs, waitSecs - 1)
      }
      cutAfterMs = heldMs
      throw error
    }
  }
}

/** Yields the batches of a stream from a sequence number on, for ever. */
export function follow(stream, next, { onstate, ...options }) {
  const longPoll = longPolls()
  async function* connect() {
    for await (const batch of isDurable(stream) ? poll(stream, next, options, longPoll) : events(stream, next, options)) {
      if (batch.records?.length) next = Number(batch.records.at(-1).seq_num) + 1
      yield batch
    }
  }
  return reconnecting(connect, options.signal, onstate)
}

/** Yields the pages of a query after a position, for ever. */
export function followEvents(source, query, { after, history }, onstate) {
  const longPoll = longPolls()
  const send = (wait) => readEvents(source, query, { after, history, wait })
  async function* connect() {
    // The first request does not wait, so that a connection that works again shows at once.
    for (let isFirst = true; !source.signal.aborted; isFirst = false) {
      const page = await (isFirst ? send(0) : longPoll(send))
      after = page.next
      history = page.history
      yield page
      if (!page.has_more) await pause(COLLECT_MS)
    }
  }
  return reconnecting(connect, source.signal, onstate)
}

/** Yields the batches of one connection after another. `onstate` hears `live` and `reconnecting`, and why. */
async function* reconnecting(connect, signal, onstate) {
  let wait = 250
  while (!signal.aborted) {
    let why = ""
    let isEmpty = true
    try {
      for await (const batch of connect()) {
        onstate("live")
        isEmpty = false
        wait = 250
        yield batch
        // On Lambda, each tab that follows holds an invocation.
        if (document.hidden) break
      }
    } catch (error) {
      if (signal.aborted) return
      if (!isTemporary(error)) throw error
      why = error.message
    }
    // A connection that has delivered something has ended as usual: gateways allow no long ones.
    if (isEmpty) onstate("reconnecting", why)
    await pause(isEmpty ? wait : 100)
    if (isEmpty) wait = Math.min(2 * wait, 8_000)
    while (document.hidden && !signal.aborted) await pause(HIDDEN_MS)
  }
}

/** One connection with server-sent events. */
async function* events(stream, next, options) {
  const [path, request] = reading(stream, { seq_num: next, clamp: true }, options)
  request.headers.accept = "text/event-stream"
  const response = await send("GET", path, request)
  let buffered = ""
  for await (const chunk of chunks(response.body.pipeThrough(new TextDecoderStream()))) {
    const parts = (buffered + chunk).split("\n\n")
    buffered = parts.pop()
    for (const part of parts) {
      const lines = part.split("\n")
      const valueOf = (name) => lines.find((line) => line.startsWith(name))?.slice(name.length).trim()
      const [event, data] = [valueOf("event:"), valueOf("data:")]
      if (event === "error") {
        // Without data, a comment has the reason.
        const { code, message } = parse(data ?? valueOf(":"))
        // A reconnect could continue in a new stream of the same name. Any other error ends only this connection.
        throw new Failure(code === "stream_not_found" ? 404 : 503, message)
      }
      if (event === "batch" || event === "ping") yield parse(data)
    }
  }
}

/** Reads again and again. Each request waits for records, except for the first, which shows that the connection works. */
async function* poll(stream, next, options, longPoll) {
  const send = (wait) => read(stream, { seq_num: next, clamp: true, wait }, options)
  for (let isFirst = true; !options.signal.aborted; isFirst = false) {
    const batch = await (isFirst ? send(0) : longPoll(send))
    if (batch.records.length) next = Number(batch.records.at(-1).seq_num) + 1
    yield batch
    if (batch.records.length) await pause(COLLECT_MS)
  }
}

/** Not every browser can iterate over a stream. */
async function* chunks(body) {
  const reader = body.getReader()
  try {
    for (;;) {
      const { done, value } = await reader.read()
      if (done) return
      yield value
    }
  } finally {
    reader.cancel().catch(() => {})
  }
}
