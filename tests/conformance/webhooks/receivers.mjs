// Receivers over HTTP: the libraries of Standard Webhooks, and answers that are unusual.

import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { randomBytes } from "node:crypto"
import { once } from "node:events"
import { createServer } from "node:http"
import { text } from "node:stream/consumers"
import { Webhook } from "standardwebhooks"
import { finish, step, until, watchdog } from "./steps.mjs"

watchdog(120_000)
const [python, ...verifier] = process.argv.slice(2)

async function ask(method, path, json) {
  const headers = { "content-type": "application/json", "s2-basin": "test-basin" }
  const response = await fetch(`${process.env.LEAT_URL}/v1/${path}`, {
    method,
    headers,
    body: json && JSON.stringify(json),
  })
  assert.ok(response.ok, `${path}: ${response.status}`)
  return response.json()
}

/** Subscribes a receiver. Yields its calls and the subscription, once that has reached a state. */
async function deliver(settings, answer, isReached = ({ position }) => position === 1) {
  const calls = []
  const receiver = createServer(async (request, response) =>
    answer(response, calls.push({ headers: request.headers, body: await text(request) })),
  )
  await once(receiver.listen(0, "127.0.0.1"), "listening")
  const { port } = receiver.address()
  const path = `basins/test-basin/subscriptions/${port}`
  await ask("PUT", path, { url: `http://127.0.0.1:${port}/`, stream: "orders", position: 0, ...settings })
  await until("the outcome", async () => isReached(await ask("GET", path)), 25_000)
  return { calls, shown: await ask("GET", path) }
}

await ask("PUT", "basins/test-basin", { config: { create_stream_on_append: true } })
await ask("POST", "streams/orders/records", { records: [{ body: "café ☕" }] })

await step("both libraries accept a call, whose id stays in a retry but not after a move", async () => {
  const [secret, other] = [32, 24].map((bytes) => `whsec_${randomBytes(bytes).toString("base64")}`)
  const { calls, shown } = await deliver({ secret, headers: { Authorization: "Bearer abc" } }, (response, count) =>
    response.writeHead(count === 1 ? 500 : 204).end(),
  )
  const [first, { headers, body }] = calls
  const inJavaScript = (secret) => new Webhook(secret).verify(body, headers)
  const inPython = (secret) =>
    JSON.parse(execFileSync(python, verifier, { input: JSON.stringify({ secret, headers, body }), stdio: "pipe" }))
  for (const verify of [inJavaScript, inPython]) {
    assert.equal(verify(secret).events[0].body, "café ☕")
    assert.throws(() => verify(other), /No matching signature/)
  }
  assert.deepEqual(
    [headers["webhook-id"], headers.authorization, shown.signature],
    [first.headers["webhook-id"], "Bearer abc", "standard-webhooks"],
  )
  await ask("PATCH", `basins/test-basin/subscriptions/${shown.name}`, { position: 0 })
  await until("the replay", () => calls.length === 3)
  assert.notEqual(calls[2].headers["webhook-id"], headers["webhook-id"])
})

await step("status 200 is a success, even if its body is cut or never ends", async () => {
  const cut = (response) => response.writeHead(200, { "content-length": 10 }).write("ok", () => response.socket.end())
  for (const answer of [cut, (response) => response.write("ok")]) {
    const { calls, shown } = await deliver({}, answer)
    assert.deepEqual([calls.length, shown.last_error], [1, null])
  }
})

await step("retry-after can have seconds or a date", async () => {
  for (const value of ["1800", new Date(Date.now() + 1_800_000).toUTCString()]) {
    const { shown } = await deliver(
      {},
      (response) => response.writeHead(429, { "retry-after": value }).end(),
      ({ failures }) => failures > 0,
    )
    assert.equal(Math.round((Date.parse(shown.next_attempt_at) - Date.parse(shown.last_error.at)) / 600_000), 3)
  }
})

finish()
