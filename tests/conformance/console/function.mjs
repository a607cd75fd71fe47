// Tests the web console with the function behind a gateway at `LEAT_URL`, whose responses end after some seconds.

import assert from "node:assert/strict"
import { client, launch } from "./shared.mjs"
import { finish, step, until, watchdog } from "./steps.mjs"

const { LEAT_URL: url } = process.env
const WAIT_MS = 20_000
const ask = client(url)
const inBasin = { "s2-basin": "from-afar" }

watchdog(100_000)

const browser = await launch()
const page = await browser.newPage()
page.setDefaultTimeout(WAIT_MS)
const uncaught = []
page.on("pageerror", (error) => uncaught.push(error))
const numbers = () => page.$$eval(".records li", (items) => items.map((item) => Number(item.dataset.seq)))

/** Appends a record a second for longer than a response may last. All must appear. */
async function follows(hash, append) {
  await page.goto("about:blank")
  await page.goto(`${url}/${hash}`)
  await page.getByText("Live", { exact: true }).waitFor()
  const expected = []
  for (let seq = 0; seq < 9; seq++) {
    await append(seq)
    expected.unshift(seq)
    await new Promise((resolve) => setTimeout(resolve, 1_000))
  }
  await until("all records appear", async () => (await numbers()).length >= expected.length, WAIT_MS)
  assert.deepEqual(await numbers(), expected)
  assert.equal(await page.getByText("Reconnecting").count(), 0)
}

await step("the first page shows basins and buckets", async () => {
  await ask("POST", "/v1/basins", { basin: "from-afar" })
  await ask("PUT", "/ds/rooms")
  await page.goto(url)
  await page.getByRole("link", { name: "from-afar" }).waitFor()
  await page.getByRole("link", { name: "rooms" }).waitFor()
})

await step("records, and the matches of a query, appear as they arrive", async () => {
  await ask("POST", "/v1/streams", { stream: "s" }, inBasin)
  await follows("#/basins/from-afar/streams/s", (seq) => ask("POST", "/v1/streams/s/records", { records: [{ body: `${seq}` }] }, inBasin))
  await ask("POST", "/v1/streams", { stream: "e" }, inBasin)
  await follows("#/basins/from-afar/streams/e?tag=a&tag=b", () => ask("POST", "/v1/streams/e/events", { events: [{ type: "t", tags: ["a", "b"] }] }, inBasin))
})

await step("messages appear as they arrive", async () => {
  await ask("PUT", "/v1/stream/rooms/lobby")
  await follows("#/buckets/rooms/streams/lobby", (seq) => ask("POST", "/v1/stream/rooms/lobby", seq))
})

await step("the page of the store says what a function does not have", async () => {
  await page.goto(`${url}/#/store`)
  await page.getByText("Functions do not have them.").waitFor()
  await page.getByText("available").waitFor()
  assert.deepEqual(uncaught, [])
})

await browser.close()
finish()
