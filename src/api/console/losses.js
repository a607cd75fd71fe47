// Dialogs that name what a deletion, a trim or a shorter retention will lose, before it happens.

import { call, details, feedPath, inBasin, isDurable, own } from "./api.js"
import { confirmName, duration, h, link, onThisPage, pageSignal, plural, time, toast, visible } from "./dom.js"
import { change } from "./outcome.js"
import { itemsOf } from "./parked.js"
import { checkProtection } from "./protection.js"

/**
 * @import { Stream } from "./scan.js"
 * @typedef {{ kind: string, container: string }} Container
 * @typedef {{
 *   name: string, stream?: string | null, position: number, tail: number, parked_events?: number, when?: string,
 *   url?: string, queue?: string, wake_stream?: string
 * }} Subscription
 * @typedef {{ retention_policy: { age?: number }, delete_on_empty?: { min_age_secs: number } | null }} Config
 */

/** The stream with the copies of a basin's parked (dead-lettered) events. */
const PARKED = "$leat-parked"
export const PARKED_COPIES =
  `Copies of parked events stay in the stream “${PARKED}” ` + "until you trim it or give it a retention."
const DAMAGED = "damaged: what it follows and has pending is unknown"

/**
 * A damaged subscription is listed without a receiver. Its stream and its figures mean nothing.
 * @param {Subscription} subscription
 */
export const isDamaged = ({ url, queue, wake_stream }) => !(url || queue || wake_stream)

/**
 * What a subscription has yet to deliver. Its filter may exclude some of the events before the tail.
 * @param {Omit<Subscription, "name">} subscription
 */
export function backlog({ position, tail, parked_events, when }) {
  const parts = [
    tail > position && `up to ${plural(tail - position, "pending event")}`,
    parked_events > 0 && plural(parked_events, "parked event"),
    when === "due" && "all waiting timers",
  ]
  return new Intl.ListFormat("en-GB").format(parts.filter(Boolean))
}

/**
 * @param {string} title
 * @param {Subscription[]} subscriptions
 * @param {(subscription: Subscription) => string} describe
 */
function listOf(title, subscriptions, describe) {
  if (subscriptions.length === 0) return []
  const items = subscriptions.map((one) =>
    h("li", {}, h("code", {}, visible(one.name)), " ", h("span", {}, describe(one))),
  )
  // A long list scrolls, which a keyboard must be able to do too.
  const list = h("ul", { "aria-label": title, tabindex: 0 }, items)
  return [h("div", { class: "tally" }, h("h3", {}, title), list)]
}

/** @param {Subscription[]} subscriptions */
const damagedAmong = (subscriptions) =>
  listOf("These subscriptions may be affected", subscriptions.filter(isDamaged), () => DAMAGED)

/**
 * The subscriptions of a basin or bucket, or the `cause` for which they cannot be listed.
 * @param {Container} place
 * @returns {Promise<{ all: Subscription[], cause?: string }>}
 */
async function subscriptionsIn({ kind, container }) {
  const path = `v1/${kind}/${encodeURIComponent(container)}`
  const all = []
  try {
    for await (const one of itemsOf(path, "subscriptions", ({ name }) => name)) all.push(one)
    return { all }
  } catch (error) {
    if (error.body?.code === "feed_not_found") return { all: [] }
    const cause = error.status === 403 ? "Your token cannot list them." : `They cannot be listed: ${error.message}`
    return { all: [], cause }
  }
}

/** @type {(warning: string, cause: string) => HTMLElement[]} */
const generalNotice = (warning, cause) => [h("p", { class: "notice" }, `${warning} ${cause}`)]

/**
 * Makes notes about the subscriptions of a basin or bucket. If they cannot be listed, it gives the general `warning`.
 * @param {Container} place
 * @param {string} warning
 * @param {(subscriptions: Subscription[]) => HTMLElement[]} notesOn
 */
async function affected(place, warning, notesOn) {
  const { all, cause } = await subscriptionsIn(place)
  return cause ? generalNotice(warning, cause) : notesOn(all)
}

/** @type {(title: string, all: Subscription[]) => HTMLElement[]} */
const parkedAmong = (title, all) =>
  listOf(
    title,
    all.filter(({ parked_events }) => parked_events > 0),
    ({ parked_events }) => plural(parked_events, "parked event"),
  )

