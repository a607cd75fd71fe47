// Finds out which rows on screen are outdated: from the details of their stream or feed, or by reading them again.

import { isTemporary, read } from "./api.js"

/**
 * @import { Source } from "./scan.js"
 * @typedef {{
 *   created_at: string, first_seq_num: number, tail: { seq_num: number }, erasure_counter?: number,
 *   config: { retention_policy: { age?: number } }, feed_problems?: string[]
 * }} Details
 * @typedef {{ first: number, isExact: boolean }} Start Where the records begin, or else the earliest possible place.
 *
 * @typedef {object} List
 * @property {() => Element[]} rows The rows on screen, and those that wait for the end of a pause.
 * @property {(positions: number[]) => Promise<Element[]>} readRows Reads those rows that still exist.
 * @property {(first: number) => boolean} dropBefore Removes rows, and returns whether that has emptied the list.
 */

/**
 * Whether rows that were read after the `former` details must be read again, because the stream was erased, created
 * again or given another retention since.
 * @param {Details | undefined} former
 * @param {Details} found
 */
export function isOutdated(former, found) {
  return (
    former?.created_at !== found.created_at ||
    former.erasure_counter !== found.erasure_counter ||
    former.config.retention_policy.age !== found.config.retention_policy.age
  )
}

/** @param {Element} row */
const positionOf = (row) => Number(row.getAttribute("data-seq"))

/**
 * Reads the rows of a list again, for a token that cannot see the details. It drops the rows that were trimmed or have
 * expired, and returns whether the list must be replaced, because other rows have changed or none is left.
 * @param {List} list
 */
export async function verifyRows(list) {
  const rows = list.rows()
  if (rows.length === 0) return false
  let current
  try {
    current = new Map((await list.readRows(rows.map(positionOf))).map((row) => [positionOf(row), row]))
  } catch (error) {
    if (isTemporary(error)) throw error
    // The next list reports the refusal.
    return true
  }
  const first = Math.min(...current.keys())
  /** @param {Element} row */
  const isSame = (row) => current.get(positionOf(row))?.getAttribute("data-stamp") === row.getAttribute("data-stamp")
  return current.size === 0 || !rows.every((row) => positionOf(row) < first || isSame(row)) || list.dropBefore(first)
}

/**
 * Finds the first record that a read returns. The details know about trims, but still count expired records.
 * @param {Source} source
 * @param {Details} found
 * @returns {Promise<Start>}
 */
export async function startOf({ stream, ...options }, { first_seq_num: first, tail, config }) {
  if (config.retention_policy.age === undefined || first === tail.seq_num) return { first, isExact: true }
  try {
    const { records } = await read(stream, { seq_num: first, count: 1 }, options)
    return { first: Number(records[0]?.seq_num ?? tail.seq_num), isExact: true }
  } catch {
    // The page may lack the key or the right to read. Its list reports all other errors.
    return { first, isExact: false }
  }
}

/**
 * Removes the rows before a position from a list, and returns whether that has emptied it.
 * @param {HTMLElement} list
 * @param {number} first
 */
export function dropRows(list, first) {
  const gone = [...list.children].filter((row) => positionOf(row) < first)
  for (const row of gone) row.remove()
  return gone.length > 0 && !list.hasChildNodes()
}
