// Tests the page of subscriptions, with a receiver in this process.

import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer } from "node:http"
import { json } from "node:stream/consumers"
import { client } from "./shared.mjs"
import { step, until } from "./steps.mjs"
import { checkLayout, dialog, go, leave, page, press, seen, shows } from "./visit.mjs"

const ask = client(process.env.LEAT_URL)
const MAILER = "/v1/basins/shop-orders/subscriptions/mailer"
const fact = (name) => `dt:text-is("${name}") + dd`

const accepted = []
const refused = new Set(["refused", "first bad", "second bad"])
let authorization
const receiver = createServer(async (request, response) => {
  const bodies = (await json(request)).events.map(({ body, data }) => body ?? data.text)
  authorization = request.headers.authorization
  if (bodies.some((body) => refused.has(body))) return response.writeHead(500).end("<b>no such order</b>")
  accepted.push(...bodies)
  response.end()
})
await once(receiver.listen(0, "127.0.0.1"), "listening")

await step("a basin without a feed has no subscriptions", async () => {
  await ask("POST", "/v1/basins", { basin: "shop-orders", config: { create_stream_on_append: true } })
  await go("#/basins/shop-orders")
  await page.getByRole("link", { name: "Subscriptions" }).click()
  await seen("No subscriptions")
})

await step("a failing subscription shows its position, lag and error", async () => {
  const url = `http://127.0.0.1:${receiver.address().port}/`
  await ask("PUT", "/v1/basins/shop-orders/feed", { history: false, retention_policy: { infinite: {} } })
  await ask(
    "POST",
    "/v1/streams/order-1/records",
    { records: [{ body: "refused" }, { body: "paid" }] },
    { "s2-basin": "shop-orders" },
  )
  await ask("PUT", MAILER, { url, prefix: "order-", types: ["record"], position: 1 })
  await shows(".badge", ["failed"])
  await seen(`events (prefix order-; record) to ${url}`)
  await seen(/Last error.*500/)
  await shows(`${fact("Position")}, ${fact("Tail of the feed")}`, [1, 3])
  assert.match(await page.locator(fact("Lag")).textContent(), /^\d/)
  await checkLayout()
})

await step("it can be paused, moved past an event and resumed", async () => {
  await press("Pause")
  await shows(".badge", ["paused"])
  await press("Move…")
  await dialog.getByLabel("Next position").fill("2")
  await press("Move", dialog)
  await shows(fact("Position"), [2])
  assert.deepEqual(accepted, [])
  await press("Resume")
  await until("the delivery", async () => (await ask("GET", MAILER)).position === 3)
  await page.reload()
  await shows(`.badge, ${fact("Position")}, ${fact("Lag")}`, ["active", 3, "none"])
  assert.deepEqual(accepted, ["paid"])
})

await step("it can be deleted", async () => {
  await press("Delete")
  await dialog.getByLabel("to confirm").fill("mailer")
  await press("Delete", dialog)
  await seen("No subscriptions")
})

/** Loads the page when the subscription has reached a state. */
async function showWhen(isReached) {
  await until("the state of the subscription", async () => isReached(await ask("GET", MAILER)))
  await page.reload()
}

await step("a new subscription names its failing event, and the page of the store leads there", async () => {
  await ask(
    "POST",
    "/v1/streams/order-2/records",
    { records: ["good", "first bad", "second bad"].map((body) => ({ body })) },
    { "s2-basin": "shop-orders" },
  )
  await press("New subscription")
  await dialog.getByLabel(/^Name/).fill("mailer")
  await dialog.getByLabel(/^Receiver/).fill(`http://127.0.0.1:${receiver.address().port}/`)
  await dialog.getByLabel(/^Stream/).fill("order-2")
  await dialog.getByLabel("Authorization header").fill("Bearer of-the-shop")
  await dialog.getByLabel("Begin with the oldest event").check()
  await press("Create", dialog)
  await seen("stream order-2")
  await showWhen((shown) => shown.failing_position === 1)
  assert.equal(authorization, "Bearer of-the-shop")
  await go("#/store")
  await shows(".tile .bad", ["1 failing"])
  await page.getByRole("link", { name: "mailer of shop-orders" }).click()
  await shows(fact("Failing event"), [1])
  await seen("The response began with: <b>no such order</b>")
  await checkLayout()
  await press("Show event")
  await shows("dialog pre", ["first bad"])
  await press("Close", dialog)
})

await step("a failing event can be retried, parked or skipped", async () => {
  const [answer] = await Promise.all([
    page.waitForResponse((response) => response.request().method() === "PATCH"),
    press("Retry now"),
  ])
  assert.ok(answer.ok())
  await press("Park…")
  await press("Park", dialog)
  await showWhen((shown) => shown.failing_position === 2)
  await press("Skip…")
  await press("Skip", dialog)
  await shows(`.badge, ${fact("Position")}, ${fact("Parked")}`, ["active", 3, 1])
})

