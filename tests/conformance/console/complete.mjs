// Tests that nothing on screen is cut, doubled or dropped silently, and that no page is a dead end.
// `LEAT_URL` is an open server, and `LEAT_CLOSED_URL` one with a root token.

import assert from "node:assert/strict"
import { readFile } from "node:fs/promises"
import { client } from "./shared.mjs"
import { step } from "./steps.mjs"
import { checkLayout, dialog, holdRequests, leave, page, press, seen, shows, signIn, visit } from "./visit.mjs"

const { LEAT_URL: url, LEAT_CLOSED_URL: closed, LEAT_CLOSED_TOKEN: root } = process.env
const [ask, askClosed] = [client(url), client(closed, root)]
const BASIN = { basin: "shop-orders", config: { create_stream_on_append: true } }
const IN_BASIN = { "s2-basin": "shop-orders" }
const STREAMS = "#/basins/shop-orders/streams"
const MINUTE_MS = 60_000

const append = (stream, records, headers = {}, send = ask) =>
  send("POST", `/v1/streams/${stream}/records`, { records }, { ...IN_BASIN, ...headers })
const range = (from, end) => Array.from({ length: end - from }, (_, index) => from + index)
const buttonNamed = (name) => page.getByRole("button", { name, exact: true }).first()
const openRecord = (number) => page.locator(`li[data-seq="${number}"] .seq`).click()
const from = page.getByLabel("Show records from")

async function jump(choice, label, value) {
  await from.selectOption(choice)
  await page.getByLabel(label, { exact: true }).fill(String(value))
  await press("Go")
}

async function enter(label, text) {
  await page.getByLabel(label).fill(text)
  await page.getByLabel(label).press("Enter")
}

/** Clicks twice while the response to the first click is outstanding. Returns a function that counts the requests. */
async function doubleClick(name, requests) {
  let count = 0
  const release = await holdRequests(requests, (route) => {
    count += 1
    return route.fallback()
  })
  await buttonNamed(name).dblclick()
  release()
  return async () => {
    await page.unroute(requests)
    return count
  }
}

await ask("POST", "/v1/basins", BASIN)
await askClosed("POST", "/v1/basins", BASIN)
// One record a minute, from midnight on.
const midnight = new Date("2026-03-01T00:00").getTime()
const reading = (index) => ({
  timestamp: midnight + index * MINUTE_MS,
  headers: [["type", index % 100 === 0 ? "checked" : "read"]],
  body: index % 100 === 0 ? '"round"' : "1",
})
await append("long", range(0, 400).map(reading))

await step("a large binary body says what is hidden, and is copied whole", async () => {
  const data = Buffer.alloc(30_000).fill("the end", 29_984)
  await append("binary", [{ body: data.toString("base64") }], { "s2-format": "base64" })
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"], { origin: url })
  await visit(`${STREAMS}/binary`)
  await openRecord(0)
  await press("Copy")
  await seen("Copied as base64")
  assert.equal(await page.evaluate(() => navigator.clipboard.readText()), data.toString("base64"))
  await seen("These are the first 20,000 of 30,000 bytes.")
  await press("Show all")
  const shown = await page.locator(".open pre").textContent()
  assert.equal(shown.split("\n").length, 30_000 / 16)
  assert.match(shown, /the endth$/)
})

await step("a copy that the browser refuses is not reported as done", async () => {
  await visit(`${STREAMS}/binary`)
  await openRecord(0)
  await page.evaluate(() => {
    navigator.clipboard.writeText = () => Promise.reject(new Error("refused"))
    document.execCommand = () => false
  })
  await press("Copy")
  await seen("Nothing was copied")
})

await step("JSON keeps the order of its fields, and shows duplicates, also in a parked event", async () => {
  const data = '{"b":1.50,"10":true,"2":"\\u00e9","b":[null]}'
  const leaves = ['"b": 1.50', '"10": true', '"2": "é"', "0: null"]
  const subscription = "/v1/basins/shop-orders/subscriptions/mailer"
  await ask("PUT", "/v1/streams/json", {}, IN_BASIN)
  await ask("PUT", subscription, { url: `${url}/unused`, stream: "json", format: "events" })
  await ask("PATCH", subscription, { paused: true })
  await append("json", [{ headers: [["type", "odd"]], body: data }, { body: "[".repeat(9_000) + "]".repeat(9_000) }])
  await ask("PATCH", subscription, { park: 0 })
  await visit(`${STREAMS}/json`)
  await openRecord(0)
  await shows(".json .leaf", leaves)
  await openRecord(1)
  await page.locator('li[data-seq="1"] .json').waitFor()
  await visit("#/basins/shop-orders/subscriptions")
  await press("Parked events")
  await shows('dialog summary:has-text("data") + .parts .leaf', leaves)
})

