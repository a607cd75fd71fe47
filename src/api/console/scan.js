// Reads ranges of a stream that are longer than one batch.

import { read } from "./api.js"
import { open } from "./record.js"

/**
 * @typedef {{ kind: string, container: string, name: string }} Stream
 * @typedef {ReturnType<typeof open>} Decoded
 * @typedef {{
 *   stream: Stream, signal: AbortSignal, key?: string, filter?: Record<string, string>,
 *   watcher?: import("./watcher.js").Watcher
 * }} Source
 */

/** A stream can only be read forwards, so a search goes back by this many records at a time. */
const WINDOW = 1_000
/** A search asks before it goes on after this many results, records or bytes, because reads cost money. */
const FOUND_MAX = 100
const SEARCHED_MAX = 50_000
const SEARCHED_BYTES_MAX = 64 * 2 ** 20

/**
 * The next sequence number. Unlike a check of the tail, this needs only the right to read.
 * @param {Source} source
 */
export async function endOf({ stream, ...options }) {
  const { tail } = await read(stream, { tail_offset: 0 }, options)
  return Number(tail.seq_num)
}

/**
 * The sequence number at which a read begins. It takes a request only for a time.
 * @param {Source} source
 * @param {{ seq_num?: number, timestamp?: number }} start The start of a read; without these fields, it counts as 0.
 */
export async function numberAt({ stream, ...options }, { seq_num = 0, timestamp }) {
  if (timestamp === undefined) return seq_num
  const { records, tail } = await read(stream, { timestamp, count: 1, clamp: true }, options)
  return Number((records[0] ?? tail).seq_num)
}

/**
 * Yields the records from `from` up to, but without, `end`.
 * @param {Source} source
 * @param {number} from
 * @param {number} end
 * @returns {AsyncGenerator<Decoded>}
 */
export async function* scan({ stream, ...options }, from, end) {
  while (from < end) {
    const { records } = await read(stream, { seq_num: from, count: Math.min(end - from, WINDOW) }, options)
    if (records.length === 0) return
    yield* records.filter((record) => record.seq_num < end).map(open)
    from = Number(records.at(-1).seq_num) + 1
  }
}

/**
 * Reads those records at some positions that still exist. Positions that are close together share a read.
 * @param {Source} source
 * @param {number[]} positions
 * @returns {Promise<Decoded[]>}
 */
export async function recordsAt(source, positions) {
  const records = []
  for (const group of Map.groupBy(positions, (position) => Math.floor(position / WINDOW)).values()) {
    for await (const record of scan(source, Math.min(...group), Math.max(...group) + 1)) {
      if (group.includes(record.seqNum)) records.push(record)
    }
  }
  return records
}

/**
 * Yields matches before `end`, newest first, until it reaches a limit. `rest` is the `end` with which to go on, or 0.
 * @param {Source} source
 * @param {{ first: number, end: number }} range
 * @param {(record: Decoded) => boolean} matches
 * @returns {AsyncGenerator<{ found: Decoded[], rest: number }>}
 */
export async function* findEarlier(source, { first, end }, matches) {
  let [rest, wanted, bytes] = [end, FOUND_MAX, 0]
  while (rest > 0 && wanted > 0 && end - rest < SEARCHED_MAX && bytes < SEARCHED_BYTES_MAX) {
    // The server looks for matches beyond the end of a range, so many small ranges would read the same records often.
    const from = Math.max(first, rest - WINDOW - (source.filter ? end - rest : 0))
    const found = []
    let hasMore = false
    // Without a filter of the server, an empty range was trimmed or has expired, and so has all before it.
    let isGone = !source.filter
    for await (const record of scan(source, from, rest)) {
      isGone = false
      bytes += record.data.length
      if (matches(record) && found.push(record) > wanted) {
        found.shift()
        hasMore = true
      }
    }
    rest = hasMore ? found[0].seqNum : isGone || from === first ? 0 : from
    wanted -= found.length
    yield { found: found.reverse(), rest }
  }
}
