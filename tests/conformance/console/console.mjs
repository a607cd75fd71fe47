// Tests the web console in Chromium, with an open server at `LEAT_URL` and one with a root token at `LEAT_CLOSED_URL`.
// `LEAT_FOLDER` is the store of the open one.
//
// `LEAT_PYTHON` and `LEAT_PYTHON_DS` are Python with the client of S2 and that of Durable Streams. When the script prints
// "replace the server", the test does so and then writes a line to stdin.

import assert from "node:assert/strict"
import { createRequire } from "node:module"
import { copyFile, readdir } from "node:fs/promises"
import http from "node:http"
import { createInterface } from "node:readline"
import { checkChartsOverTime, checkLabels } from "./charts.mjs"
import { runPrograms } from "./programs.mjs"
import { client, launch, load, many } from "./shared.mjs"
import { finish, step, until, watchdog } from "./steps.mjs"

const { LEAT_URL: url, LEAT_CLOSED_URL: closed, LEAT_CLOSED_TOKEN: root } = process.env
const axe = createRequire(import.meta.url).resolve("axe-core/axe.min.js")
const STREAMS = Number(process.env.N ?? 10_000)
const WAIT_MS = 20_000

watchdog(480_000)

const ask = client(url)
const askClosed = client(closed, root)
const answers = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
const basin = { "s2-basin": "shop-orders" }
const append = (stream, records, more = {}) =>
  ask("POST", `/v1/streams/${encodeURIComponent(stream)}/records`, { records, ...more }, basin)

const browser = await launch()
const context = await browser.newContext({ viewport: { width: 1200, height: 800 } })
const page = await context.newPage()
page.setDefaultTimeout(WAIT_MS)
const uncaught = []
const asked = []
const refused = []
page.on("pageerror", (error) => uncaught.push(error))
page.on("request", (request) => asked.push(request.url()))
page.on("console", (message) => /Content Security Policy|TrustedHTML/.test(message.text()) && refused.push(message.text()))

const go = async (hash, at = url) => {
  await page.goto("about:blank")
  await page.goto(`${at}/${hash}`)
}
const press = (name, within = page) => within.getByRole("button", { name, exact: true }).click()
const dialog = page.getByRole("dialog")
const fill = (label, text) => dialog.getByLabel(label).fill(text)
const seen = (text) => page.getByText(text).first().waitFor()
const numbers = () => page.$$eval(".records li", (items) => items.map((item) => Number(item.dataset.seq)))
const shows = (what, isSo) => until(what, isSo, WAIT_MS)
const closeDialog = () => page.keyboard.press("Escape")

const { LEAT_PYTHON: python, LEAT_PYTHON_DS: pythonDs } = process.env