await step("a double click loads records once", async () => {
  for (const [address, name, before, after] of [
    ["?from=seq&at=150", "Load more records", range(150, 250), range(150, 350)],
    ["?from=seq&at=150", "Load earlier records", range(150, 250), range(50, 250)],
    ["", "Load earlier records", range(300, 400).reverse(), range(200, 400).reverse()],
  ]) {
    await visit(`${STREAMS}/long${address}`)
    await shows(".seq", before)
    const requests = await doubleClick(name, /\/records\?.*count=100/)
    await shows(".seq", after)
    assert.equal(await requests(), 1)
  }
})

await step("a double click opens one dialog", async () => {
  await visit("#/basins/shop-orders")
  for (const name of ["Create a stream", "Configure"]) {
    const requests = await doubleClick(name, /\/v1\/basins\/shop-orders$/)
    await dialog.first().waitFor()
    assert.equal(await requests(), 1)
    await press("Cancel", dialog)
  }
})

await step("earlier records have no gap, even if one read cannot hold them", async () => {
  for (let part = 0; part < 3; part++) await append("large", [{ body: "x".repeat(600_000) }])
  await append("large", [{ body: "last" }])
  await visit(`${STREAMS}/large?from=seq&at=3`)
  await press("Load earlier records")
  await shows(".seq", [0, 1, 2, 3])
})

await step("a query, a search and their downloads keep the date, and a jump keeps the search", async () => {
  async function downloaded(field) {
    await press("Download…")
    await dialog.getByText("since 2026-03-01 02:30:00").waitFor()
    const [file] = await Promise.all([page.waitForEvent("download"), press("Download", dialog)])
    const lines = (await readFile(await file.path(), "utf8")).trim().split("\n")
    return lines.map((line) => JSON.parse(line)[field])
  }
  await visit(`${STREAMS}/long`)
  await jump("time", "Time", "2026-03-01T02:30")
  await shows(".seq", range(150, 250))
  assert.deepEqual(await downloaded("seq_num"), range(150, 400))
  await enter("Query by tag and type", "type=checked")
  await shows(".seq", [200, 300])
  assert.deepEqual(await downloaded("position"), [200, 300])
  await enter("Search bodies and headers", "round")
  await seen("2 records found from number 150 on")
  assert.deepEqual(await downloaded("seq_num"), [200, 300])
  await jump("seq", "Sequence number", 100)
  await shows(".seq", [300, 200, 100])
  await page.reload()
  await shows(".seq", [300, 200, 100])
})

await step("a click on a type keeps the date, also with a token that is limited to a query", async () => {
  const address = `${STREAMS}/long?from=time&at=2026-03-01T02:30`
  const followType = () => page.getByRole("link", { name: "checked", exact: true }).first().click()
  await visit(address)
  await followType()
  await shows(".seq", [200, 300])

  const scope = {
    basins: { exact: "shop-orders" },
    streams: { prefix: "" },
    ops: ["read"],
    only_events: [{ tags: ["ann"] }],
  }
  const tagged = (timestamp) => ({
    timestamp,
    headers: [
      ["type", "checked"],
      ["tag", "ann"],
    ],
    body: "1",
  })
  await append("own", [tagged(midnight), tagged(midnight + 200 * MINUTE_MS)], {}, askClosed)
  const { access_token: token } = await askClosed("POST", "/v1/access-tokens", { id: "ann", scope })
  await visit(address.replace("long", "own"), closed)
  await signIn(token)
  await followType()
  await page.waitForURL(/from=time&at=.*&query=ann/)
  await shows(".seq", [1])
  await press("Sign out")
})

await step("an empty list from a position shows what is appended", async () => {
  for (const [name, selection] of [
    ["empty", ""],
    ["unmatched", "&type=noted"],
  ]) {
    await ask("PUT", `/v1/streams/${name}`, {}, IN_BASIN)
    await visit(`${STREAMS}/${name}?from=start${selection}`)
    await seen(/There are none from this/)
    await append(name, [{ headers: [["type", "noted"]], body: "1" }])
    await shows(".seq, .empty h2", [0])
  }
})

