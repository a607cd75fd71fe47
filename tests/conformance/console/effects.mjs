// Tests that each change names its effect and its outcome, and that no form is a dead end.
// `LEAT_URL` is an open server. `LEAT_PYTHON` is Python with the client of S2.

import assert from "node:assert/strict"
import { mkdtempDisposable, readFile } from "node:fs/promises"
import { runPrograms } from "./programs.mjs"
import { client } from "./shared.mjs"
import { step, until } from "./steps.mjs"
import { checkLayout, dialog, leave, page, press, seen, shows, visit } from "./visit.mjs"

const { LEAT_URL: url, LEAT_PYTHON: python } = process.env
const ask = client(url)
const BASIN = "/v1/basins/shop-orders"
const PAGE = "#/basins/shop-orders"
const FOR_EVER = { infinite: {} }
const UNKNOWN = "It is unknown whether this change was made."

const onStream = (method, path, json, headers) =>
  ask(method, `/v1/streams/${path}`, json, { "s2-basin": "shop-orders", ...headers })
const append = (stream, count) =>
  onStream("POST", `${stream}/events`, {
    events: Array.from({ length: count }, () => ({ type: "paid", tags: ["ann"], data: 1 })),
  })
const cardOf = (name) => page.getByRole("region", { name })

/** Creates a paused subscription, so that nothing is sent to its receiver. */
async function subscribe(name, settings) {
  await ask("PUT", `${BASIN}/subscriptions/${name}`, { url: `${url}/unused`, ...settings })
  await ask("PATCH", `${BASIN}/subscriptions/${name}`, { paused: true })
}

async function openStream(name) {
  await visit(`${PAGE}/streams/${name}`)
  await shows(".live", ["Live"])
}

async function confirm(name, label) {
  await dialog.getByLabel("to confirm").fill(name)
  await press(label, dialog)
}

async function enterRetention(days) {
  await dialog.getByLabel(/^Retention/).selectOption("age")
  await dialog.getByLabel("Delete records after", { exact: true }).fill(String(days))
}

await ask("POST", "/v1/basins", { basin: "shop-orders", config: { create_stream_on_append: true } })
await ask("PUT", `${BASIN}/feed`, { history: true, retention_policy: FOR_EVER })
await onStream("PUT", "orders", { retention_policy: FOR_EVER, delete_on_empty: { min_age_secs: 3_600 } })
await subscribe("mailer", { stream: "orders" })
await subscribe("reminders", { stream: "orders", when: "due" })
await subscribe("audit", {})
await append("orders", 20)

// A trim takes effect after ten seconds, which pass during the first steps.
await append("trimmed", 5)
const trimTo3 = { headers: [["", btoa("trim")]], body: btoa("\0\0\0\0\0\0\0\x03") }
await onStream("POST", "trimmed/records", { records: [trimTo3] }, { "s2-format": "base64" })

await step("a move says from the current position how many events it skips or repeats", async () => {
  const mailer = `${BASIN}/subscriptions/mailer`
  const enter = (position) => dialog.getByLabel("Next position").fill(String(position))
  // The card stays at position 0.
  const json = await ask("GET", `${BASIN}/subscriptions`)
  await page.route(/subscriptions\?/, (route) => route.fulfill({ json }))
  await ask("PATCH", mailer, { position: 10 })
  await visit(`${PAGE}/subscriptions`)
  await press("Move…", cardOf("mailer"))
  for (const [position, effect] of [
    [4, "This repeats up to 6 events."],
    [10, "This neither skips nor repeats an event."],
    [12, "This skips up to 2 events."],
  ]) {
    await enter(position)
    await shows("dialog strong", [effect])
  }
  await checkLayout()
  await ask("PATCH", mailer, { position: 15 })
  await press("Move", dialog)
  await dialog.getByText("Nothing was moved").waitFor()
  await shows("dialog strong", ["This repeats up to 3 events."])
  assert.equal((await ask("GET", mailer)).position, 15)
  await press("Move", dialog)
  await dialog.waitFor({ state: "detached" })
  assert.equal((await ask("GET", mailer)).position, 12)
  await press("Move…", cardOf("reminders"))
  await dialog.getByText("A move does not pass a failing timer").waitFor()
  await page.unrouteAll({ behavior: "ignoreErrors" })
})

await step("the form for a subscription of timers says that it changes the retention", async () => {
  await visit(`${PAGE}/subscriptions`)
  await press("New subscription")
  const notice = dialog.getByText("this subscription changes it to “for ever”")
  await dialog.getByLabel(/^Timers/).selectOption("due")
  await notice.waitFor()
  await checkLayout()
  await dialog.getByLabel(/^Timers/).selectOption("arrival")
  await notice.waitFor({ state: "hidden" })
})

