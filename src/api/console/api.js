// Sends requests to the server that this page comes from.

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
    Object.assign(this, { status, body, headers })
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
    if (value !== undefined && value !== "") url.searchParams.set(name, value)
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
    throw new Failure(0, "The server does not answer. Is it running?")
  }
  if (response.ok) return response
  const text = await response.text()
  let answer = {}
  try {
    answer = parse(text)
  } catch {
    // A gateway has answered.
  }
  if (response.status === 401) window.dispatchEvent(new CustomEvent("signin", { detail: answer.message }))
  throw new Failure(response.status, explain(response.status, answer, text), answer, response.headers)
}

function explain(status, answer, text) {
  if ("seq_num_mismatch" in answer) return `Nothing was stored: the next sequence number is ${answer.seq_num_mismatch}.`
  if ("fencing_token_mismatch" in answer) {
    const current = answer.fencing_token_mismatch
    return `Nothing was stored: the fencing token is ${current === "" ? "not set" : `“${current}”`}.`
  }
  const message = answer.message ?? text.slice(0, 300)
  return message === "" ? `The server answered with status ${status}.` : message[0].toUpperCase() + message.slice(1)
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

/** Reads one page of events. Its numbers stay as they were written; `JSON.stringify` gives their text. */
export async function readEvents(stream, query, { signal, filter }) {
  const path = `${own(stream)}/events${filter ? `?${new URLSearchParams(filter)}` : ""}`
  const response = await send("GET", path, { query, signal, headers: inBasin(stream) })
  return JSON.parse(await response.text(), (_key, value, context) => (typeof value === "number" && context ? JSON.rawJSON(context.source) : value))
}

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms))

/** Whether the same request may succeed later. */
const isTemporary = ({ status }) => status === undefined || status === 0 || status === 408 || status === 429 || status >= 500

/**
 * Yields the batches of a stream from a sequence number on, for ever. It reconnects when a connection ends; `onstate`
 * hears `live` and `reconnecting`, and why.
 */
export async function* follow(stream, next, { onstate, ...options }) {
  let wait = 250
  while (!options.signal.aborted) {
    let why = ""
    let isEmpty = true
    try {
      for await (const batch of isDurable(stream) ? poll(stream, next, options) : events(stream, next, options)) {
        onstate("live")
        isEmpty = false
        wait = 250
        if (batch.records?.length) next = Number(batch.records.at(-1).seq_num) + 1
        yield batch
      }
    } catch (error) {
      if (options.signal.aborted) return
      if (!isTemporary(error)) throw error
      why = error.message
    }
    // A connection that has delivered something has ended as usual: gateways allow no long ones.
    if (isEmpty) onstate("reconnecting", why)
    await pause(isEmpty ? wait : 100)
    if (isEmpty) wait = Math.min(2 * wait, 8_000)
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
      // The end of this connection, but not of the stream.
      if (event === "error") throw new Failure(503, parse(data).message)
      if (event === "batch" || event === "ping") yield parse(data)
    }
  }
}

/** Reads again and again; each request waits for records. */
async function* poll(stream, next, options) {
  while (!options.signal.aborted) {
    const batch = await call("GET", ...reading(stream, { seq_num: next, clamp: true, wait: 20 }, options))
    if (batch.records.length) next = Number(batch.records.at(-1).seq_num) + 1
    yield batch
    // Collects what arrives meanwhile, so that a busy stream does not cause a request for each message.
    if (batch.records.length) await pause(200)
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
