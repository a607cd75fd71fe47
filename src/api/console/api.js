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
export function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text)
  return JSON.parse(text, (_key, value, context) =>
    typeof value === "number" && !Number.isSafeInteger(value) && /^\d+$/.test(context?.source)
      ? BigInt(context.source)
      : value,
  )
}

const HEADER_NOUNS = { authorization: "token", "s2-encryption-key": "encryption key", "s2-basin": "name of the basin", "content-type": "content type" }

/** Refuses what a header cannot contain. `fetch` would report it like a network failure. */
function checkHeaders(headers) {
  for (const [name, value] of Object.entries(headers)) {
    const [odd] = /[^ -~]/u.exec(value) ?? []
    if (odd === undefined) continue
    const code = odd.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")
    throw new Failure(400, `The ${HEADER_NOUNS[name] ?? name} cannot contain the character ${odd} (U+${code}). Enter it without that character.`)
  }
}

/** Refuses a path with the name `.` or `..`, which a browser would turn into the path of something else. */
export function checkPath(path) {
  if (/\/\.\.?(\/|\?|$)/.test(path)) throw new Failure(400, "The console cannot use the names “.” and “..”, because browsers remove them from addresses.")
}

const OVERDUE_MS = 5_000
const READ_TIMEOUT_MS = 60_000
const overdue = new Set()

/** Whether a response is overdue. The event `waiting` tells when that may have changed. */
export const isWaiting = () => overdue.size > 0

/** Like `fetch`, but notes when the response is overdue, and gives up after `timeoutMs`. Both count from the end of a `wait`. */
async function timedFetch(url, request, timeoutMs) {
  const timeout = new AbortController()
  const after = (ms, action) => setTimeout(action, ms + 1_000 * url.searchParams.get("wait"))
  const announce = () => window.dispatchEvent(new Event("waiting"))
  const timers = [after(OVERDUE_MS, () => overdue.add(request) && announce()), timeoutMs && after(timeoutMs, () => timeout.abort())]
  try {
    return await fetch(url, { ...request, signal: AbortSignal.any([timeout.signal, request.signal].filter(Boolean)) })
  } finally {
    timers.forEach(clearTimeout)
    if (overdue.delete(request)) announce()
  }
}

/** Sends a request and yields its response. It throws a `Failure` for any status but a success. */
export async function send(method, path, { query = {}, headers = {}, json, body, signal, timeoutMs } = {}) {
  checkPath(path)
  const url = new URL(path, base)
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined && value !== null && value !== "") url.searchParams.set(name, value)
  }
  const all = { ...headers }
  if (token !== null) all.authorization = `Bearer ${token}`
  if (json !== undefined) all["content-type"] ??= "application/json"
  checkHeaders(all)
  let response
  try {
    const request = { method, headers: all, body: json === undefined ? body : JSON.stringify(json), signal, cache: "no-store" }
    if (["GET", "HEAD"].includes(method)) timeoutMs ??= READ_TIMEOUT_MS
    // A gateway may hold back server-sent events until they end.
    response = await (all.accept === "text/event-stream" ? fetch(url, request) : timedFetch(url, request, timeoutMs))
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
export const text = async (path, options) => (await send("GET", path, options)).text()

/** Sends a request and yields the headers of its answer. */
export const head = async (method, path, options) => (await send(method, path, options)).headers

// A stream is { kind, container, name }; `kind` is `basins` or `buckets`.

export const isDurable = (stream) => stream.kind === "buckets"

/** Path of the details of a stream. */
export const details = ({ kind, container, name }) => `v1/${kind}/${segment(container)}/streams/${segment(name)}`

/** Path of the protection of a basin or bucket. */
export const protection = (kind, container) => `v1/${kind}/${segment(container)}/protection`

/** Path of the settings of the feed of a basin or bucket. */
export const feedPath = ({ kind, container }) => `v1/${kind}/${segment(container)}/feed`

/** Retention policy that a basin gives its new streams, if it has one. */
export const defaultRetention = async (basin) => (await call("GET", `v1/basins/${segment(basin)}`)).default_stream_config?.retention_policy

/** Path of a stream in its own API. */
export const own = (stream) =>
  isDurable(stream) ? `v1/stream/${segment(stream.container)}/${segment(stream.name)}` : `v1/streams/${segment(stream.name)}`

/** Header that names the basin. */
export const inBasin = (stream) => (isDurable(stream) ? {} : { "s2-basin": stream.container })

/** Header with the key of an encrypted stream. */
export const withKey = (key) => (key ? { "s2-encryption-key": key } : {})

/**
 * Path and options of a read. Bodies are base64, so that no byte is lost.
 * @returns {[string, { query: object, headers: Record<string, string> }]}
 */
export function reading(stream, query, { key, signal, headers, filter } = {}) {
  const path = `${isDurable(stream) ? details(stream) : own(stream)}/records${filter ? `?${new URLSearchParams(filter)}` : ""}`
  return [path, { query, signal, headers: { ...inBasin(stream), "s2-format": "base64", ...withKey(key), ...headers } }]
}

/** Reads one batch. At the end of the stream it is empty. */
export async function read(stream, query, options) {
  await options.watcher?.beforeRead()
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
  const response = await send("POST", path, { query: range, json: { query }, signal, headers: inBasin(stream), timeoutMs: READ_TIMEOUT_MS })
  const page = await response.text()
  return { ...parse(page), events: partsOf(fieldsOf(page).get("events")) }
}

/** Whether the same request may succeed later. Lambda Web Functions send a page with 409 until their endpoint is active. */
export const isTemporary = ({ status, headers }) =>
  status === undefined || status === 0 || status === 408 || status === 429 || status >= 500 || (status === 409 && isPage(headers))