await step("a trim and a shorter retention name the subscriptions that lose events", async () => {
  await openStream("orders")
  await press("Trim")
  for (const [first, losses] of [
    [0, []],
    [12, ["reminders up to 12 pending events and waiting timers"]],
    [15, ["mailer up to 3 pending events", "reminders up to 15 pending events and waiting timers"]],
  ]) {
    await dialog.getByLabel("First record to keep").fill(String(first))
    await shows("dialog li", losses)
  }
  await checkLayout()
  await press("Cancel", dialog)
  await press("Configure")
  await enterRetention(1)
  await press("Save", dialog)
  await shows("dialog li", ["mailer up to 8 pending events", "reminders up to 20 pending events and waiting timers"])
  await dialog.getByText("Delete-on-empty spares this stream").waitFor()

  await visit(`${PAGE}/feed`)
  await press("Change retention")
  await enterRetention(1)
  await press("Save", dialog)
  await shows("dialog li code", ["audit"])
})

await step("a shorter retention names delete-on-empty, and its Cancel keeps the form's edits", async () => {
  const emptyFor = dialog.getByLabel("Delete the stream when it was empty for", { exact: true })
  await onStream("PUT", "drafts", { retention_policy: FOR_EVER, delete_on_empty: { min_age_secs: 3_600 } })
  await openStream("drafts")
  await press("Configure")
  await enterRetention(1)
  await dialog.getByText("More settings").click()
  await dialog.getByLabel("Timestamps may lie").check()
  for (const [hours, notices] of [
    ["1", ["Delete-on-empty then deletes the stream itself, once it is empty and has had no append for 1 hour."]],
    ["2", ["Delete-on-empty then deletes the stream itself, once it is empty and has had no append for 2 hours."]],
    ["", []],
  ]) {
    await emptyFor.fill(hours)
    await press("Save", dialog)
    await dialog.getByLabel("to confirm").waitFor()
    await shows("dialog .notice", notices)
    if (hours === "1") await checkLayout()
    await press("Cancel", dialog.last())
  }
  assert.deepEqual((await onStream("GET", "drafts")).retention_policy, FOR_EVER)
  await press("Save", dialog)
  await confirm("drafts", "Shorten")
  await shows("dialog", [])
  const { retention_policy, timestamping } = await onStream("GET", "drafts")
  assert.deepEqual([retention_policy, timestamping.uncapped], [{ age: 86_400 }, true])
})