await step("data with the field that the server reserves is sent as base64, also by the programs", async () => {
  const data = '{"$serde_json::private::RawValue":"1"}'
  await ask("PUT", "/v1/streams/reserved", {}, IN_BASIN)
  await visit(`${STREAMS}/reserved?type=odd`)
  await seen("No events")
  await press("Append")
  await dialog.getByLabel(/^Type/).fill("odd")
  await dialog.getByLabel(/^Data/).fill(data)
  await press("Copy as…", dialog)
  for (const language of ["curl", "TypeScript"]) {
    await dialog.getByRole("tab", { name: language }).click()
    await dialog.locator("pre", { hasText: btoa(data) }).waitFor()
  }
  await press("Close", dialog)
  await press("Append", dialog)
  await shows(".body", [data])
})

await step("a position beyond the end always says that there are no records", async () => {
  await append("short", [{ body: "only" }])
  await visit(`${STREAMS}/short`)
  for (const position of [99, 0, 99]) {
    await jump("seq", "Sequence number", position)
    await shows(".seq, .empty h2", [position === 0 ? 0 : "No records"])
  }
})

await step("the first link of a page skips to its content", async () => {
  await visit(`${STREAMS}/short`)
  await shows(".seq", [0])
  await page.keyboard.press("Tab")
  await page.keyboard.press("Enter")
  await page.locator("main:focus").waitFor()
  assert.ok(page.url().endsWith("/short"))
})

await step("a long header leaves its record's buttons in view", async () => {
  await append("wide", [{ headers: [["n".repeat(276), "v".repeat(276)]], body: "text" }])
  await visit(`${STREAMS}/wide`)
  await openRecord(0)
  for (const width of [360, 1200]) {
    await page.setViewportSize({ width, height: 800 })
    const box = await buttonNamed("Copy").boundingBox()
    assert.ok(box.x + box.width <= width, `it ends at ${box.x + box.width} of ${width} pixels`)
  }
})

await step("a token with curly quotes is refused with the reason", async () => {
  await visit("", closed)
  await signIn(`“${root}”`)
  await seen("The token cannot contain the character “")
})

await step("a link for a prefix has the address of a stream that the user names", async () => {
  await append("order-7", [{ body: "placed" }], {}, askClosed)
  await visit("#/access", closed)
  await signIn(root)
  const form = page.locator("form.inline")
  await form.getByRole("textbox", { name: "Name" }).fill("shop-orders")
  await form.getByLabel(/^For/).selectOption("prefix")
  await form.getByRole("textbox", { name: "Stream" }).fill("order-")
  const requests = await doubleClick("Sign a link", /\/v1\/links$/)
  for (const name of ["", "invoice-7", "order-7"]) {
    await dialog.getByLabel("Stream in the address").fill(name)
    assert.equal(await buttonNamed("Copy").isEnabled(), name === "order-7")
    assert.equal(await dialog.getByText("Enter a name that begins with “order-”").isVisible(), name !== "order-7")
  }
  assert.equal(await requests(), 1)
  const { records } = await (await fetch(await dialog.locator("pre").textContent())).json()
  assert.equal(records[0].body, "placed")
})

await step("a token for a prefix opens its streams by name, and can load all their records", async () => {
  await append("order-8", range(0, 150).map(reading), {}, askClosed)
  const scope = { basins: { exact: "shop-orders" }, streams: { prefix: "order-" }, ops: ["read"] }
  const { access_token: token } = await askClosed("POST", "/v1/access-tokens", { id: "orders", scope })
  await visit("", closed)
  await press("Sign out")
  await signIn(token)
  await seen("Your token cannot list buckets.")
  await checkLayout()
  await page.getByRole("textbox", { name: "Name" }).fill("shop-orders")
  await press("Open")
  await seen("Your token cannot list streams.")
  await page.getByRole("textbox", { name: "Stream", exact: true }).fill("order-8")
  await press("Open")
  await from.selectOption("start")
  await press("Load more records")
  await shows(".seq", range(0, 150))
  assert.equal(await buttonNamed("Load more records").count(), 0)
})

await leave()
