// Writes the tokens of one answer with the official producer, for benches/functions/chat.py.
//
// Usage: node chat-load.mjs STREAM_URL OPTIONS_AS_JSON
//
// It prints the milliseconds from the last token until all tokens are acknowledged. The stream must exist.

import { setTimeout as sleep } from "node:timers/promises"
import { DurableStream, IdempotentProducer } from "@durable-streams/client"

const TOKENS = 300
const TOKENS_PER_SECOND = 30

const [url, options] = process.argv.slice(2)
const headers = { authorization: `Bearer ${process.env.LEAT_TOKEN}` }
const stream = new DurableStream({ url, headers, contentType: "application/json" })
const errors = []
const producer = new IdempotentProducer(stream, "answer", {
  ...JSON.parse(options),
  onError: (error) => errors.push(error),
})

const beganMs = performance.now()
for (let token = 0; token < TOKENS; token++) {
  await sleep(Math.max(0, beganMs + (1_000 * token) / TOKENS_PER_SECOND - performance.now()))
  producer.append(JSON.stringify(token))
}
const lastTokenMs = performance.now()
await producer.flush()
if (errors.length > 0) throw errors[0]
console.log(performance.now() - lastTokenMs)
