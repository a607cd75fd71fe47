// The script of the page of live.mjs.

import { EventStream, newestGuests } from "./live-model.mjs"

const [list, connection] = document.querySelectorAll("p")
const renewLink = async () => (await fetch("/link")).json()
const party = new EventStream({ ...(await renewLink()), renewLink, codeVersion: "1" })
const states = party.watch(newestGuests, {
  intervalMs: 5_000,
  onOffline: () => (connection.textContent = "offline"),
  onOnline: () => (connection.textContent = "online"),
})
for await (const names of states) list.textContent = names.join(", ")
