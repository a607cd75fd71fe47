// Tests the search, columns, tags and downloads. `LEAT_PROGRAM` is Leat, and `LEAT_FOLDER` the store of `LEAT_URL`.

import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { readFile } from "node:fs/promises"
import { client } from "./shared.mjs"
import { step } from "./steps.mjs"
import { checkFirstScreen, checkLayout, dialog, go, leave, page, press, seen, shows } from "./visit.mjs"

const { LEAT_URL: url, LEAT_PROGRAM: program, LEAT_FOLDER: folder } = process.env
const ask = client(url)
const leat = (words, input) =>
  execFileSync(program, [...words, "--store", `file://${folder}`], { input, encoding: "utf8", stdio: "pipe" })
const store = (stream, lines) =>
  leat(["import", "shop-orders", stream], lines.map((line) => JSON.stringify(line)).join("\n"))
const searchField = page.getByLabel("Search bodies and headers")

async function find(text) {
  await searchField.fill(text)
  await searchField.press("Enter")
}

async function downloaded(from = "", last = "") {
  await press("Download…")
  await dialog.getByLabel("From").fill(from)
  await dialog.getByLabel("Up to").fill(last)
  const [file] = await Promise.all([page.waitForEvent("download"), press("Download", dialog)])
  return readFile(await file.path(), "utf8")
}

// The stream begins where a trim would have left it.
const FIRST = 900_000
store(
  "long",
  Array.from({ length: 2_100 }, (_, index) => ({
    seq_num: FIRST + index,
    headers: [["type", index % 14 ? "Paid" : "Refunded"]],
    body: { city: index % 1_000 ? "Oslo" : "Århus?" },
  })),
)
// One of these records is dated to the year 9999.
await ask("PATCH", "/v1/basins/shop-orders", { default_stream_config: { timestamping: { uncapped: true } } })
store("odd", [
  {
    body: '\ufeffmark\n\u001b"',
    headers: [
      ["type", "<b>bold</b>"],
      ["type", "twice"],
    ],
  },
  { body: "zero\0" },
  { body: "/w==", body_encoding: "base64", headers: [["/w==", "YQ=="]], headers_encoding: "base64" },
  { body: "", timestamp: "1767225600000000001" },
])

await step("a search covers the whole stream, and has an address", async () => {
  await go("#/basins/shop-orders/streams/long")
  await find("åRHUS?")
  await seen("3 records found in the whole stream")
  await page.reload()
  await shows(".seq", [FIRST + 2_000, FIRST + 1_000, FIRST])
})

await step("a search with many results continues without a gap, and ends with its text", async () => {
  await find("type: refunded")
  await press("Search earlier records")
  await shows(
    ".seq",
    Array.from({ length: 150 }, (_, index) => FIRST + 14 * (149 - index)),
  )
  await searchField.fill("")
  await shows(".records li:first-child .seq", [FIRST + 2_099])
  await shows(".live", ["Live"])
})

await step("a follower outlasts the 409 of a platform, and an error names its page without markup", async () => {
  const headers = { "content-type": "text/html", "lambda-web-error-type": "Platform.RevisionNotActive" }
  const refuse = (route) => route.fulfill({ status: 409, headers, body: "<html><h1>409 Conflict</h1></html>" })
  const liveRead = /seq_num=902100&clamp/
  const responseWith = (status) => page.waitForResponse((got) => liveRead.test(got.url()) && got.status() === status)
  await page.route(liveRead, refuse, { times: 1 })
  await Promise.all([responseWith(409), responseWith(200), page.reload()])
  await shows(".live", ["Live"])
  await page.route(/seq_num=900100/, refuse, { times: 1 })
  await find("Århus?")
  await seen("A gateway responded with status 409 (Platform.RevisionNotActive)")
})