await step("after a lost response, every change says that its outcome is unknown", async () => {
  const isChange = (request) => request.method() !== "GET" && !request.url().includes("/events/query")
  const named = (name) => () => dialog.getByLabel(/^Name/).fill(name)
  const typed = (name) => () => dialog.getByLabel("to confirm").fill(name)
  await append("lost", 3)
  await ask("PUT", "/v1/stream/chats/lobby", ["hello"])
  await page.route(/\/(v1|ds)\//, (route) => (isChange(route.request()) ? route.abort() : route.fallback()))
  for (const [hash, action, label, fill] of [
    ["", "Create a basin", "Create", named("lost-basin")],
    ["", "Create a bucket", "Create", named("lost-bucket")],
    [PAGE, "Create a stream", "Create", named("new")],
    [PAGE, "Protect", "Protect"],
    [PAGE, "Delete", "Delete", typed("shop-orders")],
    [`${PAGE}/feed`, "Remove the feed", "Remove", typed("shop-orders")],
    [`${PAGE}/streams/lost`, "Trim", "Trim"],
    [`${PAGE}/streams/lost`, "Fence", "Set the token"],
    [`${PAGE}/streams/lost`, "Delete", "Delete", typed("lost")],
    [`${PAGE}/subscriptions`, "Delete", "Delete", typed("audit")],
    ["#/buckets/chats", "Create a stream", "Create", named("new")],
    ["#/buckets/chats/streams/lobby", "Close", "Close it"],
  ]) {
    await visit(hash)
    await page.getByRole("button", { name: action, exact: true }).first().click()
    await fill?.()
    await press(label, dialog)
    await dialog.getByText(UNKNOWN).waitFor()
  }
  await page.unrouteAll({ behavior: "ignoreErrors" })

  // The retry of a creation succeeds, although the first attempt has created the stream.
  await visit(PAGE)
  await press("Create a stream")
  await named("retried")()
  await page.route(/\/v1\/streams$/, (route) => route.fetch().then(() => route.abort()), { times: 1 })
  await press("Create", dialog)
  await dialog.getByText(UNKNOWN).waitFor()
  await press("Create", dialog)
  await shows("h1", ["retried"])
})

await step("a trim takes any number that its field takes, and confirms only a success", async () => {
  await append("numbered", 12)
  await openStream("numbered")
  await press("Trim")
  await dialog.getByLabel("First record to keep").fill("1e1")
  await page.route(/\/records$/, (route) => route.fulfill({ json: { errorType: "Sandbox.Timedout" } }), { times: 1 })
  await press("Trim", dialog)
  await dialog.getByText(UNKNOWN).waitFor()
  await press("Trim", dialog)
  await seen("Trimmed. The records before 10 disappear")
  await seen("Records before 10 are deleted")
})

await step("a stream that requires timestamps takes appends, and a trim or fence does not raise them", async () => {
  await onStream("PUT", "counters", { timestamping: { mode: "client-require", uncapped: true } })
  await openStream("counters")
  await press("Append")
  await dialog.getByLabel("Body").fill("one")
  assert.equal(await dialog.getByLabel(/^Timestamp/).getAttribute("required"), "")
  await dialog.getByLabel(/^Timestamp/).fill("7")
  await checkLayout()
  await press("Copy as…", dialog)
  // Another script may write its program into the current folder at the same time.
  await using folder = await mkdtempDisposable("programs-")
  await runPrograms(page, python, folder.path)
  await dialog.getByLabel(/^Timestamp/).fill("8")
  await press("Append", dialog)
  await seen("Appended record 3")
  await press("Trim")
  await press("Trim", dialog)
  await press("Fence")
  await press("Set the token", dialog)
  await shows(".time", [8, 8, 8, 7, 7, 7])
  await press("Append")
  await dialog.getByLabel(/^Timestamp/).fill("1767225600000000001")
  await press("Append", dialog)
  await shows(".records li:first-child .time", ["1767225600000000001"])
})

await step("a hidden field does not block a form, and a folded one is shown", async () => {
  await visit(PAGE)
  await press("Create a stream")
  await dialog.getByLabel(/^Name/).fill("endless")
  await enterRetention(1.5)
  await dialog.getByLabel(/^Retention/).selectOption("infinite")
  const emptyFor = dialog.getByLabel("Delete the stream when it was empty for", { exact: true })
  await dialog.getByText("More settings").click()
  await emptyFor.fill("1.5")
  await dialog.getByText("More settings").click()
  await press("Create", dialog)
  await emptyFor.fill("")
  await press("Create", dialog)
  await shows("h1", ["endless"])
  assert.deepEqual((await onStream("GET", "endless")).retention_policy, FOR_EVER)
})

await step("a phone has room for a position and its button", async () => {
  await openStream("orders")
  for (const width of [320, 360, 390]) {
    await page.setViewportSize({ width, height: 740 })
    for (const choice of ["time", "seq"]) {
      await page.getByLabel("Show records from").selectOption(choice)
      const edges = (form) => [...form.querySelectorAll(".pair *")].map((part) => part.getBoundingClientRect().right)
      const card = await page.locator("section.card").boundingBox()
      const right = Math.max(...(await page.locator("form.tools").evaluate(edges)))
      assert.ok(right <= card.x + card.width, `${choice} ends at ${right} of ${width} pixels`)
    }
  }
  await page.setViewportSize({ width: 1200, height: 800 })
})

await step("a date before 1970 shows all records, and an invalid position the newest", async () => {
  for (const [address, positions] of [
    ["from=time&at=1960-01-01T00:00", [0, 1, 2]],
    ["from=time&at=1960-01-01T00:00&tag=ann", [0, 1, 2]],
    ["from=time&at=soon", [2, 1, 0]],
    ["from=seq&at=-1", [2, 1, 0]],
  ]) {
    await visit(`${PAGE}/streams/lost?${address}`)
    await shows(".seq", positions)
  }
})

await step("a body is copied as it is shown, and binary data as base64", async () => {
  const records = ["plain", "bell\x07", "\xff\x00"].map((bytes) => ({ body: btoa(bytes) }))
  await onStream("POST", "copied/records", { records }, { "s2-format": "base64" })
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"], { origin: url })
  await openStream("copied")
  for (const position of [0, 1, 2]) await page.locator(`li[data-seq="${position}"] .seq`).click()
  for (const [position, format, expected] of [
    [0, "text", "plain"],
    [0, "hex", `00000000  ${"70 6c 61 69 6e".padEnd(47)}  plain`],
    [1, "text", "bell\x07"],
    [1, "hex", btoa("bell\x07")],
    [2, "text", "/wA="],
  ]) {
    const record = page.locator(`li[data-seq="${position}"]`)
    await record.getByLabel("Format of this body").selectOption(format)
    await press("Copy", record)
    await until(expected, async () => (await page.evaluate(() => navigator.clipboard.readText())) === expected)
  }
})

await step("the forms of Durable Streams explain a taken name, an empty message and a name of dots", async () => {
  const DOTS = "The console cannot use the names “.” and “..”, because browsers remove them from addresses."
  for (const [hash, name, problem] of [
    ["#/buckets/chats", "lobby", "A stream with this name exists already."],
    ["#/buckets/chats", ".", DOTS],
    ["#/buckets/chats", "..", DOTS],
    [PAGE, ".", DOTS],
  ]) {
    await visit(hash)
    await press("Create a stream")
    await dialog.getByLabel(/^Name/).fill(name)
    await press("Create", dialog)
    await shows("dialog .problem", [problem])
  }
  await visit("#/buckets/chats/streams/lobby")
  await shows(".live", ["Live"])
  await press("Append")
  for (const [text, problem] of [
    ["", "Enter at least one message."],
    ["{", "The message is not valid JSON"],
    ["[ ]", "Enter at least one message."],
  ]) {
    await dialog.getByLabel(/^JSON/).fill(text)
    await press("Append", dialog)
    await dialog.getByText(problem).waitFor()
  }
  await visit("#/buckets/chats")
  await press("Create a stream")
  await dialog.getByLabel(/^Name/).fill("...")
  await press("Create", dialog)
  await shows("h1", ["..."])
})

await step("the typed name confirms an erasure whose query names no tag", async () => {
  for (const [index, [query, isForAll]] of [
    ["ann type=paid", false],
    ["bob or type=paid", true],
    ["[]", true],
  ].entries()) {
    const name = `people-${index}`
    await append(name, 1)
    await openStream(name)
    await press("Erase…")
    await dialog.getByLabel(/^Query/).fill(query)
    await press("Preview", dialog)
    await dialog.getByLabel("to confirm").waitFor()
    assert.equal(await dialog.getByText("names no tag").isVisible(), isForAll)
    if (index === 1) await checkLayout()
    const [request] = await Promise.all([page.waitForRequest(/\/erase$/), confirm(name, "Erase")])
    assert.equal(request.postDataJSON().confirm_all ?? false, isForAll)
    await shows(".body", ["erased"])
  }
})

await step("after a trim, a query from an earlier point shows and downloads the remaining events", async () => {
  await until("the trim", async () => (await onStream("GET", "trimmed/events?limit=1")).oldest === 3, 20_000)
  for (const start of ["from=time&at=2020-01-01T00:00", "from=seq&at=1"]) {
    await visit(`${PAGE}/streams/trimmed?tag=ann&${start}`)
    await shows(".seq", [3, 4])
    await seen("Earlier events may have expired or been trimmed.")
    await press("Download…")
    const [file] = await Promise.all([page.waitForEvent("download"), press("Download", dialog)])
    const lines = (await readFile(await file.path(), "utf8")).trim().split("\n")
    assert.deepEqual(
      lines.map((line) => JSON.parse(line).position),
      [3, 4],
    )
    await press("Copy as…")
    await dialog.getByRole("tab", { name: "curl" }).click()
    assert.doesNotMatch(await dialog.locator("pre").textContent(), /from_time|after/)
  }
})

await step("a protection refuses a removal before its confirmation, and keeps its choice about erasures", async () => {
  const protection = () => ask("GET", `${BASIN}/protection`)
  const allowsErasures = dialog.getByLabel("Allow erasures")
  async function protectAgain(decide) {
    await visit(PAGE)
    await press("Lift protection")
    await confirm("shop-orders", "Lift it")
    await dialog.waitFor({ state: "detached" })
    await page.reload()
    await press("Protect")
    await decide()
    await press("Protect", dialog)
    await dialog.waitFor({ state: "detached" })
    assert.deepEqual(await protection(), { protected: true, allows_erasure: true })
  }
  await ask("PUT", `${BASIN}/protection`, { protected: true })
  await openStream("orders")
  for (const [action, removal] of [
    ["Erase…", "erasure"],
    ["Trim", "trim"],
    ["Delete", "deletion"],
  ]) {
    await press(action)
    await seen(`The basin “shop-orders” is protected, and refuses every ${removal}.`)
    assert.equal(await dialog.count(), 0)
  }
  await openStream("orders")
  await press("Configure")
  await enterRetention(1)
  await press("Save", dialog)
  await dialog.getByText("refuses every shorter retention").waitFor()

  await protectAgain(() => allowsErasures.check().then(checkLayout))
  await protectAgain(async () => assert.ok(await allowsErasures.isChecked()))
  await openStream("orders")
  await press("Erase…")
  await dialog.getByLabel(/^Query/).fill("ann")
  await press("Preview", dialog)
  await confirm("orders", "Erase")
  await seen("Erased 20 records")
})

await leave()
