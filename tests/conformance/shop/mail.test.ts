// Sends the mails of the shop with the real Nodemailer to a mail server that fails in various ways.

import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer } from "node:net"
import type { AddressInfo, Socket } from "node:net"
import { createInterface } from "node:readline"
import { test } from "node:test"
import type { TestContext } from "node:test"
import { format } from "node:util"
import { MemoryStore } from "leat-events/memory"
import nodemailer from "nodemailer"
import { order, pay, register, schedule } from "../../../examples/shop/commands.ts"
import { events } from "../../../examples/shop/events.ts"
import { reactions, subscribe } from "../../../examples/shop/reactions.ts"
import type { SendMail } from "../../../examples/shop/reactions.ts"

const ADDRESS = "typo@example.com"
const USUAL_REPLIES: Record<string, string> = {
  CONNECT: "220 ready",
  EHLO: "250-hello\r\n250 AUTH PLAIN",
  AUTH: "235 welcome",
  DATA: "354 go on",
}

/** A command of SMTP, and the reply with which it fails for the first customer. "." is the end of the text. */
type Fault = [command: string, reply: string]

const REFUSALS: Fault[] = [
  ["RCPT", `550 5.1.1 <${ADDRESS}>: Recipient address rejected: User unknown`],
  ["RCPT", `550 5.1.1 <${ADDRESS}>: Recipient address rejected: User unknown in relay recipient table`],
  ["RCPT", `550-5.1.1 There is no user typo\r\n550 5.1.1 at example.com`],
  ["RCPT", "501 5.1.3 Bad recipient address syntax"],
  ["RCPT", `553 5.1.3 <${ADDRESS}> is no valid address`],
  ["RCPT", `504 5.5.2 <${ADDRESS}>: need fully-qualified address`],
  ["RCPT", `554 5.7.1 <${ADDRESS}>: Recipient address rejected: blocked`],
  ["RCPT", "550 no mailbox sender.typo@relay.example"],
  [".", `550 5.1.1 ${ADDRESS} is unknown`],
]
const OUTAGES: Fault[] = [
  ["RCPT", `450 4.2.0 <${ADDRESS}>: Greylisted`],
  ["RCPT", "530 5.7.0 Must issue a STARTTLS command first"],
  ["RCPT", `554 5.7.1 <${ADDRESS}>: Relay access denied`],
  ["RCPT", "553 5.7.1 <shop@example.com>: Sender address rejected: not owned by user"],
  ["AUTH", "535 5.7.8 Wrong password"],
  ["MAIL", "530 5.7.0 Authentication required"],
  ["MAIL", "550 5.1.1 Unknown user"],
  ["MAIL", "501 5.5.4 Bad syntax"],
  [".", `550 5.4.5 The daily quota allows no mail to ${ADDRESS}`],
  ["CONNECT", "421 4.3.2 Shutting down"],
  ["CONNECT", "550 No service"],
]

async function converse(socket: Socket, replies: Record<string, string>): Promise<void> {
  const reply = (command: string) => socket.write(`${replies[command] ?? "250 ok"}\r\n`)
  let isInText = false
  reply("CONNECT")
  for await (const line of createInterface({ input: socket, crlfDelay: Infinity })) {
    if (isInText && line !== ".") continue
    isInText = line === "DATA"
    reply(line.slice(0, 4))
  }
}

/** Starts a mail server, and returns its port. */
async function mailServer(context: TestContext, fault?: Fault): Promise<number> {
  const replies = { ...USUAL_REPLIES, ...Object.fromEntries(fault ? [fault] : []) }
  const server = createServer({ noDelay: true }, (socket) => converse(socket, replies).catch(() => socket.destroy()))
  await once(server.listen(0, "127.0.0.1"), "listening")
  context.after(() => server.close())
  return (server.address() as AddressInfo).port
}

function throughNodemailer(port: number): SendMail {
  const transport = nodemailer.createTransport({ host: "127.0.0.1", port, auth: { user: "shop", pass: "secret" } })
  return ({ to, text }) => transport.sendMail({ from: "shop@example.com", to, text })
}

