// Keeps a page informed about its stream or feed, without ever creating it.
//
// In a basin with `create_stream_on_read`, a read of records creates a missing stream. So each such read first makes
// sure that the stream exists: with its details or, if the token cannot see those, with the events API.

import { Failure, call, details, head, isDurable, isTemporary, isWaiting, own, readEvents } from "./api.js"
import { h } from "./dom.js"

/**
 * @import { Source } from "./scan.js"
 * @import { Details } from "./stored.js"
 * @typedef {{ state: "" | "live" | "reconnecting", why?: string }} Connection
 */

/** Reads within this time share one lookup. */
const CONFIRMED_MS = 1_000

/**
 * Runs a check at an interval and whenever the tab is shown again, but never twice at once.
 * @param {number} intervalMs
 * @param {AbortSignal} signal
 * @param {() => Promise<unknown>} check
 */
export function repeat(intervalMs, signal, check) {
  let isRunning = false
  async function run() {
    if (document.hidden || isRunning) return
    isRunning = true
    await check().finally(() => (isRunning = false))
  }
  const timer = setInterval(run, intervalMs)
  signal.addEventListener("abort", () => clearInterval(timer))
  document.addEventListener("visibilitychange", run, { signal })
}

/**
 * Fails with the status 404 if a stream of a basin does not exist.
 * @param {Source} source
 */
async function checkExists(source) {
  const { name } = source.stream
  const emptyRange = { before: 0, limit: 1 }
  try {
    // If an append would create the stream, it counts as empty, and has no history.
    const { history } = await readEvents(source, [], emptyRange)
    if (history === null) throw new Failure(404, `Stream \`${name}\` does not exist`)
  } catch (error) {
    if (error.status !== 422) throw error
    // A basin that encrypts its streams refuses that read also for a missing stream. This one tells them apart.
    await readEvents(source, [{ stream: name }], emptyRange).catch((refusal) => {
      if (refusal.status !== 422) throw refusal
    })
  }
}

/**
 * Whether a Durable Stream is closed, as far as the token may know.
 * @param {Source} source
 */
async function isClosed({ stream, signal }) {
  try {
    return (await head("HEAD", own(stream), { signal })).has("stream-closed")
  } catch (error) {
    if (error.status === 403) return false
    throw error
  }
}

/** What a page knows about its stream or feed, and whether that knowledge is current. */
export class Watcher {
  /** Says why the last check has failed. */
  notice = h("p", { class: "notice", role: "alert", hidden: true })
  hasFailed = false
  hasSucceeded = false
  isClosed = false
  confirmedAt = -Infinity

  /** @param {() => Source} source The stream, with the filter that is on screen. */
  constructor(source) {
    this.source = source
  }

  /**
   * Loads the details, if the token may see them. Fails with the status 404 if there is no such stream.
   * @returns {Promise<Details | undefined>}
   */
  async lookUp() {
    const source = this.source()
    const { stream, signal } = source
    this.confirmedAt = -Infinity
    const found = await call("GET", details(stream), { signal }).catch((error) => {
      if (error.status !== 403) throw error
    })
    if (isDurable(stream)) this.isClosed = found ? found.durable.closed : await isClosed(source)
    else if (!found) await checkExists(source)
    this.confirmedAt = performance.now()
    return found
  }

  /** Fails if a read of records could create the stream. */
  async beforeRead() {
    if (!isDurable(this.source().stream) && performance.now() - this.confirmedAt > CONFIRMED_MS) await this.lookUp()
  }

  /**
   * Runs the check that brings a page up to date, and marks the page if the server does not complete it.
   * @param {() => Promise<unknown>} check
   */
  async run(check) {
    try {
      await check()
      this.hasFailed = false
      this.hasSucceeded = true
    } catch (error) {
      if (error.name === "AbortError") return
      // The list reports a refusal, and a failure at its start.
      this.hasFailed = isTemporary(error)
      this.notice.textContent = `This page may be outdated, because its last check has failed. ${error.message}`
    }
    this.notice.hidden = !(this.hasFailed && this.hasSucceeded)
  }

  /**
   * The status of a list that follows the stream. It is live only if both its connection and the checks work.
   * @param {Connection} connection
   * @param {string | false} held Why the list shows no new rows, if the user has stopped it.
   */
  statusOf({ state, why }, held) {
    if (state === "") return { state, text: "" }
    if (state === "reconnecting") return { state, text: `Reconnecting… ${why}` }
    if (held) return { state: "paused", text: held }
    if (this.hasFailed || isWaiting()) return { state: "reconnecting", text: "May be outdated" }
    return this.isClosed ? { state: "closed", text: "No more messages" } : { state, text: "Live" }
  }
}
