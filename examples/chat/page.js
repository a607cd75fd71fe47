// The page: follows the stream of its chat, and sends questions to the server.

import { stream } from "@durable-streams/client"

/** An answer without a new word for this long has lost its writer. */
// A page on plain HTTP lacks `crypto.randomUUID`.
const randomId = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("")

const SILENCE_MS = 3_000

const given = new URLSearchParams(location.search).get("chat")
const chat = given ?? randomId()
if (!given) history.replaceState(null, "", `?chat=${chat}`)

const messages = document.getElementById("messages")
const state = document.getElementById("state")
const form = document.querySelector("form")
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms))

/** The question whose answer is not complete. */
let open
let lastMessageAt = 0

/** Shows one message of the stream: a question, or a part of an answer. */
function add({ id, text, answer, isComplete }) {
  const isAtEnd = innerHeight + scrollY > document.body.scrollHeight - 80
  if (id) {
    messages.append(paragraph("question", text), paragraph("answer open", ""))
    messages.lastChild.id = id
    open = { id, text }
  } else {
    const shown = document.getElementById(answer)
    shown.append(text)
    if (isComplete) {
      shown.classList.remove("open")
      if (open?.id === answer) open = undefined
    }
  }
  lastMessageAt = Date.now()
  for (const button of form.querySelectorAll("button")) button.disabled = open !== undefined
  if (isAtEnd) scrollTo(0, document.body.scrollHeight)
}

function paragraph(className, text) {
  return Object.assign(document.createElement("p"), { className, textContent: text })
}

/** Follows the stream from its beginning, for as long as the page is open. */
async function follow() {
  for (let offset = "-1"; ; await pause(500)) {
    try {
      const response = await fetch(`/chats/${chat}`)
      if (!response.ok) continue
      const { url } = await response.json()
      const read = await stream({ url, offset, live: "sse", json: true, warnOnHttp: false })
      read.subscribeJson((batch) => {
        offset = batch.offset
        state.textContent = "Connected"
        batch.items.forEach(add)
      })
      await read.closed
    } catch {
      // The connection is broken, or the link has expired. Both are solved by a new link.
      state.textContent = "Connecting…"
    }
  }
}

/** Sends a question. It is safe to send the same one again. */
async function ask(question) {
  const request = { method: "POST", body: JSON.stringify(question) }
  while (!(await fetch(`/chats/${chat}`, request).catch(() => null))?.ok) await pause(500)
}

form.addEventListener("submit", (event) => {
  event.preventDefault()
  ask({ id: randomId(), text: form.elements.text.value })
  form.reset()
})

document.getElementById("suggestions").addEventListener("click", ({ target }) => {
  if (target.matches("button")) ask({ id: randomId(), text: target.textContent })
})

setInterval(() => {
  if (!open || Date.now() - lastMessageAt < SILENCE_MS) return
  lastMessageAt = Date.now()
  ask(open)
}, 500)

follow()