await step("a parked event is listed with its reason, and can be sent again", async () => {
  refused.clear()
  await press("Parked events")
  await shows("dialog pre", ["first bad"])
  await seen(/status 500: <b>no such order/)
  await press("Resend", dialog)
  await showWhen((shown) => shown.parked_events === 0)
  assert.deepEqual(accepted, ["paid", "good", "first bad"])
})

await step("a subscription can send events, and have a delay", async () => {
  await ask("DELETE", MAILER)
  refused.add("refused")
  const body =
    '{"events":[{"type":"placed","tags":["order:3"],"data":{"text":"refused","cents":12345678901234567890}}]}'
  await fetch(`${process.env.LEAT_URL}/v1/streams/order-3/events`, {
    method: "POST",
    body,
    headers: { "s2-basin": "shop-orders", "content-type": "application/json" },
  })
  await press("New subscription")
  await dialog.getByLabel(/^Name/).fill("mailer")
  await dialog.getByLabel(/^Receiver/).fill(`http://127.0.0.1:${receiver.address().port}/`)
  await dialog.getByLabel(/^Stream/).fill("order-3")
  await dialog.getByLabel(/^Format/).selectOption("events")
  await dialog.getByLabel("Delay", { exact: true }).fill("2")
  await dialog.getByLabel("Unit of Delay").selectOption("seconds")
  await dialog.getByLabel("Begin with the oldest event").check()
  await checkLayout()
  await press("Create", dialog)
  await shows(`${fact("Delay")}, ${fact("Format")}`, ["2 seconds", "events"])
  await showWhen((shown) => shown.failing_position === 0)
  await press("Park…")
  await press("Park", dialog)
  await press("Parked events")
  await dialog.getByText(/"order:3".*"cents": 12345678901234567890/s).waitFor()
})

await step("a deadline and a timer show when they are due, and offer no retry", async () => {
  await ask("POST", "/v1/basins", { basin: "with-timers", config: { create_stream_on_append: true } })
  const events = [{ type: "renewal-due", due_at: "2100-06-15T12:00:00Z" }]
  await ask("POST", "/v1/streams/plans/events", { events }, { "s2-basin": "with-timers" })
  const url = `http://127.0.0.1:${receiver.address().port}/`
  const delayed = { url, stream: "plans", delay_ms: 3_600_000, position: 0 }
  await ask("PUT", "/v1/basins/with-timers/subscriptions/deadlines", delayed)
  await press("Close", dialog)
  await go("#/basins/with-timers/subscriptions")
  await page.locator(fact("Next due")).waitFor()
  await press("New subscription")
  await dialog.getByLabel(/^Name/).fill("renewals")
  await dialog.getByLabel(/^Receiver/).fill(url)
  await dialog.getByLabel(/^Stream/).fill("plans")
  await dialog.getByLabel(/^Timers/).selectOption("due")
  await dialog.getByLabel("Begin with the oldest event").check()
  await press("Create", dialog)
  await page.locator(fact("Next due")).filter({ hasText: "2100-06-1" }).waitFor()
  assert.equal(await page.getByRole("button", { name: "Retry now" }).count(), 0)
  await checkLayout()
})

await step("the warnings of a subscription are shown as text", async () => {
  const warnings = ["It has sent a <b>timer</b> early.", "An event has two keys."]
  async function addWarnings(route) {
    const list = await (await route.fetch()).json()
    const subscriptions = list.subscriptions.map((one) => (one.name === "renewals" ? { ...one, warnings } : one))
    await route.fulfill({ json: { ...list, subscriptions } })
  }
  await page.route(/with-timers\/subscriptions\?/, addWarnings)
  await page.reload()
  await shows('[aria-label="renewals"] .notice', warnings)
  await checkLayout()
  await page.unrouteAll({ behavior: "wait" })
})

await step("the waiting timers are listed by their times, and their events show when they are due", async () => {
  const dueAt = (index) => new Date(2099, 0, 1, 9, 60 - index).getTime()
  const events = Array.from({ length: 60 }, (_, index) => ({ type: "ends", tags: ["plan:7"], due_at: dueAt(index) }))
  await ask("POST", "/v1/streams/plans/events", { events }, { "s2-basin": "with-timers" })
  await press("Waiting timers")
  await seen("Waiting timers of renewals")
  await seen("50 timers so far")
  await checkLayout()
  await press("Load more", dialog)
  await seen("61 timers in all")
  await shows("dialog tbody a", [...events.map((_, index) => `${60 - index} ends`), "0 renewal-due"])
  await dialog.getByRole("link", { name: "60 ends" }).click()
  await shows(".marks .badge", ["due 2099-01-01 09:01:00"])
  await checkLayout()
  await go("#/basins/with-timers/streams/plans?type=ends")
  await shows('[data-seq="59"] .marks .badge', ["due 2099-01-01 09:02:00"])
})