/** The page has no known obstacle for people who use assistive technology. */
async function isAccessible(name) {
  // The policy of the page refuses scripts that do not come from its server, but not those of the debugger.
  const { readFile } = await import("node:fs/promises")
  await page.evaluate(await readFile(axe, "utf8"))
  const found = await page.evaluate(() => window.axe.run(document, { runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"] }))
  assert.deepEqual(found.violations.map(({ id, nodes }) => `${name}: ${id}: ${nodes.map((node) => `${node.html.slice(0, 200)} ${node.failureSummary}`).join("\n")}`), [])
  assert.ok(found.passes.length > 10, "the checks ran")
}

await step("a browser gets the console, and curl a text", async () => {
  const get = async (accept) => (await fetch(url, { headers: { accept } })).headers.get("content-type")
  assert.equal(await get("text/html,application/xhtml+xml,*/*;q=0.8"), "text/html; charset=utf-8")
  assert.equal(await get("*/*"), "text/plain; charset=utf-8")
})

await step("an empty store says what to do", async () => {
  await go("")
  await seen("No basins yet")
  await seen("No Durable Streams yet")
  await isAccessible("empty store")
})

await step("a basin and a stream can be created with the keyboard", async () => {
  await page.getByRole("button", { name: "Create a basin" }).last().focus()
  await page.keyboard.press("Enter")
  await dialog.waitFor()
  await page.keyboard.type("short")
  await page.keyboard.press("Enter")
  assert.ok(await dialog.isVisible(), "the browser checks the name")
  await fill("Name", "shop-orders")
  await isAccessible("form for a basin")
  await page.keyboard.press("Enter")
  await seen("No streams yet")
  const defaults = { delete_on_empty: { min_age_secs: 3_600 } }
  await ask("PATCH", "/v1/basins/shop-orders", { default_stream_config: defaults })
  await press("Create a stream", page.locator(".empty"))
  await dialog.waitFor()
  await page.keyboard.type("order-42")
  await dialog.getByLabel(/^Retention/).selectOption("infinite")
  await page.keyboard.press("Enter")
  await seen("No records")
  const config = await ask("GET", "/v1/streams/order-42", undefined, basin)
  assert.deepEqual(config.retention_policy, { infinite: {} })
  assert.deepEqual(config.delete_on_empty, defaults.delete_on_empty, "the rest comes from the basin")
})

await step("one record or many can be appended, with headers and conditions", async () => {
  await press("Append")
  await fill("Body", '{"event":"created","id":12345678901234567890}')
  await dialog.getByText("Headers").click()
  await fill("One per line", "source: checkout")
  await press("Append", dialog)
  await shows("the record", async () => (await numbers()).length === 1)
  await press("Append")
  await fill("Body", "paid\npacked\nshipped")
  await dialog.getByLabel("Each line").check()
  await dialog.getByText("Conditions").click()
  await fill("Only if the next sequence number is", "7")
  await press("Append", dialog)
  await dialog.getByText("Nothing was stored: the next sequence number is 1.").waitFor()
  await fill("Only if the next sequence number is", "1")
  await press("Append", dialog)
  await shows("all records, the newest first", async () => (await numbers()).join() === "3,2,1,0")
})

await step("a body is shown as folded JSON with exact numbers, as text and in hex", async () => {
  await page.locator('li[data-seq="0"] .line').click()
  await seen("12345678901234567890")
  await seen("checkout")
  await isAccessible("open record")
  await page.getByLabel("Format of this body").selectOption("hex")
  await seen("00000000  7b 22 65 76")
  await page.locator('li[data-seq="0"] .line').click()
  await append("order-42", [{ body: "after" }])
  await seen("after")
})

await step("stored content is text, never part of the page", async () => {
  const attack = `<img src=x onerror="window.attacked=1"><script>window.attacked=1</script>`
  await ask("POST", "/v1/streams", { stream: attack }, basin)
  await append(attack, [{ body: attack, headers: [[attack, attack]] }, { body: JSON.stringify({ [attack]: attack }) }])
  await go("#/basins/shop-orders")
  await page.getByRole("link", { name: attack }).click()
  for (const seq of [0, 1]) await page.locator(`li[data-seq="${seq}"] .line`).click()
  await page.waitForTimeout(200)
  assert.equal(await page.evaluate(() => window.attacked), undefined)
  assert.equal(await page.locator("main img, main script").count(), 0)
  // If a script tried to parse a text as HTML, the browser would refuse.
  const parsed = await page.evaluate(() => {
    try {
      document.body.innerHTML = "<b>x</b>"
      return "parsed"
    } catch (error) {
      return error.name
    }
  })
  assert.equal(parsed, "TypeError")
  refused.length = 0
  const policy = (await fetch(`${url}/v1/basins`)).headers.get("content-security-policy")
  assert.equal(policy, "sandbox; default-src 'none'")
})

await step("records from a number, a time and the start are shown in order", async () => {
  await ask("POST", "/v1/streams", { stream: "long" }, basin)
  const at = new Date("2026-01-02T03:04:05").getTime()
  for (let part = 0; part < 3; part++) {
    await append("long", Array.from({ length: 200 }, (_, index) => ({ body: `r${200 * part + index}`, timestamp: at + 1000 * (200 * part + index) })))
  }
  await go("#/basins/shop-orders/streams/long")
  await shows("the newest", async () => (await numbers())[0] === 599)
  await press("Load earlier records")
  await shows("earlier ones", async () => (await numbers()).at(-1) === 400)
  const from = page.getByLabel("Show records from")
  await from.selectOption("seq")
  await page.getByRole("spinbutton", { name: "Sequence number" }).fill("250")
  await page.keyboard.press("Enter")
  await shows("from 250 on", async () => (await numbers())[0] === 250 && (await numbers()).length === 100)
  await press("Load more records")
  await shows("more", async () => (await numbers()).at(-1) === 449)
  await press("Load earlier records")
  await shows("earlier ones", async () => (await numbers())[0] === 150)
  await page.reload()
  await shows("the same after a reload", async () => (await numbers())[0] === 250)
  await from.selectOption("time")
  await page.getByLabel("Time", { exact: true }).fill("2026-01-02T03:06:05")
  await page.keyboard.press("Enter")
  await shows("from the time on", async () => (await numbers())[0] === 120)
  await from.selectOption("start")
  await shows("from the start", async () => (await numbers())[0] === 0)
  await from.selectOption("newest")
  await shows("the newest again", async () => (await numbers())[0] === 599)
})

await step("a stream that gets 1,000 records a second is followed, and can be paused", async () => {
  await ask("POST", "/v1/streams", { stream: "sensor" }, basin)
  await go("#/basins/shop-orders/streams/sensor")
  await seen("No records")
  const stop = load((records) => append("sensor", records), 1_000)
  for (const count of [1_000, 3_000, 5_000]) {
    await shows(`record ${count} while more arrive`, async () => (await numbers())[0] >= count)
  }
  await shows("a rate near 1,000", async () => {
    const rate = Number((await page.locator(".facts div", { hasText: "Rate" }).locator("dd").textContent()).replace(/\D/g, ""))
    return rate > 300 && rate < 1_500
  })
  await page.keyboard.press("p")
  await page.getByText(/^Paused, [\d,]+ new/).waitFor()
  const held = await numbers()
  await page.waitForTimeout(500)
  assert.deepEqual(await numbers(), held)
  await press("Resume")
  await stop()
  const last = (await ask("GET", "/v1/streams/sensor/records/tail", undefined, basin)).tail.seq_num - 1
  await shows("the last record", async () => (await numbers())[0] === last)
  const list = await numbers()
  assert.ok(list.length <= 200)
  assert.deepEqual(list, list.map((_, index) => last - index), "no gaps and no repeats")
})

await step("the page continues when the server is replaced", async () => {
  console.log("replace the server")
  await answers.next()
  await append("sensor", [{ body: "from the next server" }])
  await seen("from the next server")
  await page.getByText("Live", { exact: true }).waitFor()
})

await step("a stream can be configured, fenced and trimmed", async () => {
  await go("#/basins/shop-orders/streams/order-42")
  await press("Configure")
  await dialog.getByLabel(/^Retention/).selectOption("age")
  await dialog.getByLabel("Delete records after", { exact: true }).fill("2")
  await press("Save", dialog)
  await fill("to confirm", "order-42")
  await press("Shorten", dialog)
  await page.locator(".facts div", { hasText: "Retention" }).getByText("2 days").waitFor()
  await press("Fence")
  await fill("New fencing token", "writer-1")
  await press("Set the token", dialog)
  await seen("Appends need the fencing token “writer-1”")
  await page.getByText("fenced", { exact: true }).waitFor()
  await press("Trim")
  await fill("First record to keep", "3")
  await press("Trim", dialog)
  await seen("Records before 3 are deleted")
  await page.locator(".facts").getByText("Stored records", { exact: true }).waitFor()
})

await step("the programs for curl, TypeScript and Python work", async () => {
  await go("#/basins/shop-orders/streams/long?from=seq&at=590")
  await press("Copy as…")
  for (const text of await runPrograms(page, python)) assert.match(text, /r590[\s\S]*r599/)
  await go("#/basins/shop-orders")
  await press("Copy as…")
  for (const text of await runPrograms(page, python)) assert.match(text, /order-42/)
  await ask("POST", "/v1/streams", { stream: "it's" }, basin)
  await go("#/basins/shop-orders/streams/it's")
  await press("Append")
  await fill("Body", `it's "quoted" \\ größer`)
  await dialog.getByText("Headers").click()
  await fill("One per line", "by: hand")
  await press("Copy as…", dialog)
  await runPrograms(page, python)
  const { records } = await ask("GET", "/v1/streams/it's/records?seq_num=0", undefined, basin)
  assert.deepEqual(records.map(({ body, headers }) => [body, headers]), Array(3).fill([`it's "quoted" \\ größer`, [["by", "hand"]]]))
  await ask("PUT", "/v1/stream/documents/notes")
  await ask("POST", "/v1/stream/documents/notes", [{ note: 1 }])
  await go("#/buckets/documents/streams/notes")
  await press("Copy as…")
  for (const text of await runPrograms(page, pythonDs)) assert.match(text, /"note":\s*1/)
})

await step("an encrypted stream is written and read with its key", async () => {
  await ask("POST", "/v1/basins", { basin: "secret-basin", config: { stream_cipher: "aes-256-gcm" } })
  const inSecrets = { "s2-basin": "secret-basin" }
  await ask("POST", "/v1/streams", { stream: "s" }, inSecrets)
  await go("#/basins/secret-basin/streams/s")
  await seen("This stream is encrypted")
  await press("Enter its key")
  await press("Make a new key", dialog)
  const key = await dialog.getByLabel("Key").inputValue()
  await press("Use this key", dialog)
  await seen("No records")
  await press("Append")
  await fill("Body", "a secret")
  await press("Append", dialog)
  await seen("a secret")
  const read = (key) => fetch(`${url}/v1/streams/s/records?seq_num=0`, { headers: { ...inSecrets, "s2-encryption-key": key } })
  assert.equal((await (await read(key)).json()).records[0].body, "a secret")
  assert.equal((await read("x".repeat(43))).status, 400)
  await press("Copy as…")
  assert.ok(!(await dialog.locator("pre").textContent()).includes(key), "programs do not contain the key")
  process.env.LEAT_KEY = key
  for (const text of await runPrograms(page, python)) assert.match(text, /a secret/)
  await page.reload()
  await seen("This stream is encrypted")
})

await step("a basin shows its use and cost", async () => {
  await go("#/basins/shop-orders")
  await page.getByText("Usage and cost").click()
  await page.getByRole("img", { name: /^Appends in 24 hours\. .*latest [\d,]+/ }).waitFor()
  await checkLabels(page, "basin")
  await isAccessible("basin")
})

await step("Durable Streams can be created, followed, described and closed", async () => {
  await go("")
  await page.getByRole("button", { name: "Create a bucket" }).first().click()
  await fill("Name", "chat-rooms")
  await press("Create", dialog)
  await press("Create a stream", page.locator(".empty"))
  await fill("Name", "lobby/1")
  await dialog.getByLabel("Time to live (TTL)", { exact: true }).waitFor()
  await press("Create", dialog)
  await seen("No records")
  await press("Append")
  await fill("JSON", '[{"say":"hello"},{"say":"world"}]')
  await press("Append", dialog)
  await shows("both messages", async () => (await numbers()).join() === "1,0")
  const path = "/v1/stream/chat-rooms/lobby%2F1"
  await ask("POST", path, { say: "once" }, { "producer-id": "worker-1", "producer-epoch": "0", "producer-seq": "0" })
  await seen('{"say":"once"}')
  await ask("PUT", "/v1/stream/chat-rooms/copy", undefined, { "stream-forked-from": path })
  await go("#/buckets/chat-rooms/streams/lobby%2F1")
  await seen("worker-1")
  await isAccessible("Durable Stream")
  await page.getByRole("link", { name: "copy", exact: true }).click()
  await seen("Forked from")
  await page.getByRole("link", { name: "lobby/1" }).click()
  await press("Close")
  await press("Close it", dialog)
  await page.getByText("closed", { exact: true }).waitFor()
  await ask("PUT", "/v1/stream/chat-rooms/text", undefined, { "content-type": "text/plain" })
  for (const body of ["a", "b"]) {
    const sent = await fetch(`${url}/v1/stream/chat-rooms/text`, { method: "POST", headers: { "content-type": "text/plain" }, body })
    assert.equal(sent.status, 204)
  }
  await go("#/buckets/chat-rooms/streams/text")
  await shows("each message on its own", async () => (await numbers()).length === 2)
})

await step("a stream and a basin are deleted only after their names were typed", async () => {
  await go("#/basins/shop-orders/streams/long")
  await press("Delete")
  await fill("Type", "short")
  await press("Delete", dialog)
  await dialog.getByText("This is not the name.").waitFor()
  await fill("Type", "long")
  await press("Delete", dialog)
  await page.getByRole("link", { name: "order-42" }).waitFor()
  assert.equal(await page.getByRole("link", { name: "long", exact: true }).count(), 0)
  await press("Delete")
  await fill("Type", "shop-orders")
  await press("Delete", dialog)
  await page.getByRole("heading", { name: "Buckets" }).waitFor()
  const { basins } = await ask("GET", "/v1/basins?prefix=shop-orders")
  assert.ok(basins.every(({ deleted_at: at }) => at !== null))
})

await step("the page of the store explains its metrics, and its charts are legible at any age", async () => {
  await go("#/store")
  await page.getByText("available").waitFor()
  await page.getByRole("img", { name: /^Requests to the store\. reads: latest/ }).waitFor()
  await page.getByRole("img", { name: /^Requests in 30 days/ }).waitFor()
  await isAccessible("store")
  await checkChartsOverTime(browser, url)
})

await step("a server with a token asks for it and keeps it until the tab is closed", async () => {
  await go("#/access", closed)
  await page.getByLabel("Token").fill("wrong-token-0123456789")
  await press("Sign in")
  await seen(/The token is wrong/)
  await isAccessible("sign-in")
  await page.getByLabel("Token").fill(root)
  await press("Sign in")
  await seen("No access tokens")
  await page.reload()
  await seen("No access tokens")
  const other = await context.newPage()
  await other.goto(closed)
  await other.getByRole("heading", { name: "Sign in" }).waitFor()
  await other.close()
})

await step("10,000 streams are listed in pages and found by their prefix", async () => {
  await askClosed("POST", "/v1/basins", { basin: "many-streams" })
  const name = (number) => `stream-${String(number).padStart(5, "0")}`
  await many(STREAMS, (number) => askClosed("POST", "/v1/streams", { stream: name(number) }, { "s2-basin": "many-streams" }))
  await go("#/basins/many-streams", closed)
  const names = () => page.$$eval("tbody tr", (rows) => rows.map((row) => row.dataset.name))
  await shows("the first page", async () => (await names())[0] === name(0) && (await names()).length === 50)
  await press("Next")
  await shows("the second page", async () => (await names())[0] === name(50))
  await press("Next")
  await shows("the third page", async () => (await names())[0] === name(100))
  await press("Previous")
  await shows("the second page again", async () => (await names())[0] === name(50))
  await page.keyboard.press("/")
  await page.keyboard.type("stream-0987")
  await shows("those with the prefix", async () => (await names()).join() === Array.from({ length: 10 }, (_, index) => name(9870 + index)).join())
  await isAccessible("list of streams")
  await page.keyboard.type("x")
  await seen("No streams have the prefix")
})

await step("a token is issued, shown once, limited and revoked", async () => {
  await askClosed("POST", "/v1/streams/stream-00001/records", { records: [{ body: "visible" }] }, { "s2-basin": "many-streams" })
  await go("#/access", closed)
  await press("Issue a token")
  await fill(/^Id/, "reader")
  await fill("Text for Streams", "stream-00001")
  await isAccessible("form for a token")
  await press("Issue", dialog)
  const secret = await dialog.locator("pre").textContent()
  assert.ok(secret.length > 20)
  await press("Done", dialog)
  await seen("Records: read")
  assert.deepEqual(await page.locator(".tokens th").allTextContents(), ["Id", "Scope", "Permissions", "Expires", "Action"])
  await page.getByText(secret).waitFor({ state: "detached" })

  const limited = await (await browser.newContext()).newPage()
  await limited.goto(closed)
  await limited.getByLabel("Token").fill(secret)
  await limited.getByRole("button", { name: "Sign in" }).click()
  await limited.getByText("Your token cannot list basins.").waitFor()
  await limited.locator("details").getByLabel("Name").fill("many-streams")
  await limited.locator("details").getByLabel("Stream").fill("stream-00001")
  await limited.getByRole("button", { name: "Open" }).click()
  await limited.getByText("visible").waitFor()

  await page.getByRole("button", { name: "Revoke reader" }).click()
  await fill("Type", "reader")
  await press("Revoke", dialog)
  await seen("No access tokens")
  await limited.reload()
  await limited.getByRole("heading", { name: "Sign in" }).waitFor()
  await limited.context().close()
})

await step("a link lets a page without a token follow a stream", async () => {
  await go("#/access", closed)
  const form = page.locator("form.inline")
  await form.getByRole("textbox", { name: "Name" }).fill("many-streams")
  await form.getByRole("textbox", { name: "Stream" }).fill("stream-00001")
  await press("Sign a link")
  const link = await dialog.locator("pre").textContent()
  const body = await page.evaluate(
    (link) =>
      new Promise((resolve, reject) => {
        const events = new EventSource(link)
        events.addEventListener("batch", ({ data }) => (events.close(), resolve(JSON.parse(data).records[0].body)))
        events.addEventListener("error", reject)
      }),
    link,
  )
  assert.equal(body, "visible")
})

await step("the console works below a path of a gateway", async () => {
  const gateway = http.createServer((request, response) => {
    const path = request.url.replace(/^\/stage/, "")
    assert.notEqual(path, request.url)
    const { hostname, port } = new URL(url)
    const headers = { ...request.headers, host: `${hostname}:${port}` }
    const upstream = http.request({ hostname, port, path, method: request.method, headers }, (answer) => {
      response.writeHead(answer.statusCode, answer.headers)
      answer.pipe(response)
    })
    // The page ends a request when it shows something else.
    upstream.on("error", () => response.destroy())
    response.on("close", () => upstream.destroy())
    request.pipe(upstream)
  })
  await new Promise((resolve) => gateway.listen(0, "127.0.0.1", resolve))
  await go("stage/#/buckets/chat-rooms/streams/text", `http://127.0.0.1:${gateway.address().port}`)
  await shows("the messages", async () => (await numbers()).length === 2)
})

const rowOf = (name) => page.locator(`tr[data-name="${name}"]`)

await step("lists and forms say how long records are kept", async () => {
  await ask("POST", "/v1/basins", { basin: "kept-basin" })
  await ask("POST", "/v1/streams", { stream: "week" }, { "s2-basin": "kept-basin" })
  await go("#/basins/kept-basin")
  await rowOf("week").getByText("7 days").waitFor()
  for (const [retention_policy, text] of [[null, "7 days (default)"], [{ age: 2_592_000 }, "30 days (default)"]]) {
    await ask("PATCH", "/v1/basins/kept-basin", { default_stream_config: { retention_policy } })
    await press("Create a stream")
    assert.equal(await dialog.getByLabel(/^Retention/).locator("option:checked").textContent(), text)
    await closeDialog()
  }
  await go("")
  await rowOf("kept-basin").getByText("30 days").waitFor()
  await press("Create a basin")
  await fill("Name", "event-basin")
  assert.equal(await dialog.getByLabel(/^Retention/).locator("option:checked").textContent(), "7 days (default)")
  await dialog.getByLabel(/^Retention/).selectOption({ label: "for ever, as an event store needs" })
  await press("Create", dialog)
  await seen("No streams yet")
  assert.deepEqual((await ask("GET", "/v1/basins/event-basin")).default_stream_config.retention_policy, { infinite: {} })
})

await step("names that differ only in what cannot be seen look different", async () => {
  const names = [["a b", "a b"], ["a  b", "a␣␣b"], [" a b ", "␣a b␣"], ["a\u00a0b", "a⟨U+00A0⟩b"], ["a b\u200b\n", "a b⟨U+200B⟩⟨U+000A⟩"], ["é👩‍💻", "é👩‍💻"]]
  for (const [stream] of names) await ask("POST", "/v1/streams", { stream }, { "s2-basin": "event-basin" })
  await page.reload()
  for (const [, name] of names) await page.getByRole("link", { name, exact: true }).waitFor()
  await page.getByRole("link", { name: "␣a b␣" }).click()
  await page.getByRole("heading", { name: "␣a b␣" }).waitFor()
})

await step("a protected basin or bucket is marked, and cannot be deleted", async () => {
  for (const [kind, name] of [["basins", "kept-basin"], ["buckets", "chat-rooms"]]) {
    await go(`#/${kind}/${name}`)
    await press("Protect")
    await press("Protect", dialog)
    await dialog.waitFor({ state: "detached" })
    assert.equal(await page.getByText("delete their records by default after 30 days").count(), kind === "basins" ? 1 : 0)
    await press("Delete")
    await seen(`“${name}” is protected, and refuses every deletion`)
    assert.equal(await dialog.count(), 0)
    await go("")
    await rowOf(name).getByText("protected").waitFor()
  }
  await go("#/basins/kept-basin")
  await press("Lift protection")
  await fill("to confirm", "kept-basin")
  await press("Lift it", dialog)
  await dialog.waitFor({ state: "detached" })
  assert.deepEqual(await ask("GET", "/v1/basins/kept-basin/protection"), { protected: false })
})

await step("damage is shown with the way to repair it", async () => {
  const folder = process.env.LEAT_FOLDER
  const damage = (key) => copyFile(`${folder}/meta/store`, `${folder}/${key}`)
  const manifests = async () => (await readdir(`${folder}/manifest`, { recursive: true })).filter((name) => /\/[0-9a-f]{40}$/.test(name))
  const before = new Set(await manifests())
  await ask("POST", "/v1/streams", { stream: "broken" }, { "s2-basin": "kept-basin" })
  await ask("PUT", "/ds/chat-rooms/broken")
  for (const name of await manifests()) if (!before.has(name)) await damage(`manifest/${name}`)
  for (const hash of ["#/basins/kept-basin", "#/buckets/chat-rooms"]) {
    await go(hash)
    await rowOf("broken").getByText("leat repair").waitFor()
    await rowOf("broken").getByRole("link").click()
    await page.getByRole("heading", { name: "This needs a repair" }).waitFor()
  }
  await damage("basins/kept-basin")
  await go("")
  await rowOf("kept-basin").getByText("damaged").waitFor()
})

await step("every page fits a phone, in light and dark", async () => {
  await page.setViewportSize({ width: 360, height: 740 })
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme })
    for (const hash of ["", "#/buckets/chat-rooms", "#/buckets/chat-rooms/streams/lobby%2F1", "#/store", "#/access"]) {
      await go(hash)
      if (hash.includes("/streams/")) await press("More")
      await page.waitForTimeout(400)
      assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= 360, hash)
      await isAccessible(`${hash} in ${colorScheme}`)
    }
  }
})

