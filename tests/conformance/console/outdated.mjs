// Tests that a page never passes off old data as live, and that looking at a stream does not create it.
// `LEAT_URL` is an open server that this script restarts, and `LEAT_CLOSED_URL` one with a root token.

import assert from "node:assert/strict"
import { createInterface } from "node:readline"
import { client } from "./shared.mjs"
import { step } from "./steps.mjs"
import { checkLayout, dialog, holdRequests, leave, page, press, seen, shows, signIn, visit } from "./visit.mjs"

const { LEAT_URL: url, LEAT_CLOSED_URL: closed, LEAT_CLOSED_TOKEN: root } = process.env
const ask = client(closed, root)
const answers = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
const PAGE = "#/basins/shop-orders"
const API = /\/(v1\/|metrics$|ready$)/
const DETAILS = /\/v1\/basins\/[^/]+\/streams\//
const WAITING = "Waiting for the server"
const STORE_TILE = '.tile:has(span:text-is("Store")) strong'
/** Longer than the time between two checks of a page. */
const CHECK_MS = 16_000

const onStream = (method, path, json) => ask(method, `/v1/streams/${path}`, json, { "s2-basin": "shop-orders" })
const append = (stream, texts) =>
  onStream("POST", `${stream}/events`, { events: texts.map((data) => ({ type: "noted", tags: ["ann"], data })) })
const streamsOf = async (basin) => (await ask("GET", `/v1/streams?basin=${basin}`)).streams.map(({ name }) => name)

/** Opens a page of the server with the root token, or with another one. */
async function visitAs(token, hash) {
  await page.goto(`${closed}/console/icon.svg`)
  await page.evaluate((token) => sessionStorage.setItem("leat-token", token), token)
  await page.goto(`${closed}/${hash}`)
}

/** Issues a token that can read records, but not the details of a stream. */
async function reader(id, more) {
  const scope = { basins: { prefix: "" }, streams: { prefix: "" }, ops: ["read"], ...more }
  return (await ask("POST", "/v1/access-tokens", { id, scope })).access_token
}

/** Lets the page check its stream until a condition holds. The pauses grow, so that a slow check does not time out. */
async function checkUntil(what, isSo) {
  for (let attempt = 1; !(await isSo()); attempt++) {
    assert.ok(attempt <= 15, `${what}: not after ${attempt} checks`)
    await page.clock.fastForward(CHECK_MS)
    await page.waitForTimeout(250 * attempt)
  }
}

/** Lets the page check its stream until it has sent this many matching requests. */
async function checkUntilSent(pattern, wanted) {
  let sent = 0
  const count = (request) => (sent += Number(pattern.test(request.url())))
  page.on("request", count)
  await checkUntil(String(pattern), () => sent >= wanted)
  page.off("request", count)
}

const bodiesAre = (expected) => async () => (await page.locator(".body").allTextContents()).join() === expected.join()

async function tellTest(line) {
  console.log(line)
  await answers.next()
}

await page.clock.install()
await ask("POST", "/v1/basins", { basin: "shop-orders", config: { create_stream_on_append: true } })
await ask("PUT", "/v1/basins/shop-orders/feed", { history: true, retention_policy: { infinite: {} } })
const ofPrefix = await reader("of-prefix", { streams: { prefix: "ord" } })
const ofAnn = await reader("of-ann", { only_events: [{ tags: ["ann"] }] })
const ofAll = await reader("of-all")

await step("a token without the details sees erased data go, in every kind of list", async () => {
  const views = [
    [ofPrefix, "feed?prefix=NAME&types=record"],
    [ofPrefix, "feed?prefix=NAME&tag=ann"],
    [ofPrefix, "streams/NAME"],
    [ofPrefix, "streams/NAME?find=noted"],
    [ofAnn, "streams/NAME"],
    [ofAnn, "streams/NAME?from=start"],
  ]
  for (const [index, [token, view]] of views.entries()) {
    const name = `order-${index}`
    await append(name, ["secret", "kept"])
    const inOrder = (bodies) => (view.endsWith("start") ? bodies : bodies.toReversed())
    await visitAs(token, `${PAGE}/${view.replace("NAME", name)}`)
    await shows(".body", inOrder(['"secret"', '"kept"']))
    await onStream("POST", `${name}/erase`, { positions: [0] })
    await checkUntil(view, bodiesAre(inOrder(["erased", '"kept"'])))
  }
})

