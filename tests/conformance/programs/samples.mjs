// Runs the manual's samples for the official clients, with the faults that their options prevent.
// The argument is the folder of the manual, and LEAT_URL is the address of a function.

import assert from "node:assert/strict"
import { readFile, rm, writeFile } from "node:fs/promises"
import { mock } from "node:test"
import { setTimeout as sleep } from "node:timers/promises"
import { AppendInput, AppendRecord } from "@s2-dev/streamstore"
import { YjsProvider } from "@durable-streams/y-durable-streams"
import * as Y from "yjs"
import { finish, step, until, watchdog } from "./steps.mjs"

const URL_IN_MANUAL = "http://127.0.0.1:4437"
const WAIT_MS = 120_000
/** The sample's ten batches then need longer than the SDK's timeout of 5 s, while each needs far less. */
const APPEND_DELAY_MS = 600
/** The default of `retry.maxAttempts` in the SDK of S2. */
const DEFAULT_ATTEMPTS = 3
/** A trim takes effect after ten seconds. */
const TRIM_POLL_MS = 1_000
const leat = process.env.LEAT_URL
watchdog(600_000)

/** Gets each request to Leat first. It can delay the request, or return a response in Leat's place. */
let intercept = () => undefined
const send = globalThis.fetch
globalThis.fetch = async (target, options) => {
  const { url, method, headers } = new Request(target.url ?? target, {
    method: options?.method ?? target.method,
    headers: options?.headers ?? target.headers,
  })
  return (url.startsWith(leat) && (await intercept({ method, headers }))) || send(target, options)
}

/** Responds to the next append as Lambda does when it throttles. Resolves when that has happened. */
function throttleNextAppend() {
  return new Promise((resolve) => {
    intercept = ({ method }) => {
      if (method !== "POST") return undefined
      intercept = () => undefined
      resolve()
      return new Response("{}", { status: 429 })
    }
  })
}

/** Runs the only sample of a page that contains this word, and returns the variables with these names. */
async function runSample(page, word, names) {
  const text = await readFile(`${process.argv[2]}/${page}`, "utf8")
  const samples = [...text.matchAll(/^```js\n(.*?)^```/gms)].filter(([, code]) => code.includes(word))
  assert.equal(samples.length, 1)
  // Node finds the packages only for a file in this folder.
  const file = new URL(`sample-${crypto.randomUUID()}.mjs`, import.meta.url)
  await writeFile(file, `${samples[0][1].replaceAll(URL_IN_MANUAL, leat)}export { ${names.join(", ")} }`)
  return import(file).finally(() => rm(file))
}

let basin

await step("an append session of S2 stores each record once, although its backlog outlasts the timeout", async () => {
  const body = JSON.stringify({ basin: "demo-basin", config: { create_stream_on_append: true } })
  const created = await fetch(`${leat}/v1/basins`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body,
  })
  assert.equal(created.status, 201)
  intercept = ({ method }) => method === "POST" && sleep(APPEND_DELAY_MS)

  const { s2 } = await runSample("streams/s2-api.md", "appendSession", ["s2"])

  basin = s2.basin("demo-basin")
  const { records } = await basin.stream("order-42").read({ start: { from: { seqNum: 0 } } })
  assert.deepEqual(
    records.map((record) => record.body),
    ["placed", ...Array.from({ length: 10 }, (_, index) => `packed ${index + 1}`)],
  )
})

await step("a follower of S2 outlasts several timeouts of a function on an idle stream", async () => {
  const stream = basin.stream("order-42", { forceTransport: "fetch" })
  const { tail } = await stream.checkTail()
  let attempts = 0
  intercept = async ({ headers }) => {
    if (headers.get("accept") === "text/event-stream" && ++attempts === DEFAULT_ATTEMPTS + 1) {
      await stream.append(AppendInput.create([AppendRecord.string({ body: "delivered" })]))
    }
  }

  const reader = (await stream.readSession({ start: { from: { seqNum: tail.seqNum } } })).getReader()

  assert.equal((await reader.read()).value.body, "delivered")
  await reader.cancel()
})

await step("a producer of Durable Streams stores each token once, although an append is throttled", async () => {
  const throttled = throttleNextAppend()

  const { answer, messages } = await runSample("streams/durable-streams.md", "IdempotentProducer", [
    "answer",
    "messages",
  ])

  await throttled
  assert.deepEqual(
    messages.map(({ text }) => text),
    answer,
  )
})

await step("the log of a run gets its settings, refuses a former writer, and is followed and trimmed", async () => {
  const printed = mock.method(console, "log", () => {})

  const { log, start } = await runSample("streams/s2-api.md", "streamConfig", ["log", "start"])

  printed.mock.restore()
  assert.deepEqual(
    printed.mock.calls.map((call) => call.arguments[0]),
    ["started", "summary", "done"],
  )
  const config = await basin.streams.getConfig({ stream: log.name })
  assert.deepEqual(config.retentionPolicy, { ageSecs: 86_400 })
  assert.deepEqual(config.deleteOnEmpty, { minAgeSecs: 300 })
  const isTrimmed = async () => {
    await sleep(TRIM_POLL_MS)
    const { records } = await basin.stream(log.name).read({ start: { from: { seqNum: 0 } } })
    return records[0].seqNum === start.seqNum
  }
  await until("the log begins with the summary", isTrimmed, WAIT_MS)
})

const { server, doc, provider } = await runSample("streams/durable-streams.md", "YjsProvider", [
  "server",
  "doc",
  "provider",
])
const shapes = doc.getArray("shapes")

/** Makes ten edits, and sends each with an append of its own if the provider is connected. */
async function draw() {
  for (let n = 0; n < 10; n += 1) {
    shapes.push([shapes.length])
    await provider.flush()
  }
}

/** Checks that a new reader gets this many edits, which must be all of them. */
async function assertStored(count) {
  const reader = new YjsProvider({ doc: new Y.Doc(), baseUrl: `${server.url}/v1/yjs/boards`, docId: "plan" })
  await until("the reader has caught up", () => reader.synced, WAIT_MS)
  assert.deepEqual(reader.doc.getArray("shapes").toArray(), [...Array(count).keys()])
}

await step("Yjs keeps each edit, although an append is throttled", async () => {
  await until("the writer is connected", () => provider.connected, WAIT_MS)
  await draw()
  const disconnected = new Promise((resolve) => provider.once("status", resolve))

  const throttled = throttleNextAppend()
  shapes.push([shapes.length])
  await throttled
  assert.equal(await disconnected, "disconnected")
  await until("the writer has reconnected", () => provider.connected, WAIT_MS)
  await draw()

  await assertStored(21)
})

await step("Yjs keeps the edits from before, during and after a disconnection", async () => {
  await provider.disconnect()
  await draw()
  await provider.connect()
  await draw()

  await assertStored(41)
})

finish()
