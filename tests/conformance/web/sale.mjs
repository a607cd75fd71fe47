// Sells the seats of a show through a Web Function whose environments die, and whose platform sends all its errors.
//
// python/web_function.py runs this with tsx in the folder of the shop. The arguments are the variables of the
// environments as JSON, the root token, and the queue for reactions. It prints the paid orders as JSON.

import assert from "node:assert/strict"
import { order, pay, Refusal, register, schedule } from "../../../examples/shop/commands.ts"
import { seatsOf } from "../../../examples/shop/models.ts"
import { connect } from "../../../examples/shop/services.ts"
import { createStream, issueToken } from "../../../examples/shop/setup.ts"
import { until, watchdog } from "../steps.mjs"
import { ERRORS, Platform } from "./platform.mjs"

const SEATS = 12
const CUSTOMERS = 20
const PATIENCE_MS = 120_000
/** Every third request fails, and an environment ends after every 40th. */
const REQUESTS_PER_ERROR = 3
const REQUESTS_PER_END = 40
const TEMPORARY_ERRORS = Object.values(ERRORS).filter((error) => error !== ERRORS.malformed)

watchdog(600_000)

const [variables, rootToken, queue] = process.argv.slice(2)
const platform = await Platform.open({ variables: JSON.parse(variables), concurrency: 8, environmentsMax: 4 })
process.on("exit", (code) => code === 0 || console.error(`--- log of the environments ---\n${platform.log}`))

let requests = 0
const ends = []
const injected = new Set()

function injectError() {
  requests += 1
  const environment = requests % REQUESTS_PER_END === 0 && platform.choose()
  if (environment) ends.push(ends.length % 2 === 0 ? platform.kill(environment) : platform.stop(environment))
  if (platform.random() >= 1 / REQUESTS_PER_ERROR) return undefined
  const error = platform.choose(TEMPORARY_ERRORS)
  injected.add(error)
  return error
}

// A new endpoint is not active at once.
const firstErrors = [ERRORS.inactive, ERRORS.inactive]
platform.injectError = () => firstErrors.pop()
const leat = { url: platform.url, rootToken }
await createStream(leat)
const { token } = await issueToken(leat, "sale")
await connect(platform.url, rootToken).subscribe("mails", { queue, query: [{ types: ["paid"] }] })
const open = () => connect(platform.url, token, PATIENCE_MS)

platform.injectError = injectError
await schedule(open(), "jazz", SEATS, { cents: 2_500, currency: "EUR" })

let seatsOnPage
async function watchSeats() {
  for await (const { free } of open().watch(seatsOf("jazz"))) {
    seatsOnPage = free
    if (free === 0) return
  }
}

/** Returns the id of the paid order, or nothing if the show was sold out. */
async function buy(customer) {
  const shop = open()
  const ticket = { order: `order-of-${customer}`, show: "jazz", customer }
  await register(shop, customer, `${customer}@example.com`, "a hash key")
  try {
    await order(shop, ticket)
  } catch (error) {
    if (error instanceof Refusal && error.message.includes("sold out")) return []
    throw error
  }
  await pay(shop, ticket.order)
  return [ticket.order]
}

const watching = watchSeats()
const customers = Array.from({ length: CUSTOMERS }, (_, number) => `customer-${number}`)
const paid = (await Promise.all(customers.map(buy))).flat().sort()
await until("a sold-out show on the page", () => seatsOnPage === 0, PATIENCE_MS)
await watching
platform.injectError = () => undefined
await Promise.all(ends)

assert.equal(paid.length, SEATS)
for (const type of ["ordered", "paid"]) {
  const { events } = await open().read([{ types: [type] }])
  assert.deepEqual(events.map(({ data }) => data.order).sort(), paid)
}
assert.equal((await open().read([{ types: ["registered"] }])).events.length, CUSTOMERS)
assert.equal(injected.size, TEMPORARY_ERRORS.length)
assert.ok(ends.length >= 2)
assert.deepEqual(platform.violations, [])
assert.doesNotMatch(platform.log, /AccessDenied|the permission/)

// No environment dies now, so this append must wake the delivery function. It also finds what a killed one has left.
await schedule(open(), "encore", 1, { cents: 2_500, currency: "EUR" })
await order(open(), { order: "last-order", show: "encore", customer: customers[0] })
await pay(open(), "last-order")
console.log(JSON.stringify([...paid, "last-order"]))
process.exit(0)
