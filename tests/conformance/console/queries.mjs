// Tests queries by tag and type, and appends of events, with an open server at `LEAT_URL` and a closed one at
// `LEAT_CLOSED_URL`.
//
// `LEAT_INTEGRATIONS` has the sources of the clients for events, which need `LEAT_TSC` and `LEAT_PYTHON`. `LEAT_FOLDER`
// is empty.

import assert from "node:assert/strict"
import { cp, readFile } from "node:fs/promises"
import { run, runPrograms } from "./programs.mjs"
import { client } from "./shared.mjs"
import { step } from "./steps.mjs"
import { checkFirstScreen, checkLayout, dialog, go, leave, page, press, seen, shows } from "./visit.mjs"

const { LEAT_URL: url, LEAT_CLOSED_URL: closed, LEAT_CLOSED_TOKEN: root } = process.env
const { LEAT_INTEGRATIONS: integrations, LEAT_TSC: tsc, LEAT_PYTHON: python, LEAT_FOLDER: folder } = process.env
const ask = client(url)
const BASIN = { basin: "ticket-shop", config: { create_stream_on_append: true } }
const IN_BASIN = { "s2-basin": "ticket-shop" }
const STREAMS = "#/basins/ticket-shop/streams"
const READS = /\/events\/query/
const queryField = page.getByLabel("Query by tag and type")

const append = (stream, events, send = ask) => send("POST", `/v1/streams/${stream}/events`, { events }, IN_BASIN)
const appendRecords = (stream, records, headers = {}) =>
  ask("POST", `/v1/streams/${stream}/records`, { records }, { ...IN_BASIN, ...headers })
const times = (count, make) => Array.from({ length: count }, (_, index) => make(index))
const follow = (name) => page.getByRole("link", { name, exact: true }).first().click()

/** Sends a text and yields that of the answer, in which no number is rounded. */
async function exactly(method, path, body) {
  const response = await fetch(url + path, {
    method,
    body,
    headers: { ...IN_BASIN, "content-type": "application/json" },
  })
  assert.ok(response.ok)
  return response.text()
}

async function query(text) {
  await queryField.fill(text)
  await queryField.press("Enter")
}

async function downloaded(from = "", last = "") {
  await press("Download…")
  await dialog.getByLabel("From").fill(from)
  await dialog.getByLabel("Up to").fill(last)
  const [file] = await Promise.all([page.waitForEvent("download"), press("Download", dialog)])
  return (await readFile(await file.path(), "utf8")).split("\n").slice(0, -1)
}

await step("one tag among 50,000 events takes one read, and no other event is downloaded", async () => {
  await ask("POST", "/v1/basins", BASIN)
  for (let first = 0; first < 50_000; first += 1_000) {
    await append(
      "large",
      times(1_000, (index) => ({ type: "booked", tags: [`order:${(first + index) % 20_000}`] })),
    )
  }
  const requests = []
  const note = (request) =>
    /\/(events|records)/.test(request.url()) && request.url().includes("/v1/") && requests.push(request)
  page.on("request", note)
  await go(`${STREAMS}/large?tag=order:42`)
  await shows(".seq", [40_042, 20_042, 42])
  await shows(".live", ["Live"])
  page.off("request", note)
  const [search, ...others] = requests
  assert.equal((await (await search.response()).json()).events.length, 3)
  assert.deepEqual(
    others.filter((request) => !request.url().includes("after=49999")),
    [],
    "all others wait for new events",
  )
  assert.equal(await queryField.inputValue(), "order:42")
  await checkFirstScreen()
  await checkLayout()
})

await step("a query has tags, types and alternatives, and an address", async () => {
  await append("shop", [
    { type: "placed", tags: ["order:1", "user:ann"] },
    { type: "placed", tags: ["order:2", "user:bob"] },
    { type: "paid", tags: ["order:1", "user:ann"] },
    { type: "shipped", tags: ["order:1"] },
  ])
  await go(`${STREAMS}/shop`)
  await shows(".seq", [3, 2, 1, 0])
  for (const [text, positions] of [
    [" order:1 ", [3, 2, 0]],
    ["order:1, user:ann", [2, 0]],
    ["order:1 AND type=paid", [2]],
    ["type=paid,shipped", [3, 2]],
    ['[{"types": ["placed"]}]', [1, 0]],
    ["tag=user:bob OR type=paid order:1", [2, 1]],
  ]) {
    await query(text)
    await shows(".seq", positions)
  }
  await page.reload()
  await shows(".seq", [2, 1])
  await follow("placed")
  await shows(".seq", [1, 0])
  assert.equal(await queryField.inputValue(), "type=placed")
  await page.goBack()
  await shows(".seq", [2, 1])
  await queryField.fill("")
  await shows(".seq", [3, 2, 1, 0])
  assert.ok(page.url().endsWith("/shop"))
})