await step("a failed search says so, and can continue", async () => {
  await page.route(
    /seq_num=900100/,
    (route) => route.fulfill({ status: 503, json: { message: "the store is away" } }),
    { times: 1 },
  )
  await find("Århus")
  await seen("The store is away")
  await seen("1 record found from number 901,100 on")
  await press("Search earlier records")
  await seen("3 records found in the whole stream")
})

await step("a download can be limited to a range and to the results", async () => {
  const lines = (await downloaded("900001", "902000")).trim().split("\n")
  assert.deepEqual(
    lines.map((line) => JSON.parse(line).seq_num),
    [FIRST + 1_000, FIRST + 2_000],
  )
})

await step("a header is a column in all streams of the basin", async () => {
  await page.getByLabel("Header column").selectOption("type")
  await shows(".column", ["Paid", "Paid", "Refunded"])
  await checkLayout()
  await go("#/basins/shop-orders/streams/odd")
  await shows(".column", ["", "", "", "<b>bold</b>, twice"])
  const longName = "tenant/".repeat(70)
  store(longName, [{ headers: [["type", "Paid"]], body: "first" }])
  await go(`#/basins/shop-orders/streams/${encodeURIComponent(longName)}`)
  await shows(".column", ["Paid"])
  await checkFirstScreen()
})

await step("a download has the same bytes as an export", async () => {
  await ask("PUT", "/v1/stream/chats/lobby", [{ text: "hi" }, { text: "ho" }])
  for (const [kind, container, name] of [
    ["basins", "shop-orders", "odd"],
    ["basins", "shop-orders", "long"],
    ["buckets", "chats", "lobby"],
  ]) {
    await go(`#/${kind}/${container}/streams/${name}`)
    await shows("h1", [name])
    assert.equal(await downloaded(), leat(["export", ...(kind === "buckets" ? ["--bucket"] : []), container, name]))
  }
})

await step("a download of events can begin before a stream whose pages hide its late start", async () => {
  // A feed that was built again has such pages.
  await page.route(/\/events\/query/, async (route) => {
    const response = await route.fetch()
    await route.fulfill({ response, body: (await response.text()).replace(`"oldest":${FIRST},"h`, '"oldest":0,"h') })
  })
  await go("#/basins/shop-orders/streams/long?type=Refunded")
  await shows(".records li:first-child .seq", [FIRST + 2_086])
  for (const [from, expected] of [
    [1, [FIRST, FIRST + 14]],
    [FIRST, [FIRST, FIRST + 14]],
    [FIRST + 1, [FIRST + 14]],
  ]) {
    const lines = (await downloaded(String(from), String(FIRST + 20))).trim().split("\n")
    assert.deepEqual(
      lines.map((line) => JSON.parse(line).position),
      expected,
    )
  }
  await page.unrouteAll({ behavior: "ignoreErrors" })
})

const STUDENT = "student:<b>a&b?</b> #1"
const follow = (name) => page.getByRole("link", { name, exact: true }).first().click()

await step("rows show types and tags, and a tag leads to the history of its entity", async () => {
  await ask("POST", "/v1/basins", { basin: "my-school", config: { create_stream_on_append: true } })
  await ask("PUT", "/v1/basins/my-school/feed", { history: false, retention_policy: { infinite: {} } })
  const append = (stream, events) =>
    ask("POST", `/v1/streams/${stream}/events`, { events }, { "s2-basin": "my-school" })
  await append("courses", [
    { type: "<i>registered</i>", tags: [STUDENT], data: {} },
    { type: "planned", tags: ["course:c1"], data: {} },
    { type: "subscribed", tags: ["course:c1", STUDENT], data: { seat: 3 } },
  ])
  await append("fees", [{ type: "paid", tags: [STUDENT], data: {} }])
  await go("#/basins/my-school/streams/courses")
  await shows(".type", ["subscribed", "planned", "<i>registered</i>"])
  await shows(".tag", ["course:c1", STUDENT, "course:c1", STUDENT])
  await checkFirstScreen()
  await checkLayout()
  await follow(STUDENT)
  await shows(".seq", [2, 0])
  await page.reload()
  await shows(".body", ['{"seat":3}', "{}"])
  await checkLayout()
})

