// Runs `examples/orders` twice on one server, and kills all three while clients send commands.

import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { randomUUID } from "node:crypto"
import { createServer } from "node:http"
import { text } from "node:stream/consumers"
import { setTimeout as sleep } from "node:timers/promises"
import { folderOf, openBrowser, signShortLink, startExample, startLeat, TOKEN } from "./processes.mjs"
import { finish, step, until, watchdog } from "./steps.mjs"

const ORDERS = 40
const CLIENTS = 12
const COMMANDS = 900
/** As in `overview.ts`. */
const SAVE_EVERY = 500
const WAIT_MS = 20_000
/** Longer than the service waits for an answer of Leat. */
const PAUSE_MS = 7_000

watchdog(240_000)

const leat = await startLeat()
const start = () => startExample("orders", ["server.ts"], leat)
const services = [await start(), await start()]
const [service] = services

const pick = (values) => values[Math.floor(Math.random() * values.length)]

/** Sends a command once and returns the status and the answer. */
async function send(id, command, details, key, to = service) {
  const request = { method: "POST", headers: { "idempotency-key": key }, body: JSON.stringify(details) }
  const response = await fetch(`${to.url}/orders/${id}/${command}`, request)
  return { status: response.status, answer: await response.json() }
}

/** Sends a command to any service until there is an answer. */
async function sendUntilAnswered(id, command, details, key) {
  for (;;) {
    const sent = await send(id, command, details, key, pick(services)).catch(() => null)
    if (sent && sent.status < 500) return sent
    await sleep(100)
  }
}

/** Reads a stream of the service from Leat. */
async function recordsOf(stream, basin = "order-service") {
  const all = []
  for (;;) {
    const path = `/v1/streams/${stream}/records?basin=${basin}&seq_num=${(all.at(-1)?.seq_num ?? -1) + 1}`
    const response = await fetch(leat.url + path, { headers: { authorization: `Bearer ${TOKEN}` } })
    if (response.status === 416 || response.status === 404) return all
    assert.equal(response.status, 200)
    all.push(...(await response.json()).records)
  }
}

/** Sends a request to Leat, past the service. */
async function callLeat(method, path, body) {
  const headers = { authorization: `Bearer ${TOKEN}`, "content-type": "application/json" }
  const response = await fetch(`${leat.url}/v1/${path}`, { method, headers, body: JSON.stringify(body) })
  assert.ok(response.ok, `${path}: ${response.status}`)
  return JSON.parse((await response.text()) || "null")
}

const appendTo = (basin, stream, values) =>
  callLeat("POST", `streams/${stream}/records?basin=${basin}`, { records: values.map((value) => ({ body: JSON.stringify(value) })) })

const eventsOf = async (id) =>
  (await recordsOf(`order-${id}`)).map(({ seq_num: seqNum, body }) => ({ ...JSON.parse(body), seqNum }))

const listOf = async (from) => {
  const response = await fetch(`${from.url}/orders`)
  assert.equal(response.status, 200)
  const rows = await response.json()
  return new Map(rows.map(({ id, status, cents }) => [id, { status, cents }]))
}

const items = [{ name: "Mug", quantity: 2, cents: 1_600 }, { name: "Filters", quantity: 1, cents: 450 }]
const TOTAL = 3_650

await step("a command changes an order once", async () => {
  const placed = await send("A1", "place", { items }, "first")
  assert.equal(placed.status, 200)
  assert.deepEqual({ ...placed.answer, at: 0 }, { type: "placed", items, seqNum: 0, at: 0 })
  assert.deepEqual(await send("A1", "place", { items }, "first", services[1]), placed)
  assert.deepEqual((await eventsOf("A1")).map(({ type }) => type), ["placed"])
  const changes = (await recordsOf("$all")).map(({ headers }) => `${headers[0][1]} ${headers[1][1]}`)
  assert.deepEqual(changes, ["created order-A1", "record order-A1"], "nothing else is written")
})

await step("impossible and wrong commands are refused", async () => {
  for (const [command, details, status, text] of [
    ["place", { items }, 409, /is placed/],
    ["ship", { carrier: "DHL" }, 409, /is placed/],
    ["pay", { cents: 1 }, 409, /costs 3650 cents/],
    ["cancel", {}, 400, /"reason" must be/],
    ["fly", {}, 400, /no command/],
  ]) {
    const refused = await send("A1", command, details, randomUUID())
    assert.equal(refused.status, status, command)
    assert.match(refused.answer.message, text)
  }
  assert.equal((await send("A2", "place", { items: [null] }, "x")).status, 400)
  assert.equal((await send("A2", "pay", { cents: 0 }, "x")).status, 409)
  assert.equal((await eventsOf("A1")).length, 1)
})

