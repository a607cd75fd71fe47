// Follows a stream or a query, and reconnects after a passing failure.

import { Failure, isDurable, isTemporary, parse, read, readEvents, reading, send } from "./api.js"

/**
 * @import { OnState } from "./events.js"
 * @import { Source, Stream } from "./scan.js"
 * @typedef {Omit<Source, "stream">} ReadOptions
 * @typedef {<Result>(request: (waitSecs: number) => Promise<Result>) => Promise<Result>} LongPoll
 */

/** Time for which a read waits for something new. */
const WAIT_SECS = 20
/** Time between two such reads, so that a busy stream does not cause a request for each append. */
const COLLECT_MS = 200
/** Time between two reads behind a gateway that allows no wait of a second. */
const POLL_MS = 1_000
/** Time after which a connection with server-sent events counts as broken. The server sends a ping twice as often. */
const SILENT_MS = 30_000
/** Time between two checks of whether a hidden tab is shown again. */
const HIDDEN_MS = 250

/** @param {number} ms */
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms))

/**
 * Returns a function for the reads of one follower that wait, which passes the seconds to `request`.
 * If a gateway cuts off two of them in a row, later ones wait for three quarters of that time.
 * @returns {LongPoll}
 */
function longPolls() {
  let waitSecs = WAIT_SECS
  let cutAfterMs = null
  return async (request) => {
    if (waitSecs === 0) await pause(POLL_MS)
    const start = performance.now()
    try {
      const result = await request(waitSecs)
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

/**
 * Yields the batches of a stream from a sequence number on, for ever.
 * @param {Stream} stream
 * @param {number} next
 * @param {ReadOptions & { onstate: OnState }} options
 */
export function follow(stream, next, { onstate, ...options }) {
  const longPoll = longPolls()
  async function* connect() {
    for await (const batch of isDurable(stream)
      ? poll(stream, next, options, longPoll)
      : events(stream, next, options)) {
      if (batch.records?.length) next = Number(batch.records.at(-1).seq_num) + 1
      yield batch
    }
  }
  return reconnecting(connect, options.signal, onstate)
}

/**
 * Yields the pages of a query after a position, for ever.
 * @param {Source} source
 * @param {import("./query.js").Item[]} query
 * @param {{ after: number | null, history: string }} start
 * @param {OnState} onstate
 */
export function followEvents(source, query, { after, history }, onstate) {
  const longPoll = longPolls()
  const readPage = (/** @type {number} */ wait) => readEvents(source, query, { after, history, wait })
  async function* connect() {
    // The first request does not wait, so that a connection that works again shows at once.
    for (let isFirst = true; !source.signal.aborted; isFirst = false) {
      const page = await (isFirst ? readPage(0) : longPoll(readPage))
      after = page.next
      history = page.history
      yield page
      if (!page.has_more) await pause(COLLECT_MS)
    }
  }
  return reconnecting(connect, source.signal, onstate)
}

/**
 * Yields the batches of one connection after another. `onstate` hears `live` and `reconnecting`, and why.
 * @template Batch
 * @param {() => AsyncGenerator<Batch>} connect
 * @param {AbortSignal} signal
 * @param {OnState} onstate
 */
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

/**
 * One connection with server-sent events.
 * @param {Stream} stream
 * @param {number} next
 * @param {ReadOptions} options
 */
async function* events(stream, next, options) {
  await options.watcher?.beforeRead()
  const [path, request] = reading(stream, { seq_num: next, clamp: true }, options)
  request.headers.accept = "text/event-stream"
  const response = await send("GET", path, request)
  let buffered = ""
  for await (const chunk of chunks(response.body.pipeThrough(new TextDecoderStream()))) {
    const parts = (buffered + chunk).split("\n\n")
    buffered = parts.pop()
    for (const part of parts) {
      const lines = part.split("\n")
      const valueOf = (/** @type {string} */ name) =>
        lines
          .find((line) => line.startsWith(name))
          ?.slice(name.length)
          .trim()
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

/**
 * Reads again and again. Each request waits for records, except for the first, which shows that the connection works.
 * @param {Stream} stream
 * @param {number} next
 * @param {ReadOptions} options
 * @param {LongPoll} longPoll
 */
async function* poll(stream, next, options, longPoll) {
  const readBatch = (/** @type {number} */ wait) => read(stream, { seq_num: next, clamp: true, wait }, options)
  for (let isFirst = true; !options.signal.aborted; isFirst = false) {
    const batch = await (isFirst ? readBatch(0) : longPoll(readBatch))
    if (batch.records.length) next = Number(batch.records.at(-1).seq_num) + 1
    yield batch
    if (batch.records.length) await pause(COLLECT_MS)
  }
}

/**
 * Yields the chunks of a body until it ends or falls silent.
 * @param {ReadableStream<string>} body
 */
async function* chunks(body) {
  const reader = body.getReader()
  const cancel = () => reader.cancel().catch(() => {})
  try {
    for (;;) {
      const timer = setTimeout(cancel, SILENT_MS)
      const { done, value } = await reader.read().finally(() => clearTimeout(timer))
      if (done) return
      yield value
    }
  } finally {
    cancel()
  }
}
