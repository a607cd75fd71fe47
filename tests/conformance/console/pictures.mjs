// Takes the pictures of docs/operate/console.md, of a store with invented data, and writes them to the folder `LEAT_PICTURES`.

import { mkdir } from "node:fs/promises"
import { join } from "node:path"
import { client, launch, load } from "./shared.mjs"
import { finish, step, watchdog } from "./steps.mjs"

const { LEAT_URL: url, LEAT_PICTURES: folder } = process.env
const ask = client(url)

watchdog(180_000)

const CITIES = ["Lisbon", "Oslo", "Vienna", "Porto", "Ghent", "Turin"]
const EVENTS = ["placed", "paid", "packed", "shipped", "delivered"]

const order = (id, step) => ({
  body: JSON.stringify({ order: id, city: CITIES[id % 6], items: [{ sku: `B-${1000 + id}`, count: 1 + (id % 3) }] }),
  headers: [["type", EVENTS[step]], ...(step % 2 ? [["trace", "4bf92f3577b34da6"]] : [])],
})

/** The events of several orders, which are at different steps at the same time. */
const history = (first) =>
  Array.from({ length: 60 }, (_, index) => {
    const step = index % 5
    const id = first + Math.floor(index / 5) - step
    return { type: EVENTS[step], tags: [`order:${id}`, `customer:${5 + (id % 4)}`], data: { city: CITIES[id % 6], cents: 900 + 150 * (id % 7) } }
  })

async function fill() {
  for (const basin of ["agent-sessions", "shop-inventory", "shop-orders", "telemetry-eu"]) await ask("POST", "/v1/basins", { basin })
  const inShop = { "s2-basin": "shop-orders" }
  for (let id = 1041; id < 1056; id++) {
    await ask("POST", "/v1/streams", { stream: `order-${id}` }, inShop)
    for (let step = 0; step < 5 && id - step >= 1041; step++) await ask("POST", `/v1/streams/order-${id - step}/records`, { records: [order(id - step, step)] }, inShop)
  }
  const fence = { records: [{ headers: [["", "fence"]], body: "warehouse-2" }] }
  await ask("POST", "/v1/streams/order-1043/records", fence, inShop)
  await ask("POST", "/v1/streams", { stream: "all-orders" }, inShop)
  for (const event of history(1045)) await ask("POST", "/v1/streams/all-orders/events", { events: [event] }, inShop)
  for (const room of ["lobby", "support", "team-blue"]) await ask("PUT", `/v1/stream/chat-rooms/${room}`)
  await ask("PUT", "/ds/documents")
}

const browser = await launch()

/** Takes a picture of a page. */
async function picture(name, hash, { colorScheme = "light", width = 1200, height = 760, prepare = async () => {} } = {}) {
  const page = await browser.newPage({ viewport: { width, height }, colorScheme })
  await page.goto(`${url}/${hash}`)
  await page.waitForTimeout(1_000)
  await prepare(page)
  await page.waitForTimeout(1_300)
  await page.screenshot({ path: join(folder, `console-${name}.png`) })
  await page.close()
}

await step("the pictures are taken", async () => {
  await mkdir(folder, { recursive: true })
  await fill()
  await picture("streams", "#/basins/shop-orders")
  await ask("PUT", "/v1/basins/shop-orders/feed", { history: true, retention_policy: { infinite: {} } })
  await picture("feed", "#/basins/shop-orders/feed?prefix=order-", { height: 690 })
  const open = (page) => page.locator(".records li:nth-child(3) .line").dispatchEvent("click")
  await picture("stream", "#/basins/shop-orders/streams/all-orders?tag=customer:7", { height: 900, prepare: open })
  await picture("phone", "#/basins/shop-orders/streams/all-orders?tag=order:1050", { width: 390, height: 664 })
  const append = (records) => ask("POST", "/v1/streams/order-1041/records", { records }, { "s2-basin": "shop-orders" })
  const stop = load(append, 400)
  await picture("store", "#/store", { colorScheme: "dark", height: 800, prepare: (page) => page.waitForTimeout(62_000) })
  await stop()
})

await browser.close()
finish()