/** Every command that was answered, with its answer. */
const answered = []

await step("clients get an answer to every command while all processes are killed", async () => {
  const COMMANDS_OF = {
    place: () => ({ items }),
    pay: () => ({ cents: TOTAL }),
    ship: () => ({ carrier: "DHL" }),
    scan: () => ({ place: "Leipzig" }),
    deliver: () => ({}),
    cancel: () => ({ reason: "test" }),
  }
  const first = ["place", "pay", "ship"]
  const later = [...first, "scan", "scan", "scan", "scan", "scan", "cancel", "deliver"]
  let left = COMMANDS
  const client = async () => {
    while (left-- > 0) {
      // One order gets many more commands than the others, and a long history.
      const id = Math.random() < 0.3 ? "C0" : `C${Math.floor(Math.random() * ORDERS)}`
      const command = pick(left > COMMANDS * 0.8 ? first : id === "C0" ? ["scan"] : later)
      const key = randomUUID()
      answered.push({ id, command, key, ...(await sendUntilAnswered(id, command, COMMANDS_OF[command](), key)) })
    }
  }
  let isDone = false
  const killing = (async () => {
    for (let turn = 0; !isDone; turn += 1) {
      await sleep(1_500)
      const victim = [leat, ...services][turn % 3]
      await victim.kill()
      await victim.start()
    }
  })()
  await Promise.all(Array.from({ length: CLIENTS }, client))
  isDone = true
  await killing
  const accepted = answered.filter(({ status }) => status === 200)
  console.log(`${answered.length} commands, ${accepted.length} accepted`)
  assert.ok(accepted.length > COMMANDS / 5)
})

/** The state of each order, by its events alone. */
const expected = new Map()

await step("no event is lost, doubled or out of order", async () => {
  const FOLLOWS = {
    placed: [undefined],
    paid: ["placed"],
    shipped: ["paid"],
    scanned: ["shipped"],
    delivered: ["shipped"],
    cancelled: ["placed", "paid"],
  }
  let snapshots = 0
  let events = 0
  const ids = ["A1", ...Array.from({ length: ORDERS }, (_, index) => `C${index}`)]
  for (const id of ids) {
    const stored = new Map()
    let status
    for (const event of await eventsOf(id)) {
      if (event.type === "snapshot") {
        snapshots += 1
        assert.deepEqual(event.order, { status, items, cents: TOTAL })
      } else {
        assert.ok(FOLLOWS[event.type].includes(status), `${id}: ${event.type} after ${status}`)
        if (event.type !== "scanned") status = event.type
        assert.ok(!stored.has(event.request), `${id}: ${event.request} is there twice`)
        stored.set(event.request, event)
        events += 1
      }
    }
    if (status) expected.set(id, { status, cents: TOTAL })
    for (const { command, key, status, answer } of answered.filter((command) => command.id === id)) {
      const event = stored.get(`${command} ${key}`)
      if (status === 200) assert.deepEqual([answer.seqNum, answer.type], [event?.seqNum, event?.type], `${id}: ${key}`)
      else assert.equal(event, undefined, `${id}: a refused ${command} was stored`)
    }
  }
  console.log(`${events} events, ${snapshots} snapshots`)
  assert.ok(snapshots > 1, "no order was long enough for two snapshots")
})

await step("the list equals what the streams say, in every process", async () => {
  for (const from of services) assert.deepEqual(new Map([...(await listOf(from))].sort()), new Map([...expected].sort()))
})

await step("a new process continues from the last complete save of the list", async () => {
  await appendTo("order-service", "no-order", Array(SAVE_EVERY).fill({}))
  await listOf(service)
  const saved = JSON.parse((await recordsOf("overview", "order-service-views")).at(-2).body)
  assert.ok(saved.next > SAVE_EVERY && saved.count === expected.size)
  await send("A1", "pay", { cents: TOTAL }, "pay")
  expected.set("A1", { status: "paid", cents: TOTAL })
  const row = { id: "A1", status: "placed", cents: 1, changedAt: new Date().toISOString() }
  const interrupted = { ...row, id: "interrupted" }
  await appendTo("order-service-views", "overview", [interrupted])
  for (const program of [leat, service]) await program.kill().then(program.start)
  assert.deepEqual(await listOf(service), expected)
  // A save that differs from the feed shows that the events before its position are not read.
  await appendTo("order-service-views", "overview", [row, { next: saved.next, count: 1 }, interrupted])
  await service.kill().then(service.start)
  assert.deepEqual(await listOf(service), new Map([["A1", { status: "paid", cents: 1 }]]))
})