await step("a wrong query names its fault, and one without matches says how it was understood", async () => {
  for (const [text, message] of [
    ['"order 1', "its quotes do not match"],
    ["type=", "A name is missing at the end"],
    ["order:1 or", "also on each side of “or”"],
    ["[{", "The query is not valid JSON"],
    ['[{"tag":["order:1"]}]', "unknown field `tag`"],
    ["x".repeat(513), "512"],
    ["order 1 type=a,b", "No event has the tag “order” and the tag “1” and the type “a” or “b”."],
  ]) {
    await query(text)
    await page.locator(".empty").getByText(message).waitFor()
  }
  await checkLayout()
})

await step("a click finds any tag or type, and so does the text that it leaves in the field", async () => {
  const names = ["a b", "a,b", '<b>"a"</b> & \\ ?#%+', "or", "and", "type=a", "[a]", "a\nb", " a", "a\u200b", "é👩‍💻"]
  await append("odd", [{ type: "a", tags: ["a", "b", "ab"] }, ...names.map((name) => ({ type: name, tags: [name] }))])
  for (const position of times(names.length, (index) => index + 1)) {
    await go(`${STREAMS}/odd`)
    await shows(
      ".seq",
      times(names.length + 1, (index) => names.length - index),
    )
    for (const term of [".tag", ".type"]) {
      await page.locator(`li[data-seq="${position}"] ${term}`).click()
      await page.waitForFunction(
        (isType) => document.querySelector(".query").value.startsWith("type=") === isType,
        term === ".type",
      )
      await shows(".seq", [position])
    }
    await queryField.press("Enter")
    await page.waitForURL(/query=/)
    await shows(".seq", [position])
  }
  assert.equal(await page.locator("main b").count(), 0)
})

await step("new matches arrive, also after a broken connection, and the list has no gap", async () => {
  const booking = (index) => ({ type: "booked", tags: [`room:${index % 2}`] })
  await append("rooms", times(260, booking))
  await go(`${STREAMS}/rooms?tag=room:0`)
  await shows(
    ".seq",
    times(100, (index) => 258 - 2 * index),
  )
  await page.route(READS, (route) => route.abort())
  await append("rooms", times(2, booking))
  await seen("Reconnecting…")
  await append("rooms", times(2, booking))
  await page.unroute(READS)
  await shows(
    ".seq",
    times(102, (index) => 262 - 2 * index),
  )
  await page.keyboard.press("p")
  await append("rooms", times(420, booking))
  await seen("Paused, 210 new")
  await press("Resume")
  await shows(
    ".seq",
    times(200, (index) => 682 - 2 * index),
  )
  await press("Load earlier events")
  await shows(
    ".seq",
    times(300, (index) => 682 - 2 * index),
  )
  await press("Load earlier events")
  await shows(
    ".seq",
    times(342, (index) => 682 - 2 * index),
  )
  await page.getByRole("button", { name: "Load earlier events" }).waitFor({ state: "hidden" })
})

await step("a list does not continue in a stream that was created again", async () => {
  // The next details would replace the list, at any moment of this step.
  await page.route(/basins\/ticket-shop\/streams\/rooms$/, (route) => route.abort())
  await ask("DELETE", "/v1/streams/rooms", undefined, IN_BASIN)
  await append("rooms", [{ type: "booked", tags: ["room:0"] }])
  // The read that waits may see the time in which there is no stream.
  await seen(/was deleted|not found|does not exist/)
  assert.equal(await page.locator(".seq").count(), 342)
  await press("Try again")
  await shows(".seq", [0])
})