await step("such a page keeps unchanged rows open, and forgets erased ones that wait behind a pause", async () => {
  await append("order-paused", ["kept"])
  await visitAs(ofPrefix, `${PAGE}/streams/order-paused`)
  await shows(".live", ["Live"])
  await press("Pause")
  await page.getByText('"kept"').click()
  await append("order-paused", ["secret"])
  await seen("Paused, 1 new")
  // The second check begins only after the first one has ended.
  await checkUntilSent(/records\?seq_num=0&count=2/, 2)
  assert.equal(await page.locator(".open").count(), 1)
  await onStream("POST", "order-paused/erase", { positions: [1] })
  await checkUntil("the erasure", bodiesAre(["erased", '"kept"']))
  await shows(".live", ["Paused"])
})

await step("such a page drops expired events, and the messages of a deleted Durable Stream", async () => {
  await append("order-expiring", ["old"])
  await visitAs(ofAnn, `${PAGE}/streams/order-expiring`)
  await shows(".body", ['"old"'])
  await onStream("PATCH", "order-expiring", { retention_policy: { age: 1 } })
  await checkUntil("the expiry", bodiesAre([]))

  await ask("PUT", "/v1/stream/chats/deleted", ["hello"])
  await visitAs(ofAll, "#/buckets/chats/streams/deleted?from=start")
  await shows(".body", ['"hello"'])
  await ask("DELETE", "/v1/stream/chats/deleted")
  await checkUntil("the deletion", () => page.getByText("There is no such stream").isVisible())
})

await step("looking at a missing stream does not create it, with any token", async () => {
  const basins = {
    "on-read": {},
    "on-read-and-append": { create_stream_on_append: true },
    "on-read-encrypted": { create_stream_on_append: true, stream_cipher: "aes-256-gcm" },
  }
  for (const [basin, more] of Object.entries(basins)) {
    await ask("POST", "/v1/basins", { basin: `${basin}-1`, config: { create_stream_on_read: true, ...more } })
    for (const token of [root, ofAll]) {
      await visitAs(token, `#/basins/${basin}-1/streams/mistyped`)
      await seen("There is no such stream")
      await page.getByLabel("Search bodies and headers").fill("text")
      await press("Search")
      await seen("Nothing was searched")
    }
    await visitAs(ofAll, `#/basins/${basin}-1/feed?name=mistyped`)
    await seen("This cannot be shown")
    assert.deepEqual(await streamsOf(`${basin}-1`), [])
  }
  await ask("POST", "/v1/streams?basin=on-read-encrypted-1", { stream: "secrets" })
  await visitAs(ofAll, "#/basins/on-read-encrypted-1/streams/secrets")
  await seen("This stream is encrypted")
})

await step("neither Back, a reconnect nor a check creates a deleted stream again", async () => {
  const STREAM = "#/basins/on-read-1/streams/short-lived"
  const remove = () => ask("DELETE", "/v1/streams/short-lived?basin=on-read-1")
  async function create() {
    await ask("POST", "/v1/streams?basin=on-read-1", { stream: "short-lived" })
    await ask("POST", "/v1/streams/short-lived/records?basin=on-read-1", { records: [{ body: "one" }] })
  }
  await create()
  await visitAs(root, STREAM)
  await press("Delete")
  await dialog.getByLabel("to confirm").fill("short-lived")
  await press("Delete", dialog)
  await seen("No streams yet")
  await page.goBack()
  await seen("There is no such stream")
  assert.deepEqual(await streamsOf("on-read-1"), [])

  await create()
  await checkUntil("the new stream", bodiesAre(["one"]))
  const release = await holdRequests(/seq_num=1&clamp/, (route) => route.abort())
  await Promise.all([page.waitForRequest(/seq_num=1&clamp/), page.reload()])
  await remove()
  await page.clock.fastForward(2_000)
  release()
  await page.unrouteAll({ behavior: "wait" })
  await seen("There is no such stream")
  assert.deepEqual(await streamsOf("on-read-1"), [])

  await create()
  await visitAs(ofAll, `${STREAM}?from=start`)
  await shows(".body", ["one"])
  await remove()
  await checkUntil("the deletion", () => page.getByText("There is no such stream").isVisible())
  assert.deepEqual(await streamsOf("on-read-1"), [])
  await create()
  await checkUntil("the new stream", bodiesAre(["one"]))
})