await step("the list is rebuilt from the feed, without deleted orders", async () => {
  await send("D1", "place", { items }, "place")
  await callLeat("DELETE", "streams/order-D1?basin=order-service")
  await callLeat("DELETE", "streams/overview?basin=order-service-views")
  await service.kill().then(service.start)
  for (const from of services) assert.deepEqual(await listOf(from), expected)
})

await step("a command changes an order once if Leat answers too late", async () => {
  const before = await eventsOf("A1")
  leat.child.kill("SIGSTOP")
  const shipped = send("A1", "ship", { carrier: "DHL" }, "ship")
  await sleep(PAUSE_MS)
  leat.child.kill("SIGCONT")
  assert.equal((await shipped).answer.seqNum, before.length)
  await send("A1", "scan", { place: "Hamburg" }, "scan")
  assert.deepEqual((await eventsOf("A1")).slice(before.length).map(({ type }) => type), ["shipped", "scanned"])
})

const SUBSCRIPTIONS = "basins/order-service/subscriptions"

await step("each paid order gets one receipt, also if all events are delivered again", async () => {
  for (const change of [{ paused: false }, { position: 0 }]) {
    const { tail } = await callLeat("GET", "streams/$all/records/tail?basin=order-service")
    await callLeat("PATCH", `${SUBSCRIPTIONS}/receipts`, change)
    const isDelivered = async () => (await callLeat("GET", `${SUBSCRIPTIONS}/receipts`)).position >= tail.seq_num
    await until("all events are delivered", isDelivered, 3 * WAIT_MS)
    for (const id of expected.keys()) {
      const payments = (await recordsOf(`order-${id}`)).filter(({ body }) => JSON.parse(body).type === "paid")
      const receipts = payments.map(({ timestamp }) => ({ order: id, cents: TOTAL, paidAt: new Date(timestamp).toISOString() }))
      assert.deepEqual((await recordsOf(`receipt-${id}`)).map(({ body }) => JSON.parse(body)), receipts)
    }
  }
  assert.equal((await (await fetch(`${service.url}/orders/A1/receipt`)).json()).cents, TOTAL)
})

/** A call that Leat has signed for the receiver. */
let signed

await step("the receiver refuses calls that are unsigned, changed, or for another subscription", async () => {
  const calls = new Map()
  const recorder = createServer(async (request, response) => {
    const body = await text(request)
    if (body.includes("paid")) calls.set(request.url, { body, headers: { "webhook-signature": request.headers["webhook-signature"] } })
    response.end()
  })
  await new Promise((resolve) => recorder.listen(0, "127.0.0.1", resolve))
  const url = `http://127.0.0.1:${recorder.address().port}`
  await callLeat("PATCH", `${SUBSCRIPTIONS}/receipts`, { url: `${url}/own` })
  await callLeat("PUT", `${SUBSCRIPTIONS}/other`, { url: `${url}/other`, types: ["record"] })
  await send("R1", "place", { items }, "place")
  await send("R1", "pay", { cents: TOTAL }, "pay")
  await until("Leat has called twice", () => calls.size === 2, WAIT_MS)
  signed = calls.get("/own")
  const changed = { ...signed, body: signed.body.replaceAll(`${TOTAL}`, "1") }
  for (const [call, status] of [[{ body: signed.body }, 401], [changed, 401], [calls.get("/other"), 403], [signed, 204]]) {
    assert.equal((await fetch(`${service.url}/events`, { method: "POST", ...call })).status, status)
    assert.equal((await fetch(`${service.url}/orders/R1/receipt`)).status, call === signed ? 200 : 404)
  }
})

