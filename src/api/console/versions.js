// The version of a new event, by which the clients upcast its data.

import { readEvents } from "./api.js"

const VERSION = "client-event-version"
/** The last event alone may be erased, or from an earlier release. */
const SAMPLE_EVENTS = 10

/**
 * The metadata for the text of a version, which may be empty.
 * @param {string} version
 * @returns {Record<string, string> | undefined}
 */
export function metadataOf(version) {
  return version === "" ? undefined : { [VERSION]: String(Number(version)) }
}

/**
 * Fails if an event names no version, although the newest ones of its type have one.
 * @param {import("./scan.js").Stream} stream
 * @param {{ type: string, data: string, metadata?: object }} event
 * @returns {Promise<void>}
 */
export async function checkVersion(stream, { type, data, metadata }) {
  if (metadata || data === "") return
  const read = readEvents({ stream, signal: undefined }, [{ types: [type] }], { backwards: true, limit: SAMPLE_EVENTS })
  // A token may permit only appends.
  const { events } = await read.catch(() => ({ events: [] }))
  const newest = Math.max(...events.map((text) => Number(JSON.parse(text).metadata?.[VERSION]) || 1))
  if (newest > 1) {
    throw new Error(`The newest events of this type have the version ${newest}. Enter the version of your data.`)
  }
}