await step("a page is not live while the server is silent, and Trim says that it waits", async () => {
  await append("quiet", ["one"])
  for (const view of ["feed?prefix=quiet", "streams/quiet"]) {
    await visitAs(root, `${PAGE}/${view}`)
    await shows(".live", ["Live"])
    const release = await holdRequests(API, (route) => route.fallback())
    await checkUntil("the notice", () => page.getByText(WAITING).isVisible())
    await page.locator(".live", { hasText: /May be outdated|Reconnecting/ }).waitFor()
    await checkLayout()
    release()
    await checkUntil("the recovery", () => page.getByText("Live", { exact: true }).isVisible())
    await shows(".toast", [])
    await page.unrouteAll({ behavior: "ignoreErrors" })
  }
  await holdRequests(API, () => {})
  await Promise.all([page.waitForRequest(DETAILS), press("Trim")])
  await page.clock.fastForward(5_000)
  await seen(WAITING)
  await page.clock.fastForward(55_000)
  await shows(".toast.bad", ["The server does not respond. Is it running?"])
  assert.equal(await dialog.count(), 0)
  await page.unrouteAll({ behavior: "ignoreErrors" })
})

await step("a page says that its checks fail, and replaces a connection that has fallen silent", async () => {
  await visitAs(root, `${PAGE}/streams/quiet`)
  await shows(".live", ["Live"])
  await page.route(DETAILS, (route) => route.fulfill({ status: 503, json: { message: "the store is away" } }))
  await page.clock.fastForward(CHECK_MS)
  await seen("This page may be outdated, because its last check has failed. The store is away")
  await shows(".live", ["May be outdated"])
  await checkLayout()
  await page.unroute(DETAILS)
  await checkUntil("the recovery", () => page.getByText("This page may be outdated").isHidden())
  await shows(".live", ["Live"])
  await checkUntilSent(/seq_num=1&clamp/, 1)
})

await step("a closed Durable Stream is not live, and offers no append", async () => {
  const withTail = await reader("with-tail", { ops: ["read", "check-tail"] })
  for (const [name, token] of Object.entries({ root, withTail })) {
    await ask("PUT", `/v1/stream/chats/${name}`, ["hello"])
    await visitAs(token, `#/buckets/chats/streams/${name}`)
    await shows(".live", ["Live"])
    await ask("POST", `/v1/stream/chats/${name}`, undefined, { "stream-closed": "true" })
    await checkUntil("the closure", () => page.getByRole("button", { name: "Append" }).isDisabled())
    await shows(".live, .body", ["No more messages", '"hello"'])
  }
})

/** Serves metrics in which this many requests have been counted. */
const metrics = (requests) =>
  [
    `leat_store_requests_total{operation="get"} ${requests}`,
    `leat_store_request_duration_seconds_bucket{le="0.01"} ${requests}`,
    `leat_store_request_duration_seconds_bucket{le="+Inf"} ${requests}`,
    "leat_subscription_parked_events 12",
  ].join("\n")
const charts = page.getByRole("img", { name: /^Requests to the store/ })

await step("the page of the store says only what it knows about subscriptions", async () => {
  await page.route(/\/metrics$/, (route) => route.fulfill({ body: metrics(1_000) }))
  await visitAs(root, "#/store")
  const subscriptions = page.locator(".tile", { hasText: "Subscriptions" })
  await subscriptions.getByText("Paused ones and parked events are not checked.").waitFor()
  assert.equal(await subscriptions.locator(".good").count(), 0)
  await shows('.tile:has(span:text-is("Parked events")) .warn', [12])
  await checkLayout()
})

await step("its charts begin anew with a new process, and after a sign-out", async () => {
  await charts.waitFor()
  // Each sample has lower counters than the one before, as after a restart.
  let requests = 1_000
  await page.route(/\/metrics$/, (route) => route.fulfill({ body: metrics(--requests) }))
  await checkUntil("the restart", () => charts.isHidden())
  await page.route(/\/metrics$/, (route) => route.fulfill({ body: metrics(requests) }))
  await checkUntil("new charts", () => charts.isVisible())
  await page.unrouteAll({ behavior: "ignoreErrors" })
  await press("Sign out")
  await signIn(ofAll)
  await seen("Your token does not show these metrics")
  await shows(STORE_TILE, ["available"])
  assert.equal(await page.locator('.plot, .tile:has-text("Memory")').count(), 0)
})

await step("it shows no old figures while the server is silent or down, and goes on after a restart", async () => {
  async function checkOutage(begin, end) {
    await charts.waitFor()
    await begin()
    await checkUntil("the outage", () => page.getByText("No current figures").isVisible())
    assert.equal((await page.locator(".tile .good").count()) + (await charts.count()), 0)
    await end()
    await checkUntil("the recovery", () => charts.isVisible())
    await shows(STORE_TILE, ["available"])
  }
  await visit("#/store", url)
  let release
  await checkOutage(
    async () => (release = await holdRequests(API, (route) => route.fallback())),
    () => release(),
  )
  await checkOutage(
    () => tellTest("kill the server"),
    () => tellTest("start a server"),
  )
})

await leave()
