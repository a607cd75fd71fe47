// The dialogs that protect a basin or bucket and lift its protection, and the check that precedes a removal.

import { call, protection } from "./api.js"
import { check, confirmName, dialog, h, onThisPage } from "./dom.js"
import { change } from "./outcome.js"

/**
 * @typedef {{ kind: string, container: string }} Container
 * @typedef {{ protected: boolean, allows_erasure?: boolean, warning?: string }} Protection
 */

/** @param {string} kind */
const nounOf = (kind) => (kind === "basins" ? "basin" : "bucket")

/**
 * Fails if the protection would refuse a removal, so that nobody confirms it in vain.
 * @param {Container} place
 * @param {"deletion" | "trim" | "shorter retention" | "erasure"} removal
 */
export async function checkProtection({ kind, container }, removal) {
  // The server decides in any case, also for a token that cannot see the protection.
  const found = await call("GET", protection(kind, container)).catch(() => null)
  const isErasure = removal === "erasure"
  if (!found?.protected || (isErasure && found.allows_erasure)) return
  const remedy = isErasure ? "lift the protection, and protect it again with “Allow erasures”" : "lift the protection"
  throw new Error(
    `The ${nounOf(kind)} “${container}” is protected, and refuses every ${removal}. On its page, ${remedy}.`,
  )
}

/**
 * Asks whether to protect a basin or bucket, or to lift its protection.
 * @param {Container} place
 * @param {"protect" | "lift"} action
 * @param {(saved: Protection) => void} done
 */
export async function changeProtection({ kind, container }, action, done) {
  const path = protection(kind, container)
  /** @type {Protection} */
  const { allows_erasure } = await onThisPage(call("GET", path))
  const noun = nounOf(kind)
  const others = kind === "basins" ? "trim them, or shorten a retention" : "or replace messages by a snapshot"
  const refusals = `delete the ${noun} or its streams, ${others}`
  /** @param {Protection} json */
  const save = async (json) => done(await change("PUT", path, { json }))
  if (action === "lift") {
    // The next protection starts from this choice.
    const submit = () => save({ protected: false, allows_erasure })
    return confirmName("Lift the protection", `Clients can then ${refusals}.`, container, submit, "Lift it")
  }
  const effect = `Until the protection is lifted, nobody can ${refusals}. Records still expire as they are configured.`
  const erasures = check("Allow erasures, such as that of a customer’s data", {
    name: "erasures",
    checked: allows_erasure,
  })
  dialog(`Protect the ${noun}`, [h("p", {}, effect), erasures], {
    label: "Protect",
    submit: (data) => save({ protected: true, allows_erasure: data.has("erasures") }),
  })
}
