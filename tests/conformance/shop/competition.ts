// Runs the shop in Rust, and the commands of the shop in TypeScript through a server, on the same folder.
// The argument is the executable of the former. tests/conformance/rust_shop.rs runs this in an empty folder.

import assert from "node:assert/strict"
import { spawn } from "node:child_process"
import { dirname } from "node:path"
import { startLeat } from "leat-events/testing"
import { order, pay, Refusal, register, schedule } from "../../../examples/shop/commands.ts"
import type { Ticket } from "../../../examples/shop/events.ts"
import { seatsOf } from "../../../examples/shop/models.ts"
import { connect } from "../../../examples/shop/services.ts"
import { finish, step, until, watchdog } from "../steps.mjs"

const HASH_KEY = "a local hash key"
const PRICE = { cents: 2_500, currency: "EUR" }
const CUSTOMERS = Array.from({ length: 12 }, (_, index) => `c${index}`)
const WAIT_MS = 120_000

async function startRustShop(): Promise<string> {
  const child = spawn(process.argv[2], { env: { PORT: "0" }, stdio: ["ignore", "pipe", "inherit"] })
  process.on("exit", () => child.kill("SIGKILL"))
  let log = ""
  child.stdout.on("data", (data) => (log += data))
  const address = () => /The shop is open at (\S+)\n/.exec(log)?.[1]
  await until("the shop in Rust", () => address() || child.exitCode !== null, WAIT_MS)
  return address() ?? assert.fail(log)
}

watchdog(600_000)
const rustUrl = await startRustShop()
process.env.PATH = `${dirname(process.env.LEAT_BINARY ?? "")}:${process.env.PATH}`
const leat = await startLeat({ args: ["--store", "./leat-data"] })
const shop = connect(leat.url)

async function get(path: string): Promise<Record<string, unknown>> {
  return (await fetch(rustUrl + path)).json()
}

async function put(path: string, body?: object): Promise<void> {
  const headers = { "content-type": "application/json" }
  const response = await fetch(rustUrl + path, { method: "PUT", headers, body: JSON.stringify(body) })
  if (response.status === 409) throw new Refusal(await response.text())
  assert.equal(response.status, 204, await response.text())
}

const rust = {
  register: (customer: string, email: string) => put(`/customers/${customer}`, { email }),
  schedule: (show: string, seats: number) => put(`/shows/${show}`, { seats, cents: PRICE.cents }),
  order: (ticket: Ticket) => put(`/orders/${ticket.order}`, ticket),
}
const typescript: typeof rust = {
  register: (customer, email) => register(shop, customer, email, HASH_KEY),
  schedule: (show, seats) => schedule(shop, show, seats, PRICE),
  order: (ticket) => order(shop, ticket),
}
const alternating = (index: number) => (index % 2 === 0 ? rust : typescript)

async function ordersOf(show: string): Promise<string[]> {
  const { events } = await shop.read([{ types: ["ordered"], tags: [`show:${show}`] }])
  return events.flatMap(({ type, data }) => (type === "ordered" ? data.order : [])).sort()
}

/** Orders all tickets at once, and returns the ids of those that were not refused for this reason. */
async function race(tickets: Ticket[], reason: RegExp): Promise<string[]> {
  const outcomes = await Promise.allSettled(tickets.map((ticket, index) => alternating(index).order(ticket)))
  for (const outcome of outcomes) {
    if (outcome.status === "rejected") assert.match(outcome.reason.message, reason)
  }
  return tickets.flatMap(({ order }, index) => (outcomes[index].status === "fulfilled" ? order : [])).sort()
}

await step("an address that one shop has registered is taken in the other", async () => {
  for (const [index, customer] of CUSTOMERS.entries()) {
    await alternating(index).register(customer, `${customer}@example.com`)
    await assert.rejects(alternating(index + 1).register("other", `${customer}@EXAMPLE.com`), /registered already/)
  }
})

await step("together they sell each seat once", async () => {
  // With more than six seats, each shop must win some.
  for (const seats of [1, 2, 7, 8, 11]) {
    const show = `show-${seats}`
    await alternating(seats).schedule(show, seats)
    const tickets = CUSTOMERS.map((customer) => ({ order: `${show}-${customer}`, show, customer }))
    const sold = await race(tickets, /sold out/)
    assert.equal(sold.length, seats)
    assert.deepEqual(await ordersOf(show), sold)
    assert.deepEqual(await get(`/shows/${show}`), { free: 0, price: PRICE })
    assert.deepEqual(await shop.state(seatsOf(show)), { free: 0, price: PRICE })
  }
})

await step("together they sell a customer two tickets", async () => {
  await rust.schedule("large", 100)
  const tickets = CUSTOMERS.map((_, index) => ({ order: `large-${index}`, show: "large", customer: "c0" }))
  const sold = await race(tickets, /2 tickets already/)
  assert.equal(sold.length, 2)
  assert.deepEqual(await ordersOf("large"), sold)
})

await step(
  "an order can be retried in the other shop, also at the same time, but its id cannot be reused",
  async () => {
    for (const index of [0, 1]) {
      const ticket = { order: `retried-${index}`, show: `small-${index}`, customer: "c0" }
      await rust.schedule(ticket.show, 1)
      await alternating(index).order(ticket)
      await alternating(index + 1).order(ticket)
      await assert.rejects(
        alternating(index + 1).order({ ...ticket, customer: "c1" }),
        index === 0 ? { code: "id_in_use" } : /another order has this id/,
      )
      assert.deepEqual(await ordersOf(ticket.show), [ticket.order])
    }
    const ticket = { order: "twice", show: "roomy", customer: "c0" }
    await rust.schedule(ticket.show, 100)
    await Promise.all([typescript.order(ticket), rust.order(ticket)])
    assert.deepEqual(await ordersOf(ticket.show), [ticket.order])
  },
)

await step("the shop in Rust mails a ticket that was paid in TypeScript, and ignores its reminder", async () => {
  const sale = { order: "twice", show: "roomy", customer: "c0", price: PRICE }
  await pay(shop, sale.order)
  await shop.append([{ type: "reminded", data: { ...sale, startsAt: "2040-05-02T20:00:00.000Z" } }])
  await until("the mail", async () => (await get("/orders/twice")).status === "mailed", WAIT_MS)
  assert.deepEqual((await shop.last([{ types: ["mailed"] }])).event?.data, sale)
})

finish()