await step("a stream without an index is searched, also through empty pages", async () => {
  await appendRecords(
    "plain",
    times(30, (index) => ({ headers: [["type", index === 0 ? "first" : "other"]] })),
  )
  // Each page covers one position, as if the scan of a long stream had run out of time.
  const slowly = async (route) => {
    const address = new URL(route.request().url())
    if (!address.searchParams.has("backwards")) return route.fallback()
    const before = Number(address.searchParams.get("before") ?? 30)
    if (before > 1) address.searchParams.set("after", before - 2)
    const json = await (await route.fetch({ url: address.href })).json()
    return route.fulfill({ json: { ...json, next: before - 1, has_more: before > 1 } })
  }
  await page.route(READS, slowly)
  await go(`${STREAMS}/plain?type=first`)
  await seen("None matches from position 10 on.")
  await press("Load earlier events")
  await shows(".seq", [0])
  await page.unroute(READS)
})

const EXACT = '{"b":12345678901234567890,\n"1":1.50,"s":"]},\\":\\\\"}'

await step("events are shown and downloaded as they are: exact, binary, erased or lost", async () => {
  await exactly("POST", "/v1/streams/kinds/events", `{"events":[{"type":"exact","tags":["k"],"data":${EXACT}}]}`)
  await append("kinds", [
    { type: "binary", tags: ["k"], data_base64: "/wA=" },
    { type: "secret", tags: ["k"], data: 1 },
    { type: "other" },
  ])
  await ask("POST", "/v1/streams/kinds/erase", { positions: [2] }, IN_BASIN)
  await appendRecords("kinds", [
    { headers: [["leat-lost", "true"]] },
    {
      headers: [
        ["tag", "k"],
        ["via", "a"],
        ["via", "b"],
      ],
      body: "no type",
    },
  ])
  await go(`${STREAMS}/kinds?tag=k`)
  await shows(".body", [
    "no type",
    "lostThis stands for lost events, which may have matched",
    "erased",
    "ff 00",
    EXACT.replace("\n", " "),
  ])
  await page.getByText("no type").click()
  await shows(".headers td", ["k", "a", "b"])
  await shows(".live", ["Paused while an event is open"])
  await checkLayout()
  const served = await exactly("GET", "/v1/streams/kinds/events?tag=k")
  const lines = await downloaded()
  assert.equal(lines.length, 5)
  assert.ok(served.replace("\n", " ").startsWith(`{"events":[${lines.join(",")}],`))
  assert.deepEqual(await downloaded("1", "3"), lines.slice(1, 3))
})

await step("a download has all pages of a query", async () => {
  await go(`${STREAMS}/large?type=booked`)
  const lines = await downloaded("47500")
  assert.deepEqual(
    lines.map((line) => JSON.parse(line).position),
    times(2_500, (index) => 47_500 + index),
  )
})

await step("a query may be too long for a URL", async () => {
  await go(`${STREAMS}/shop`)
  await query([...times(200, (index) => `${"é".repeat(100)}${index}`), "order:2"].join(" or "))
  await shows(".seq", [1])
  await page.reload()
  await append("shop", [{ type: "paid", tags: ["order:2"] }])
  await shows(".seq", [4, 1])
  assert.equal((await downloaded()).length, 2)
})

