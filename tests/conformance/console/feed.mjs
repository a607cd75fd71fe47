// Tests the page of a feed, with an open server at `LEAT_URL` on `LEAT_FOLDER`, and one with a root token at
// `LEAT_CLOSED_URL`.

import assert from "node:assert/strict"
import { readdir, rename, symlink } from "node:fs/promises"
import { client } from "./shared.mjs"
import { step } from "./steps.mjs"
import { checkFirstScreen, checkLayout, dialog, go, leave, page, press, seen, shows } from "./visit.mjs"

const { LEAT_URL: url, LEAT_CLOSED_URL: closed, LEAT_CLOSED_TOKEN: root, LEAT_FOLDER: folder } = process.env
const ask = client(url)
const BASIN = { basin: "shop-orders", config: { create_stream_on_append: true } }
const IN_BASIN = { "s2-basin": "shop-orders" }
const FEED = "/v1/basins/shop-orders/feed"
const ODD = "order <b>?&/2"
const append = (stream, records, send = ask) =>
  send("POST", `/v1/streams/${encodeURIComponent(stream)}/records`, { records }, IN_BASIN)

async function filter(prefix) {
  await page.getByLabel("Stream prefix").fill(prefix)
  await press("Filter")
}

await step("a feed can be enabled with the existing records", async () => {
  await ask("POST", "/v1/basins", BASIN)
  await append("user-1", [{ body: "joined", timestamp: 42 }])
  await go("#/basins/shop-orders")
  await page.getByRole("link", { name: "Feed" }).click()
  await press("Enable the feed")
  assert.ok(await dialog.getByLabel("exist already").isChecked())
  await checkLayout()
  await press("Enable", dialog)
  await shows(".body", ["joined", "created"])
  await shows(".events li:first-child .time", [42])
  await checkFirstScreen()
})

await step("events arrive live, whatever the headers of a record say", async () => {
  await append(ODD, [
    {
      body: "placed",
      headers: [
        ["leat-stream", "other"],
        ["leat-type", "progress"],
      ],
    },
    { body: "paid" },
  ])
  await ask("DELETE", "/v1/streams/user-1", undefined, IN_BASIN)
  await shows(".body", ["deleted", "paid", "placed", "created", "joined", "created"])
  await shows(".events a", ["user-1", ODD, ODD, ODD, "user-1", "user-1"])
  await page.getByText("placed").click()
  await shows(".headers td", ["other", "progress"])
  await checkLayout()
})

await step("a filter applies to old and new events, and has an address", async () => {
  await filter("order <")
  await page.getByLabel("Kind of change").selectOption("record")
  await page.reload()
  await shows(".body", ["paid", "placed"])
  await append("user-2", [{ body: "joined" }])
  await append(ODD, [{ body: "shipped" }])
  await shows(".body", ["shipped", "paid", "placed"])
})

await step("an event leads to its record", async () => {
  await page.locator(".events a").nth(1).click()
  await shows("h1", [ODD])
  await shows(".body", ["paid", "shipped"])
  await page.goBack()
})

await step("more events than the list holds leave no gap", async () => {
  await shows(".body", ["shipped", "paid", "placed"])
  await press("Pause")
  const bodies = Array.from({ length: 250 }, (_, index) => `item ${index}`)
  await append(
    ODD,
    bodies.map((body) => ({ body })),
  )
  await seen("Paused, 250 new")
  await press("Resume")
  await press("Load earlier events")
  await shows(".body", [...bodies.toReversed(), "shipped", "paid", "placed"])
})

await step("the retention can be changed, and the feed removed", async () => {
  await press("Change retention")
  await dialog.getByLabel(/^Retention/).selectOption("infinite")
  await press("Save", dialog)
  await seen("They are kept for ever")
  assert.deepEqual((await ask("GET", FEED)).retention_policy, { infinite: {} })
  await press("Remove the feed")
  await dialog.getByLabel("to confirm").fill("shop-orders")
  await press("Remove", dialog)
  await seen("No feed yet")
})

await step("the feed of a bucket shows messages as they were written", async () => {
  await ask("PUT", "/ds/chats")
  await go("#/buckets/chats/feed")
  await shows("h1", ["chats"])
  await press("Enable the feed")
  await dialog.getByLabel("Name").fill("changes")
  await press("Enable", dialog)
  await seen("No recent events")
  const json = '{"id":12345678901234567890,"data":null}'
  await fetch(`${url}/ds/chats/lobby`, { method: "PUT", headers: { "content-type": "application/json" }, body: json })
  await fetch(`${url}/ds/chats/notes`, { method: "PUT", body: "plain" })
  await shows(".body", ["plain", "created", json, "created"])
  await checkFirstScreen()
  await filter("lob")
  await shows(".body", [json, "created"])
})

await step("the placeholders of a repair are shown", async () => {
  const records = [
    { seq_num: 0, timestamp: 1, headers: [[btoa("leat-lost"), btoa("true")]] },
    { seq_num: 1, timestamp: 1, body: btoa('{"leat-lost":true}') },
  ]
  await page.route(/changes\/records.*seq_num=0&/, (route) => route.fulfill({ json: { records } }))
  await filter("notes")
  await shows(".body .badge", ["created", "lost", "lost"])
  await shows(".events a", ["notes", "notes"])
})

await step("a blocked feed shows its stored events, and names the stream that it waits for", async () => {
  await ask("POST", "/v1/basins", { ...BASIN, basin: "blocked-basin" })
  await ask("PUT", "/v1/basins/blocked-basin/feed", { history: false, retention_policy: { infinite: {} } })
  const inBasin = { "s2-basin": "blocked-basin" }
  await ask("POST", "/v1/streams/order/records", { records: [{ body: "stored" }] }, inBasin)
  await ask("GET", "/v1/streams/$all/records/tail", undefined, inBasin)
  const manifests = () =>
    readdir(`${folder}/manifest`, { recursive: true }).then((names) => names.filter((name) => name.includes("/")))
  const before = new Set(await manifests())
  await ask("POST", "/v1/streams/clicks/records", { records: [{ body: "waits" }] }, inBasin)
  // A link to itself cannot be opened, not even by root.
  const path = `${folder}/manifest/${(await manifests()).find((name) => !before.has(name))}`
  await rename(path, `${folder}/aside`)
  await symlink(path, path)
  await go("#/basins/blocked-basin/feed")
  await page
    .getByRole("alert")
    .getByText(/no new events.*stream `clicks`/)
    .waitFor()
  await shows(".body", ["stored", "created"])
  await checkLayout()
  await rename(`${folder}/aside`, path)
  await shows(".body", ["waits", "created", "stored", "created"])
})

await step("a token for a prefix shows the events of that prefix", async () => {
  const send = client(closed, root)
  await send("POST", "/v1/basins", BASIN)
  await send("PUT", FEED, { retention_policy: { infinite: {} } })
  for (const stream of ["order-1", "user-1"]) await append(stream, [{ body: "first" }], send)
  const scope = { basins: { exact: "shop-orders" }, streams: { prefix: "order-" }, ops: ["read"] }
  const { access_token: token } = await send("POST", "/v1/access-tokens", { id: "orders", scope })
  await go("#/basins/shop-orders/feed", closed)
  await page.getByLabel("Token").fill(token)
  await press("Sign in")
  await seen("Your token does not permit this")
  await filter("order-")
  await shows(".events a", ["order-1", "order-1"])
  await checkFirstScreen()
})

await leave()