await step("the types are correct, and the bundle works as a Lambda function", async () => {
  const cwd = folderOf("orders")
  for (const script of ["check", "build"]) execFileSync("npm", ["run", script], { cwd, stdio: "pipe" })
  // Answers every request like AWS Secrets Manager.
  let storedToken = "a-revoked-token"
  const secrets = createServer((_, response) => response.end(JSON.stringify({ SecretString: storedToken })))
  await new Promise((resolve) => secrets.listen(0, "127.0.0.1", resolve))
  Object.assign(process.env, {
    AWS_REGION: "eu-central-1",
    AWS_ACCESS_KEY_ID: "test",
    AWS_SECRET_ACCESS_KEY: "test",
    AWS_ENDPOINT_URL: `http://127.0.0.1:${secrets.address().port}`,
    LEAT_URL: leat.url,
    LEAT_TOKEN_SECRET: "secret",
  })
  const { handler, receiver } = await import(`${cwd}/dist/lambda.mjs`)
  const call = async (method, rawPath, body) => {
    const requestContext = { domainName: "orders.example", http: { method } }
    return handler({ rawPath, headers: { "idempotency-key": "1" }, body, isBase64Encoded: false, requestContext })
  }
  assert.match((await call("GET", "/")).body, /<title>Orders/)
  storedToken = TOKEN
  const refused = await call("POST", "/orders/L1/place", JSON.stringify({ items }))
  assert.equal(refused.statusCode, 500, "the function fails once with a replaced token, and then reads the new one")
  assert.equal((await call("POST", "/orders/L1/place", JSON.stringify({ items }))).statusCode, 200)
  const rows = JSON.parse((await call("GET", "/orders")).body)
  assert.equal(rows.length, (await listOf(service)).size)
  const receive = async (method) => {
    const requestContext = { domainName: "receiver.example", http: { method } }
    return (await receiver({ rawPath: "/orders", requestContext, ...(method === "POST" && signed) })).statusCode
  }
  assert.deepEqual([await receive("POST"), await receive("GET")], [204, 404])
  const { now } = Date
  Date.now = () => now() + 301_000
  assert.equal(await receive("POST"), 401, "an old signature is refused")
  Date.now = now
  secrets.close()
})

const browser = await openBrowser()
const page = await browser.newPage({ viewport: { width: 1180, height: 860 } })
page.setDefaultTimeout(WAIT_MS)
const uncaught = []
page.on("pageerror", (error) => uncaught.push(error))
const click = (name) => page.getByRole("button", { name, exact: true }).click()
const history = () => page.$$eval("#events li span:first-child", (items) => items.map((item) => item.textContent))

await step("the page shows an order live, also commands of others", async () => {
  await page.goto(`${service.url}/?order=A1`)
  await page.getByText("Live", { exact: true }).waitFor()
  assert.deepEqual(await history(), ["Arrived in Hamburg", "Handed over to DHL", "Paid €36.50", "Order placed"])
  await send("A1", "scan", { place: "Erfurt" }, randomUUID(), services[1])
  await page.locator("#events").getByText("Arrived in Erfurt").waitFor()
})

await step("the page places an order", async () => {
  await click("New order")
  await click("Pay")
  await page.locator("#events").getByText("Paid").waitFor()
})

await step("the page continues after Leat was killed", async () => {
  await leat.kill()
  await page.getByText("Connecting…", { exact: true }).waitFor()
  await leat.start()
  await click("Cancel")
  await page.locator("#events").getByText("Cancelled").waitFor()
  assert.equal((await history()).length, 3)
})

await step("the page continues when its link has expired", async () => {
  let links = 0
  await page.route("**/link", async (route) => {
    links += 1
    if (links > 1) return route.continue()
    const link = await signShortLink(leat, "order-service", "order-A1")
    const url = `${leat.url}/v1/streams/order-A1/records?basin=order-service&link=${link}`
    await route.fulfill({ json: { url } })
  })
  await page.goto(`${service.url}/?order=A1`)
  await page.locator("#events").getByText("Arrived in Erfurt").waitFor()
  await until("a second link", () => links === 2, WAIT_MS)
  await click("Deliver")
  await page.locator("#events").getByText("Delivered").waitFor()
  assert.equal((await history()).length, 6)
})

await step("the page asks at intervals if the service says so, as it does on Lambda", async () => {
  await page.route("**/link", async (route) => {
    const link = await (await route.fetch()).json()
    await route.fulfill({ json: { ...link, intervalMs: 50 } })
  })
  await page.goto("about:blank")
  const kinds = new Set()
  page.on("request", (request) => request.url().startsWith(leat.url) && kinds.add(request.resourceType()))
  await page.goto(`${service.url}/?order=A1`)
  await click("New order")
  await click("Pay")
  await page.locator("#events").getByText("Paid").waitFor()
  await leat.kill()
  await page.getByText("Connecting…", { exact: true }).waitFor()
  await leat.start()
  await click("Cancel")
  await page.locator("#events").getByText("Cancelled").waitFor()
  assert.deepEqual([(await history()).length, [...kinds]], [3, ["fetch"]])
})

await step("the link of the page permits to read this order only", async () => {
  const { url } = await (await fetch(`${service.url}/orders/A1/link`)).json()
  assert.equal((await fetch(`${url}&seq_num=0`)).status, 200)
  assert.equal((await fetch(`${url.replace("order-A1", "order-C0")}&seq_num=0`)).status, 403)
  const body = JSON.stringify({ records: [{ body: "{}" }] })
  const append = await fetch(url, { method: "POST", headers: { "content-type": "application/json" }, body })
  assert.equal(append.status, 403)
})

await step("the page threw no uncaught errors", async () => {
  assert.deepEqual(uncaught, [])
})

finish()