await step("an event is appended once, also if its answer is lost", async () => {
  await go(`${STREAMS}/shop`)
  await shows(".seq", [4, 3, 2, 1, 0])
  await press("Append")
  await dialog.getByLabel(/^Type/).fill("refunded")
  await dialog.getByLabel(/^Tags/).fill('order:2, "user:Bob, Jr."')
  await dialog.getByLabel(/^Data/).fill("{cents: 1}")
  await press("Append", dialog)
  await dialog.getByText("The data is not valid JSON").waitFor()
  await dialog.getByLabel(/^Data/).fill(`${EXACT}\n`)
  await page.route(/shop\/events$/, (route) => route.fetch().then(() => route.abort()), { times: 1 })
  await press("Append", dialog)
  await dialog.getByText("It is unknown whether this was stored.").waitFor()
  await checkLayout()
  // A function that ends early answers with the status 200.
  for (const [body, cause] of [
    ['{"first":', "The response is incomplete."],
    ['{"errorType":"Sandbox.Timedout"}', "The response names no position."],
  ]) {
    await page.route(/shop\/events$/, (route) => route.fulfill({ body }), { times: 1 })
    await press("Append", dialog)
    await dialog.getByText("It is unknown whether this was stored.").filter({ hasText: cause }).waitFor()
  }
  const id = await dialog.getByLabel(/^Id/).inputValue()
  await press("Append", dialog)
  await seen("This was already stored as event 5")
  const stored = await exactly("GET", "/v1/streams/shop/events?after=4")
  assert.ok(
    stored.includes(`"type":"refunded","tags":["order:2","user:Bob, Jr."],"data":${EXACT},"id":"${id}"}],"head":5,`),
    stored,
  )
  await press("Append")
  await dialog.getByLabel(/^Type/).fill("closed")
  await press("Append", dialog)
  await seen("Appended event 6")
  await press("Append")
  await dialog.getByLabel("What to append").selectOption("record")
  await dialog.getByLabel("Body").fill("plain")
  await page.route(/shop\/records$/, (route) => route.fulfill({ body: "{}" }), { times: 1 })
  await press("Append", dialog)
  await dialog.getByText("It is unknown whether this was stored. Look at the stream").waitFor()
  await press("Append", dialog)
  await seen("Appended record 7")
})

await step("an event must name its version if the newest ones of its type have one", async () => {
  const metadata = { "client-event-version": "2" }
  const { first } = await append("shop", [{ type: "billed", data: 1, metadata }])
  await press("Append")
  await dialog.getByLabel("What to append").selectOption("event")
  await dialog.getByLabel(/^Type/).fill("billed")
  await dialog.getByLabel(/^Data/).fill("2")
  await press("Append", dialog)
  await dialog.getByText("The newest events of this type have the version 2.").waitFor()
  await dialog.getByLabel(/^Version/).fill("2")
  await press("Append", dialog)
  await seen(`Appended event ${first + 1}`)
  const { events } = await ask("GET", `/v1/streams/shop/events?after=${first}`, undefined, IN_BASIN)
  assert.deepEqual(events[0].metadata, metadata)
})

await step("an event can have a due time, and needs consent without one if its type is a timer", async () => {
  const session = await page.context().newCDPSession(page)
  await session.send("Emulation.setTimezoneOverride", { timezoneId: "Asia/Tokyo" })
  const { first } = await append("shop", [{ type: "announced", due_at: "2140-05-01T20:00:00Z" }])
  const consent = dialog.getByLabel("Append it without a due time")
  async function appendWithoutTime() {
    await dialog.getByLabel(/^Type/).fill("announced")
    await press("Append", dialog)
    await dialog.getByText("The newest events of this type are timers").waitFor()
  }

  await press("Append")
  await dialog.getByLabel("What to append").selectOption("event")
  await dialog.getByLabel(/^Type/).fill("announced")
  await page.route(/query\?backwards=true&limit=10$/, (route) => route.fulfill({ status: 503 }), { times: 1 })
  await press("Append", dialog)
  await dialog.getByText("Nothing was sent").waitFor()
  await appendWithoutTime()
  await checkLayout()
  await dialog.getByLabel(/^Due time in UTC/).fill("2020-06-01T20:00")
  await dialog.getByText("It is past, so the timer is sent at once.").waitFor()
  await dialog.getByLabel(/^Due time in UTC/).fill("2140-06-01T20:00:30")
  await dialog.getByText("That is 2140-06-02 05:00:30 in your time zone, Asia/Tokyo.", { exact: true }).waitFor()
  await press("Append", dialog)
  await seen(`Appended event ${first + 1}`)

  await press("Append")
  await dialog.getByLabel("What to append").selectOption("event")
  await appendWithoutTime()
  await consent.check()
  await dialog.getByLabel(/^Type/).fill("other")
  await appendWithoutTime()
  await consent.check()
  await press("Append", dialog)
  await seen(`Appended event ${first + 2}`)
  const { events } = await ask("GET", `/v1/streams/shop/events?after=${first}`, undefined, IN_BASIN)
  assert.deepEqual(
    events.map((event) => event.due_at),
    [Date.parse("2140-06-01T20:00:30Z"), undefined],
  )
  await session.detach()
})