await step("a tag in a feed leads to its events in all streams", async () => {
  await go("#/basins/my-school/feed?prefix=fees")
  await follow(STUDENT)
  await shows(".events li > a", ["fees"])
  await shows(".type", ["paid"])
  await go(`#/basins/my-school/feed?${new URLSearchParams({ tag: STUDENT })}`)
  await shows(".events li > a", ["fees", "courses", "courses"])
  await checkFirstScreen()
  await checkLayout()
})

await step("records are erased by type, tag and number, after a preview", async () => {
  const confirm = async (preview) => {
    await shows("dialog strong", [preview])
    await checkLayout()
    await page.getByLabel("to confirm").fill("courses")
    await press("Erase", dialog)
  }
  await go(`#/basins/my-school/streams/courses?${new URLSearchParams({ tag: STUDENT })}`)
  await press("Erase…")
  await press("Preview", dialog)
  await shows("dialog strong", ["This erases 2 records and 2 copies for good."])
  await shows(".tally li", ["<i>registered</i> 1", "subscribed 1", "course:c1 1"])
  await press("Cancel", dialog)

  const tags = Object.fromEntries(
    Array.from({ length: 100 }, (_, index) => [`account:${"x".repeat(200)}${index}`, index + 1]),
  )
  const answer = {
    records: 5_050,
    copies: 0,
    searched: 9_000,
    is_complete: false,
    types: { paid: 9 },
    has_more_types: true,
    other_tags: tags,
    has_more_tags: true,
  }
  await page.route(/\/erase$/, (route) => route.fulfill({ json: answer }), { times: 1 })
  await press("Erase…")
  await press("Preview", dialog)
  await seen("There are more tags than these.")
  await seen("There are more types than these.")
  await shows(".tally li:first-child .number", [9, 100])
  await checkLayout()
  await press("Cancel", dialog)

  await press("Erase…")
  await dialog.getByLabel(/^Query/).fill(`${JSON.stringify(STUDENT)} type=<i>registered</i>`)
  await press("Preview", dialog)
  await confirm("This erases 1 record and 1 copy for good.")
  await shows(".body", ['{"seat":3}', "erased"])
  await press("Erase…")
  await press("Preview", dialog)
  await confirm("This erases 1 record and 1 copy for good.")
  await shows(".body", ["erased", "erased"])
  await page.getByLabel("Query by tag and type").fill("")
  await shows(".body", ["erased", "{}", "erased"])
  await press("Erase…")
  await dialog.getByLabel("Select records").selectOption("positions")
  await dialog.getByLabel(/^Numbers/).fill("0-1")
  await press("Preview", dialog)
  await shows("dialog .problem", ["Enter whole numbers, with commas or spaces between them."])
  await dialog.getByLabel(/^Numbers/).fill("0, 1")
  await press("Preview", dialog)
  await confirm("This erases 1 record and 1 copy for good.")
  await shows(".body", ["erased", "erased", "erased"])
})

await step("only a sweeper that is on time is green", async () => {
  await go("#/store")
  for (const [lag, colour, text] of [
    [3_600, "warn", "1 hour late"],
    [86_400, "bad", "1 day late"],
    [300, "good", "on time"],
  ]) {
    await page.route(`${url}/metrics`, (route) => route.fulfill({ body: `leat_sweep_lag_seconds ${lag}\n` }))
    await page.reload()
    await shows(`.tile:has-text("Sweeper") .${colour}`, [text])
  }
})

await step("a server that has not swept claims nothing about the sweeper", async () => {
  await page.route(`${url}/metrics`, (route) => route.fulfill({ body: "leat_memory_held_bytes 0\n" }))
  await page.reload()
  await shows('.tile:has-text("Sweep") strong', ["no sweep by this server yet"])
})

await leave()
