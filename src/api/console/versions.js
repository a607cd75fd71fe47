// The version of a new event, by which the clients upcast its data.

const VERSION = "client-event-version"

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
 * @param {{ data: string, metadata?: object }} event
 * @param {{ metadata?: Record<string, string> }[]} newest
 */
export function checkVersion({ data, metadata }, newest) {
  if (metadata || data === "") return
  const version = Math.max(...newest.map((event) => Number(event.metadata?.[VERSION]) || 1))
  if (version > 1) {
    throw new Error(`The newest events of this type have the version ${version}. Enter the version of your data.`)
  }
}