await step("the warning of an append stays until it is closed", async () => {
  const warning = "The stored event has <b>another</b> due time."
  await page.route(/shop\/events$/, (route) => route.fulfill({ json: { first: 3, last: 3, warning } }), { times: 1 })
  await press("Append")
  await dialog.getByLabel("What to append").selectOption("event")
  await dialog.getByLabel(/^Type/).fill("closed")
  await press("Append", dialog)
  await shows("dialog h2, dialog .notice", ["Warning about event 3", warning])
  await press("Close", dialog)
})

await step("a feed has queries, too", async () => {
  await ask("POST", "/v1/basins", { ...BASIN, basin: "with-feed" })
  await ask("PUT", "/v1/basins/with-feed/feed", { history: false, retention_policy: { infinite: {} } })
  const appendTo = (stream) =>
    ask(
      "POST",
      `/v1/streams/${stream}/events`,
      { events: [{ type: "paid", tags: ["user:ann"], data: 1 }] },
      { "s2-basin": "with-feed" },
    )
  for (const stream of ["fees", "orders"]) await appendTo(stream)
  await go("#/basins/with-feed/streams/%24all?type=paid")
  await shows(".events li > a", ["orders", "fees"])
  await go("#/basins/with-feed/feed")
  await page.getByLabel("Stream prefix").waitFor()
  await query("stream=fees")
  await shows(".body", ["1", "created"])
  await query("user:ann stream=fees")
  await shows(".events li > a", ["fees"])
  assert.match(await page.locator(".events li > a").getAttribute("href"), /streams\/fees\?from=seq&at=0$/)
  for (const stream of ["orders", "fees"]) await appendTo(stream)
  await shows(".events li > a", ["fees", "fees"])
  await ask("POST", "/v1/streams/fees/erase", { positions: [0] }, { "s2-basin": "with-feed" })
  await page.reload()
  await shows(".body", ["1", "erased"])
  await checkLayout()
  assert.deepEqual(
    (await downloaded()).map((line) => JSON.parse(line).stream),
    ["fees", "fees"],
  )
})

await step("the programs for curl and the clients for events work, with a token", async () => {
  const installed = `${folder}/node_modules/leat-events`
  await cp(`${integrations}/typescript/package.json`, `${installed}/package.json`)
  // The type check is skipped, because it needs React's types, which a new checkout has not installed.
  await run(tsc, ["--project", `${integrations}/typescript`, "--outDir", `${installed}/dist`, "--noCheck"])
  process.env.PYTHONPATH = `${integrations}/python`
  process.env.LEAT_TOKEN = root
  await press("Copy as…")
  for (const text of await runPrograms(page, python, folder)) assert.match(text, /^(?!.*orders).*fees/s)

  const send = client(closed, root)
  const tag = `it's "$HOME" \\ größer`
  await send("POST", "/v1/basins", BASIN)
  await append(
    "shop",
    [{ type: "older", tags: [tag], data: 1 }, { type: "other" }, { type: "newer", tags: [tag] }],
    send,
  )
  await send("POST", "/v1/streams/shop/erase", { positions: [0] }, IN_BASIN)
  await go(`${STREAMS}/shop?${new URLSearchParams({ tag })}`, closed)
  await page.getByLabel("Token").fill(root)
  await press("Sign in")
  await press("Copy as…")
  await checkLayout()
  for (const text of await runPrograms(page, python, folder)) assert.match(text, /^(?!.*other).*newer.*older/s)

  // All three programs have one id, so the server compares their events, and refuses any that differs.
  for (const [position, data] of ['{"paid": true, "by": null}', EXACT, '{"__proto__":1}', "null", ""].entries()) {
    await press("Append")
    await dialog.getByLabel(/^Type/).fill("noted")
    await dialog.getByLabel(/^Tags/).fill(JSON.stringify(tag))
    await dialog.getByLabel(/^Data/).fill(data)
    await press("Copy as…", dialog)
    const first = position + 3
    const printed = await runPrograms(page, python, folder)
    const { events } = await send("GET", "/v1/streams/shop/events?type=noted", undefined, IN_BASIN)
    const { timestamp } = events.at(-1)
    assert.deepEqual(printed, [JSON.stringify({ first, last: first, timestamp }), `${first}\n`, `${first}\n`])
    await press("Cancel", dialog.first())
  }
  await shows(".seq", [7, 6, 5, 4, 3, 2, 0])

  // Each program gets its own id, because a duplicate would not store its due time.
  await press("Append")
  await dialog.getByLabel(/^Type/).fill("announced")
  await dialog.getByLabel(/^Id/).fill("of-the-timer")
  await dialog.getByLabel(/^Due time/).fill("2140-06-01T20:00")
  await press("Copy as…", dialog)
  await runPrograms(page, python, folder, (text, language) => text.replace("of-the-timer", language))
  await press("Cancel", dialog.first())
  const { events } = await send("GET", "/v1/streams/shop/events?type=announced", undefined, IN_BASIN)
  assert.deepEqual(
    events.map((event) => event.due_at),
    times(3, () => Date.parse("2140-06-01T20:00:00Z")),
  )
})