await step("every dialog fits a phone", async () => {
  await ask("POST", "/v1/basins", { basin: "phone-basin" })
  await ask("POST", "/v1/streams", { stream: "a" }, { "s2-basin": "phone-basin" })
  for (const [hash, names] of [
    ["", ["Create a basin", "Create a bucket"]],
    ["#/basins/phone-basin", ["Create a stream", "Configure", "Delete", "Copy as…"]],
    ["#/basins/phone-basin/streams/a", ["Append", "Trim", "Fence", "Configure", "Delete", "Copy as…"]],
    ["#/buckets/chat-rooms/streams/text", ["Append", "Copy as…"]],
    ["#/access", ["Issue a token"]],
  ]) {
    await go(hash)
    if (hash.includes("/streams/")) await press("More")
    for (const name of names) {
      await press(name)
      const hidden = await dialog.last().evaluate((shown) => {
        const { right } = shown.getBoundingClientRect()
        for (const details of shown.querySelectorAll("details")) details.open = true
        const fits = (part) => part.closest("pre") || part.getBoundingClientRect().right <= right
        return [...shown.querySelectorAll("*")].filter((part) => !fits(part)).map((part) => part.outerHTML.slice(0, 200))
      })
      assert.deepEqual(hidden, [], `${hash}: ${name}`)
      await closeDialog()
    }
  }
})

