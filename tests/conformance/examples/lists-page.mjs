// The script of the page of lists.mjs.

import { hydrateRoot } from "react-dom/client"
import { EventStream, listOf, renders } from "./lists-app.mjs"

const traffic = { reads: 0, waits: 0, open: 0, waiting: 0 }

function countedFetch(url, init) {
  const [sent, pending] = url.includes("&wait=") ? ["waits", "waiting"] : ["reads", "open"]
  traffic[sent]++
  traffic[pending]++
  return fetch(url, init).finally(() => traffic[pending]--)
}

const links = await (await fetch("/links")).json()
const clients = links.map((link) => new EventStream({ ...link, fetch: countedFetch }))
const root = hydrateRoot(document.querySelector("main"), listOf([{ clientOf: () => clients[0], show: 0 }]))

async function renewLink() {
  const response = await fetch("/board/link", { cache: "no-store" })
  return response.status === 401 ? null : response.json()
}

function boardOf() {
  const [{ url, basin, stream }] = links
  return new EventStream({ url, basin, stream, renewLink })
}

function render(rows) {
  renders.length = 0
  const clientOf = ({ show, link = show, isUnstable }) => (isUnstable ? new EventStream(links[link]) : clients[link])
  root.render(listOf(rows.map((row) => ({ ...row, boardOf, clientOf: () => clientOf(row) }))))
}

/** A headless browser never hides a tab. */
function become(value) {
  Object.defineProperty(document, "visibilityState", { value, configurable: true })
  document.dispatchEvent(new Event("visibilitychange"))
}

window.app = { become, clients, render, renders, traffic }