await step("a query stays when the page jumps to a time or position, also in its programs", async () => {
  const HOUR_MS = 3_600_000
  const firstMs = Date.parse("2026-03-01T00:00:00Z")
  // One event an hour, and those at even positions match.
  const reading = (index) => ({
    timestamp: firstMs + index * HOUR_MS,
    headers: [
      ["type", "read"],
      ["tag", `meter:${index % 2}`],
    ],
    body: `"hour-${index}"`,
  })
  const evenFrom = (first, count) => times(count, (index) => first + 2 * index)
  const from = page.getByLabel("Show records from")
  async function jump(choice, label, value) {
    await from.selectOption(choice)
    await page.getByLabel(label, { exact: true }).fill(value)
    await press("Go")
  }
  async function checkPrograms(positions) {
    await press("Copy as…")
    for (const text of await runPrograms(page, python, folder)) {
      assert.deepEqual(
        text.match(/hour-\d+/g),
        positions.map((position) => `hour-${position}`),
      )
    }
  }

  await appendRecords("meters", times(260, reading))
  await go(`${STREAMS}/meters?tag=meter:0`)
  await shows(".live", ["Live"])
  // The field takes the time in the zone of the browser.
  const tenthHour = await page.evaluate(
    (ms) => new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 16),
    firstMs + 10 * HOUR_MS,
  )
  await jump("time", "Time", tenthHour)
  await shows(".seq", evenFrom(10, 100))
  await page.reload()
  await press("Load more")
  await shows(".seq", evenFrom(10, 125))
  assert.equal(await queryField.inputValue(), "meter:0")
  assert.equal(await page.getByRole("button", { name: "Load more" }).count(), 0)
  await checkLayout()
  await checkPrograms(evenFrom(10, 100))
  await jump("time", "Time", "2027-01-01T00:00")
  await seen("There are none from this point on.")

  await jump("seq", "Sequence number", "254")
  await shows(".seq", [254, 256, 258])
  await checkPrograms([254, 256, 258])
  await jump("seq", "Sequence number", "999")
  await seen("There are none from this point on.")

  // A real trim would take effect only after ten seconds.
  const gone = { status: 409, json: { code: "events_gone", message: "gone", oldest: 20 } }
  await page.route(/from_time=/, (route) => route.fulfill(gone), { times: 1 })
  await jump("time", "Time", tenthHour)
  await seen("may have expired or been trimmed")
  await from.selectOption("start")
  await shows(".seq", evenFrom(0, 100))
  await from.selectOption("newest")
  await shows(".seq", evenFrom(60, 100).reverse())
})