await step("the first page loads its files in one round trip, and has less than 64 kB", async () => {
  // A new context has no cache.
  const fresh = await browser.newContext()
  const first = await fresh.newPage()
  await first.goto(url, { waitUntil: "load" })
  await first.getByRole("link", { name: "chat-rooms" }).waitFor()
  const { named, files } = await first.evaluate(() => ({
    named: [...document.head.querySelectorAll("link, script")].map((element) => element.href ?? element.src),
    files: performance
      .getEntriesByType("resource")
      .filter(({ name }) => name.includes("/console/"))
      .map(({ name, decodedBodySize }) => ({ name, bytes: decodedBodySize })),
  }))
  await fresh.close()
  assert.ok(files.some(({ name, bytes }) => name.endsWith("/app.js") && bytes > 0))
  // A file that only a script names needs another round trip.
  assert.deepEqual(files.filter(({ name }) => !named.includes(name)), [])
  const total = files.reduce((sum, { bytes }) => sum + bytes, 0)
  assert.ok(total < 64_000, `${total} bytes`)
})

await step("the page sent no request to another host and threw no errors", async () => {
  assert.deepEqual(asked.filter((one) => !/^(http:\/\/127\.0\.0\.1:|about:)/.test(one)), [])
  assert.deepEqual(uncaught, [])
  assert.deepEqual(refused, [])
})

await browser.close()
finish()