await step("a subscription that has stopped at a timer can choose to get it at once", async () => {
  const url = `http://127.0.0.1:${receiver.address().port}/`
  const path = "/v1/basins/with-timers/subscriptions/undecided"
  await ask("PUT", path, { url, stream: "plans", query: [{ types: ["renewal-due"] }], position: 0 })
  await go("#/basins/with-timers/subscriptions")
  const problem = page.getByText(/has not chosen `when`/)
  await problem.waitFor()
  await checkLayout()
  await press("Send timers at once")
  await dialog.getByText("You cannot undo this.").waitFor()
  await checkLayout()
  assert.ok((await ask("GET", path)).stops_at_timers)
  await press("Send them now", dialog)
  await problem.waitFor({ state: "detached" })
  await ask("DELETE", path)
})

await step("a parked event is marked in its stream, in a query and in the feed", async () => {
  const url = `http://127.0.0.1:${receiver.address().port}/`
  const events = [{ type: "placed", data: { text: "fine" } }]
  await ask("POST", "/v1/streams/order-3/events", { events }, { "s2-basin": "shop-orders" })
  for (const format of ["events", "records"]) {
    const path = `/v1/basins/shop-orders/subscriptions/of-${format}`
    await ask("PUT", path, { url, format, prefix: "order-3", types: ["record"] })
    await ask("PATCH", path, { paused: true, position: 0 })
    const read = await ask("GET", "/v1/streams/$all/events?basin=shop-orders&tag=order:3")
    await ask("PATCH", path, { park: read.events[0].position })
  }
  for (const view of ["streams/order-3", "streams/order-3?type=placed", "feed", "feed?type=placed"]) {
    await go(`#/basins/shop-orders/${view}`)
    await page.reload()
    await shows(".marks .badge", ["parked by mailer", "parked by of-events", "parked by of-records"])
    assert.match(await page.locator(".line:has(.marks .badge)").textContent(), /refused/)
  }
  await checkLayout()
})

await step("the subscriptions of a bucket have pages", async () => {
  await ask("PUT", "/v1/stream/wake/pool")
  for (let id = 10; id <= 30; id++) {
    await ask("PUT", `/v1/stream/__ds/subscriptions/agent-${id}`, {
      type: "pull-wake",
      pattern: "chats/*",
      wake_stream: "wake/pool",
    })
  }
  await go("#/buckets/chats/subscriptions")
  await seen("pull-wake (chats/*) to wake/pool")
  await page.getByRole("link", { name: "Next page" }).click()
  await shows("h2", ["agent-30active"])
  await press("Pause")
  await shows(".badge", ["paused"])
  await press("Move…")
  await seen("Every move acknowledges")
  assert.equal(await dialog.getByLabel("Next position").inputValue(), "")
})

await step("failing subscriptions come first, and then those with parked events, also from later pages", async () => {
  const url = `http://127.0.0.1:${receiver.address().port}/`
  const path = "/v1/basins/many-receivers/subscriptions"
  await ask("POST", "/v1/basins", { basin: "many-receivers", config: { create_stream_on_append: true } })
  for (const text of ["fine", "refused"]) {
    await ask("POST", `/v1/streams/${text}/events?basin=many-receivers`, { events: [{ type: "said", data: { text } }] })
  }
  refused.add("refused")
  const subscribe = (name, stream, more) =>
    ask("PUT", `${path}/${name}`, { url, stream, format: "events", position: 0, ...more })
  const healthy = Array.from({ length: 19 }, (_, index) => `a-${index + 10}`)
  for (const name of [...healthy, "x-healthy"]) await subscribe(name, "fine")
  await subscribe("b-parked", "refused", { park_after: 1 })
  await subscribe("y-failing", "refused")
  await until("an event is parked", async () => (await ask("GET", `${path}/b-parked`)).parked_events === 1)
  await until("a delivery fails", async () => (await ask("GET", `${path}/y-failing`)).status === "failed")

  await go("#/basins/many-receivers/subscriptions")
  await page.getByRole("region", { name: "y-failing" }).waitFor()
  const names = await page.locator(".subscription").evaluateAll((cards) => cards.map((card) => card.ariaLabel))
  assert.deepEqual(names, ["y-failing", "b-parked", ...healthy])
  await page.getByRole("link", { name: "Next page" }).click()
  await shows("h2", ["y-failingfailed", "x-healthyactive"])
})

await leave()