/**
 * Finds the subscriptions that a trim or an expiry can cost events. `notesOn` names them, for the records before a
 * position. `isFollowed` says whether the stream has a subscription, if that is known.
 * @param {Stream} stream
 * @returns {Promise<{ notesOn: (end: number) => HTMLElement[], isFollowed?: boolean }>}
 */
export async function followersOf(stream) {
  const [{ all, cause }, feed] = await Promise.all([
    subscriptionsIn(stream),
    call("GET", feedPath(stream)).catch(() => null),
  ])
  if (cause) {
    const warning =
      stream.name === PARKED
        ? "The parked events of all subscriptions lose their content with these records."
        : "If it has subscriptions, they lose the events that they have not delivered yet."
    return { notesOn: () => generalNotice(warning, cause) }
  }
  const followers = all.filter((one) => !isDamaged(one) && (one.stream || feed?.name) === stream.name)
  const parked = stream.name === PARKED ? parkedAmong("These parked events can lose their content", all) : []
  /** @param {number} end */
  const notesOn = (end) => {
    /** @param {Subscription} one */
    const lossOf = ({ position, tail, when }) => {
      const parts = [backlog({ position, tail: Math.min(tail, end) }), when === "due" && "waiting timers"]
      return parts.filter(Boolean).join(" and ")
    }
    const losing = listOf("These subscriptions can lose events", followers.filter(lossOf), lossOf)
    return [...losing, ...parked, ...damagedAmong(all)]
  }
  return { notesOn, isFollowed: followers.length > 0 || (all.some(isDamaged) ? undefined : false) }
}

/**
 * Lists the subscriptions that end with what they follow. Throws an `AbortError` if the page was left meanwhile.
 * @param {Container} place
 * @param {(subscription: Subscription) => boolean} [isDeleted] Left out if the whole basin or bucket is deleted.
 * @returns {Promise<HTMLElement[]>}
 */
export function deletedSubscriptions(place, isDeleted) {
  const title = "These subscriptions are deleted, too"
  const warning = "If it has subscriptions, they are deleted with their pending and parked events."
  /** @param {Subscription} one */
  const lossOf = (one) => (isDamaged(one) ? DAMAGED : backlog(one) || "nothing pending")
  if (!isDeleted) return onThisPage(affected(place, warning, (all) => listOf(title, all, lossOf)))
  /** @param {Subscription[]} all */
  const notesOn = (all) => {
    const deleted = all.filter((one) => !isDamaged(one) && isDeleted(one))
    const copies = deleted.some(({ parked_events }) => parked_events > 0) ? [h("p", {}, PARKED_COPIES)] : []
    return [...listOf(title, deleted, lossOf), ...damagedAmong(all), ...copies]
  }
  return onThisPage(affected(place, isDurable(place) ? warning : `${warning} ${PARKED_COPIES}`, notesOn))
}

/** @param {Stream} stream */
function subscriptionsOf(stream) {
  // The subscriptions of a bucket follow its feed.
  if (isDurable(stream)) return []
  if (stream.name !== PARKED) return deletedSubscriptions(stream, (one) => one.stream === stream.name)
  return affected(stream, "The parked events of all subscriptions lose their content.", (all) => [
    ...parkedAmong("These parked events lose their content", all),
    ...damagedAmong(all),
  ])
}

/**
 * Says that a feed keeps copies of the records of a stream, unless it is known to have none.
 * @param {Stream} stream
 * @param {Promise<Record<string, any> | null>} loading The details of the stream.
 */
async function keptCopies(stream, loading) {
  if (stream.name === PARKED) return []
  const remedy = isDurable(stream) ? "" : " To remove them, use “Erase…” first."
  const [feed, found] = await Promise.all([
    call("GET", feedPath(stream)).catch((error) => (error.body?.code === "feed_not_found" ? null : {})),
    loading,
  ])
  // A feed has only references to encrypted records.
  if (!feed || feed.bodies === false || feed.name === stream.name || found?.cipher || found?.tail.seq_num === 0) {
    return []
  }
  const subject = feed.name ? `The feed “${visible(feed.name)}”` : "If there is a feed, it"
  return [h("p", {}, `${subject} keeps its copies of these records.${remedy}`)]
}