/** Two customers pay, and the mail to the first one fails. Checks that neither the log nor Leat gets that address. */
async function deliver(context: TestContext, failing: SendMail, address = ADDRESS) {
  const store = new MemoryStore()
  const shop = store.open({ events })
  await subscribe(shop, { url: "https://shop.example/" })
  await schedule(shop, "jazz", 2, { cents: 2_500, currency: "EUR" })
  for (const [customer, email] of Object.entries({ c1: address, c2: "bob@example.com" })) {
    await register(shop, customer, email, "a key for tests")
    await order(shop, { order: customer, show: "jazz", customer })
    await pay(shop, customer)
  }
  const working = throughNodemailer(await mailServer(context))
  const handler = shop.fetchHandler(reactions(shop, (mail) => (mail.to === address ? failing : working)(mail)))
  const log = context.mock.method(console, "error", () => {})
  const responses: string[] = []
  const recording = async (request: Request) => {
    const response = await handler(request)
    responses.push(`${response.status} ${await response.clone().text()}`)
    return response
  }
  // It throws at an outage, which the first response shows, too.
  await store.deliver(recording).catch(() => {})
  const logged = log.mock.calls.map((call) => format(...call.arguments))
  assert.ok(logged.length > 0)
  assert.doesNotMatch([...logged, ...responses].join("\n"), /typo/)
  const mailed = await shop.read([{ types: ["mailed"] }])
  return { response: responses[0], counts: { parked: store.parked("mails").length, mailed: mailed.events.length } }
}

async function assertRefused(...delivery: Parameters<typeof deliver>): Promise<string> {
  const { response, counts } = await deliver(...delivery)
  assert.match(response, /^422 the address of c1 is refused/)
  assert.deepEqual(counts, { parked: 1, mailed: 1 })
  return response
}

async function assertOutage(...delivery: Parameters<typeof deliver>): Promise<string> {
  const { response, counts } = await deliver(...delivery)
  assert.match(response, /^503 the mail service has failed/)
  assert.deepEqual(counts, { parked: 0, mailed: 0 })
  return response
}

for (const fault of REFUSALS) {
  test(`${JSON.stringify(fault)} parks one ticket, and the next one is mailed`, async (context) => {
    const response = await assertRefused(context, throughNodemailer(await mailServer(context, fault)))
    assert.ok(response.includes(fault[1].slice(0, 3)), response)
  })
}

for (const fault of OUTAGES) {
  test(`${JSON.stringify(fault)} is an outage, and parks nothing`, async (context) => {
    const response = await assertOutage(context, throughNodemailer(await mailServer(context, fault)))
    assert.ok(response.includes(fault[1].slice(0, 3)), response)
  })
}

test("an address that Nodemailer cannot write is refused", async (context) => {
  await assertRefused(context, throughNodemailer(await mailServer(context)), "typo@example.com:")
})

test("a sender that Nodemailer cannot write is an outage", async (context) => {
  const transport = nodemailer.createTransport({ host: "127.0.0.1", port: await mailServer(context) })
  await assertOutage(context, ({ to, text }) => transport.sendMail({ from: "recipient@(shop", to, text }))
})

test("an error whose message is the reply can refuse an address, too", async (context) => {
  await assertRefused(context, () => Promise.reject(new Error(`501 5.1.3 <${ADDRESS}> is malformed`)))
})

test("a connection that fails is an outage", async (context) => {
  const server = createServer((socket) => socket.resetAndDestroy())
  await once(server.listen(0, "127.0.0.1"), "listening")
  const sendMail = throughNodemailer((server.address() as AddressInfo).port)
  await assertOutage(context, sendMail)
  await once(server.close(), "close")
  assert.match(await assertOutage(context, sendMail), /ESOCKET/)
})

test("a mail service that hangs and ignores the signal is an outage", async (context) => {
  const timeout = new AbortController()
  const hang = () => new Promise(() => timeout.abort(new DOMException("The time is over.", "TimeoutError")))
  context.mock.method(AbortSignal, "timeout", () => timeout.signal)
  assert.match(await assertOutage(context, hang), /TimeoutError/)
})
