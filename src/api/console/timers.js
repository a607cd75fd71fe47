// The due time that makes an event a timer: its mark in a list, and its field in the form for a new event.

import { badge, check, field, h, time } from "./dom.js"

const HINT = "Only for a timer. A subscription for timers sends an event without a due time at once."

/** The two tags that store a due time, with its minute and its second. The Rust module `types::due` defines them. */
const DUE_TAG = "\xffk7Qz2w"
const DUE_TAGS = new RegExp(`^${DUE_TAG}m(\\d+) ${DUE_TAG}s(\\d{1,10})$`)
const latin1 = new TextDecoder("latin1")

/**
 * The due time in the headers of a record, in milliseconds since 1970, if the record is a timer.
 * @param {Uint8Array[][]} headers
 */
export function dueTimeIn(headers) {
  const tags = headers.filter(([name, value]) => value[0] === 0xff && latin1.decode(name) === "tag")
  const reserved = tags.map(([, value]) => latin1.decode(value)).filter((tag) => tag.startsWith(DUE_TAG))
  const [, minute, second] = DUE_TAGS.exec(reserved.join(" ")) ?? []
  return Math.floor(Number(second) / 60) === Number(minute) ? Number(second) * 1_000 : undefined
}

/**
 * Shows in the row of a timer when it is due. A time in the future stands out.
 * @param {number | undefined} dueAt
 */
export function dueMark(dueAt) {
  if (dueAt === undefined) return null
  const mark = badge(`due ${time(dueAt)}`, dueAt > Date.now() ? "accent" : "", new Date(dueAt).toISOString())
  return h("span", { class: "marks" }, mark)
}

/** The part of the form for an event that asks for its due time. */
export class DueTime {
  constructor() {
    // UTC has no hour that is skipped or repeated, so each value of the field is exactly one instant.
    this.input = h("input", {
      type: "datetime-local",
      step: 1,
      min: "1970-01-01T00:00:00",
      max: "2199-12-31T23:59:59",
      oninput: () => this.explain(),
    })
    const labelled = field("Due time in UTC", this.input, HINT)
    this.hint = labelled.querySelector("small")
    this.consent = check("Append it without a due time")
    this.consent.hidden = true
    this.content = [labelled, this.consent]
  }

  /**
   * The entered time in the format of RFC 3339, if there is one.
   * @returns {string | undefined}
   */
  value() {
    return this.input.value === "" ? undefined : new Date(this.input.valueAsNumber).toISOString()
  }

  /** Shows the entered time in the time zone of the browser, in which the console shows other times. */
  explain() {
    const dueAt = this.value()
    if (dueAt === undefined) {
      this.hint.textContent = HINT
      return
    }
    const { timeZone } = Intl.DateTimeFormat().resolvedOptions()
    const past = Date.parse(dueAt) <= Date.now() ? " It is past, so the timer is sent at once." : ""
    this.hint.textContent = `That is ${time(dueAt)} in your time zone, ${timeZone}.${past}`
  }

  /** Withdraws the consent to an append without a due time, because it holds for one type of event. */
  resetConsent() {
    this.consent.querySelector("input").checked = false
    this.consent.hidden = true
  }

  /**
   * Fails if the new event has no due time although one of the newest events of its type has one, unless the user
   * has consented to that.
   * @param {{ due_at?: number }[]} newest
   */
  verify(newest) {
    if (this.value() !== undefined || this.consent.querySelector("input").checked) return
    if (newest.every((event) => event.due_at === undefined)) return
    this.consent.hidden = false
    throw new Error(
      "The newest events of this type are timers, and this one would be sent at once. " +
        "Enter a due time, or choose “Append it without a due time”.",
    )
  }
}
