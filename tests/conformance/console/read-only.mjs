// Tests the console on a read-only server, whose store another server writes.

import assert from "node:assert/strict"
import { client } from "./shared.mjs"
import { step } from "./steps.mjs"
import { checkLayout, dialog, go, leave, page, press, seen } from "./visit.mjs"

const READER = process.env.LEAT_READ_ONLY_URL
const ask = client(process.env.LEAT_URL)
const notice = page.getByRole("complementary", { name: "Read-only server" })
const uncollected = notice.getByText("may lack the newest changes")
const sell = (text) =>
  ask("POST", "/v1/streams/orders/events?basin=shop-orders", { events: [{ type: "sold", tags: ["shop"], data: text }] })
const collect = () => ask("GET", "/v1/streams/$all/records/tail?basin=shop-orders")

await step("only a read-only server says that it is one", async () => {
  await ask("POST", "/v1/basins", { basin: "shop-orders", config: { create_stream_on_append: true } })
  await ask("PUT", "/v1/basins/shop-orders/feed", { history: false, retention_policy: { infinite: {} } })
  await sell("first sale")
  await go("#/basins/shop-orders/streams/orders")
  await seen("first sale")
  assert.equal(await notice.count(), 0)

  await go("#/basins/shop-orders/streams/orders", READER)
  await seen("first sale")
  await notice.waitFor()
  assert.equal(await uncollected.isVisible(), false)
})

await step("a feed says that it may lack changes, until another server has collected them", async () => {
  await collect()
  await sell("second sale")
  await go("#/basins/shop-orders/feed", READER)
  await seen("first sale")
  await uncollected.waitFor()
  await checkLayout()

  await collect()
  await seen("second sale")
  // This reads again, and so saves the wait for the page's next check.
  await press("Filter")
  await uncollected.waitFor({ state: "hidden" })
})

await step("a change is refused with the reason", async () => {
  await press("Remove the feed")
  await dialog.getByRole("textbox").fill("shop-orders")
  await press("Remove", dialog)
  await dialog.getByText("--read-only").waitFor()
})

await leave()