await step("a token and a link can be limited to a query", async () => {
  await append(
    "orders",
    [
      { type: "placed", tags: ["order:1"] },
      { type: "placed", tags: ["order:2"] },
    ],
    client(closed, root),
  )
  await go("#/access", closed)
  const form = page.locator("form.inline")
  await form.getByRole("textbox", { name: "Name" }).fill("ticket-shop")
  await form.getByRole("textbox", { name: "Stream" }).fill("orders")
  await form.getByLabel("Only these events").fill("order:2")
  await press("Sign a link")
  const { events } = await (await fetch(await dialog.locator("pre").textContent())).json()
  assert.deepEqual(
    events.map(({ position }) => position),
    [1],
  )
  await press("Done", dialog)

  await press("Issue a token")
  await dialog.getByLabel(/^Id/).fill("first-order")
  await dialog.getByLabel("Only these events").fill("order:1 type=placed")
  await checkLayout()
  await press("Issue", dialog)
  const token = await dialog.locator("pre").textContent()
  await press("Done", dialog)
  await shows(".tokens td:nth-child(3)", ["Records: readOnly events: order:1 type=placed"])
  await page.setViewportSize({ width: 360, height: 740 })
  await seen("Only events:")
  await page.getByRole("button", { name: "Revoke first-order" }).waitFor()
  await checkLayout()
  await press("Sign out")
  await page.getByLabel("Token").fill(token)
  await press("Sign in")
  await page.getByRole("heading", { name: "Access", exact: true }).waitFor()
  await go(`${STREAMS}/orders`, closed)
  await queryField.waitFor()
  await seen("Your token is limited to a query")
  await shows(".seq", [0])
  for (const term of ["order:1", "placed"]) {
    await go(`${STREAMS}/orders`, closed)
    await seen("Your token is limited to a query")
    await follow(term)
    await page.waitForURL(/query=order%3A1\+type%3Dplaced$/)
    await shows(".seq", [0])
  }
  await query("type=placed order:1")
  await shows(".seq", [0])
  await query("order:2")
  await seen("Your token does not permit this")
})

await step("encrypted streams and Durable Streams offer neither queries nor events", async () => {
  await ask("POST", "/v1/basins", { basin: "secret-basin", config: { stream_cipher: "aes-256-gcm" } })
  await ask("POST", "/v1/streams", { stream: "s" }, { "s2-basin": "secret-basin" })
  await go("#/basins/secret-basin/streams/s?tag=a")
  await page
    .locator(".empty")
    .getByText(/encrypted/)
    .waitFor()
  await queryField.fill("")
  await seen("This stream is encrypted")
  await queryField.waitFor({ state: "hidden" })
  await press("Append")
  await dialog.getByLabel("Body").waitFor()
  assert.equal(await dialog.getByLabel("What to append").count(), 0)
  await ask("PUT", "/v1/stream/chats/lobby", [{ text: "hi" }])
  await go("#/buckets/chats/streams/lobby?tag=a")
  await shows(".body", ['{"text":"hi"}'])
  await checkFirstScreen()
  assert.equal(await queryField.count(), 0)
  // Like the other forms, theirs says when an outcome is unknown.
  await press("Append")
  await dialog.getByLabel(/^JSON/).fill("1")
  await page.route(/v1\/stream\/chats\/lobby$/, (route) => route.abort(), { times: 1 })
  await press("Append", dialog)
  await dialog.getByText("It is unknown whether this was stored.").waitFor()
})

await step("the id of an erased event is refused, unless the form retries with an id that it has made", async () => {
  async function register(id) {
    await press("Append")
    await dialog.getByLabel(/^Type/).fill("registered")
    await dialog.getByLabel(/^Data/).fill('"Ann"')
    if (id) await dialog.getByLabel(/^Id/).fill(id)
    await press("Append", dialog)
  }
  async function retryAfterErasure(position, id) {
    const eraseAndLose = (route) =>
      route
        .fetch()
        .then(() => ask("POST", "/v1/streams/people/erase", { positions: [position] }, IN_BASIN))
        .then(() => route.abort())
    await page.route(/people\/events$/, eraseAndLose, { times: 1 })
    await register(id)
    await dialog.getByText("It is unknown whether this was stored.").waitFor()
    await press("Append", dialog)
  }
  await page.keyboard.press("Escape")
  await append("people", [{ type: "opened" }])
  await go(`${STREAMS}/people`)
  // The dialog begins with the form for events only if the page has shown one.
  await shows(".type", ["opened"])
  await retryAfterErasure(1)
  await seen("This was already stored as event 1")
  await retryAfterErasure(2, "registered:7")
  await dialog.getByText("It is unknown whether the event was stored: the erased event 2 has its id").waitFor()
  await page.keyboard.press("Escape")
  await register("registered:7")
  await dialog.getByText("was erased and cannot be compared").waitFor()
})

await leave()