/**
 * What becomes of the records of a deleted stream.
 * @param {Stream} stream
 * @param {Record<string, any> | null} found Its details, if they are known.
 */
function fateOfRecords(stream, found) {
  if (!isDurable(stream) || found?.durable.forks.length === 0) return "All its records are deleted."
  const forks = found ? "Its forks keep" : "If it has forks, they keep"
  return `The stream is deleted. ${forks} the records that they have inherited. To remove those, delete the forks, too.`
}

/**
 * Deletes a stream after its name was typed.
 * @param {Stream} stream
 */
export async function removeStream(stream) {
  const loading = call("GET", details(stream)).catch(() => null)
  const [found, subscriptions, copies] = await onThisPage(
    Promise.all([loading, subscriptionsOf(stream), keptCopies(stream, loading), checkProtection(stream, "deletion")]),
  )
  const warning = `${fateOfRecords(stream, found)} You cannot undo this.`
  const box = confirmName("Delete the stream", warning, stream.name, async () => {
    await change("DELETE", own(stream), { headers: inBasin(stream) })
    toast(`Deleted ${visible(stream.name)}`)
    location.hash = link(stream.kind, stream.container)
  })
  box.querySelector("p").after(...subscriptions, ...copies)
}

/**
 * Deletes a basin or bucket after its name was typed.
 * @param {Container} place
 */
export async function removeContainer(place) {
  const { container: name } = place
  const [noun, path, warning] = isDurable(place)
    ? ["bucket", "ds", "Only a bucket without streams can be deleted."]
    : ["basin", "v1/basins", "All its streams and records are deleted, and so is its feed. You cannot undo this."]
  const [notes] = await onThisPage(Promise.all([deletedSubscriptions(place), checkProtection(place, "deletion")]))
  const box = confirmName(`Delete the ${noun}`, warning, name, async () => {
    await change("DELETE", `${path}/${encodeURIComponent(name)}`)
    toast(`Deleted ${name}`)
    location.hash = "#/"
  })
  box.querySelector("p").after(...notes)
}

/**
 * Says what delete-on-empty does to a stream whose records have all expired.
 * @param {Config} config
 * @param {boolean | undefined} isFollowed
 */
function fateOfEmptyStream({ delete_on_empty: setting }, isFollowed) {
  if (!setting?.min_age_secs) return []
  if (isFollowed) return [h("p", {}, "Delete-on-empty spares this stream for as long as it has a subscription.")]
  const when = `once it is empty and has had no append for ${duration(Number(setting.min_age_secs))}`
  const exception = isFollowed === false ? "" : ", unless it has a subscription"
  return [h("p", { class: "notice" }, `Delete-on-empty then deletes the stream itself, ${when}${exception}.`)]
}

/**
 * Saves changes to a stream or feed that include its retention. A shorter one must be confirmed first. Yields `false`
 * if the user cancels that, so that the form stays open with its edits.
 * @param {Stream} stream
 * @param {{ loadCurrent: () => Promise<Config>, wanted: Config }} configs
 * @param {() => Promise<unknown>} save
 */
export async function saveRetention(stream, { loadCurrent, wanted }, save) {
  const signal = pageSignal()
  const { age } = wanted.retention_policy
  // The retention may have changed since the form was opened.
  const current = await loadCurrent()
  if ((age ?? Infinity) >= (current.retention_policy.age ?? Infinity)) return save()
  const [followers] = await Promise.all([followersOf(stream), checkProtection(stream, "shorter retention")])
  if (signal.aborted) return toast("The retention was not shortened, because you have left the page.", "bad")
  // Records expire by their arrival times, which no read shows. So the dialog has a time instead of a number.
  const oldestKept = time(Math.max(Date.now() - age * 1_000, 0))
  const warning = [
    h("strong", {}, `All records that arrived before ${oldestKept} expire now,`),
    ` and the others ${duration(age)} after their arrival. Expired records are deleted.`,
  ]
  let isSaved = false
  const submit = () => save().then(() => (isSaved = true))
  const box = confirmName("Shorten the retention?", warning, stream.name, submit, "Shorten")
  const config = wanted.delete_on_empty ? wanted : current
  box.querySelector("p").after(...followers.notesOn(Infinity), ...fateOfEmptyStream(config, followers.isFollowed))
  await new Promise((resolve) => box.addEventListener("close", resolve))
  return isSaved
}
