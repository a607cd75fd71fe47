// The dialog that moves a subscription, and says how many events that skips or repeats.

import { count, dialog, field, h, onThisPage, plural } from "./dom.js"
import { isDamaged } from "./losses.js"

/** @import { Subscription } from "./subscriptions.js" */

const ACKNOWLEDGES =
  "Every move acknowledges all messages before the new position, also those that still wait for a worker."
const TIMERS =
  "Timers that are not yet due still come. A move does not pass a failing timer: use “Skip…” or “Park…” for that."

/**
 * @param {Subscription} subscription
 * @param {number} wanted
 */
function effectOf(subscription, wanted) {
  const { position, status } = subscription
  if (isDamaged(subscription)) return "It is unknown how many events this skips or repeats."
  if (wanted > position) return `This skips up to ${plural(wanted - position, "event")}.`
  if (wanted === position) return "This neither skips nor repeats an event."
  const meanwhile = status === "paused" ? "" : ", and those that are delivered while this dialog is open"
  return `This repeats up to ${plural(position - wanted, "event")}${meanwhile}.`
}

/**
 * Asks for the next position of a subscription.
 * @param {() => Promise<Subscription>} load
 * @param {(position: number) => Promise<unknown>} save
 */
export async function move(load, save) {
  let shown = await onThisPage(load())
  const input = h("input", { type: "number", min: 0, required: true, oninput: describe })
  const labelled = field("Next position", input, "…")
  const effect = h("p", { role: "status" })

  function describe() {
    const hint = `It is at ${count(shown.position)}, and the tail is at ${count(shown.tail)}.`
    labelled.querySelector("small").textContent = hint
    const general = "A lower position delivers events again. A higher one skips events."
    effect.replaceChildren(input.validity.valid ? h("strong", {}, effectOf(shown, input.valueAsNumber)) : general)
  }

  async function submit() {
    const [wanted, former] = [input.valueAsNumber, shown.position]
    shown = await load()
    describe()
    // The move would now skip more than the dialog has said, or repeat events instead of skipping some.
    if (shown.position < former || (former <= wanted && wanted < shown.position)) {
      throw new Error("Nothing was moved, because the position has changed meanwhile. Check the effect, and retry.")
    }
    await save(wanted)
  }

  describe()
  const note = shown.type !== "events" ? ACKNOWLEDGES : shown.when === "due" && TIMERS
  dialog(`Move ${shown.name}`, [note && h("p", { class: "notice" }, note), labelled, effect], { label: "Move", submit })
}
