// Watches a model from a minified page on another origin than Leat, and counts what reaches Leat.
//
// LEAT_CLIENT is the folder of the client for TypeScript, and LEAT_EXAMPLE one with its installed packages.

import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer } from "node:http"
import { createRequire } from "node:module"
import { join } from "node:path"
import { openBrowser, startLeat, TOKEN } from "./processes.mjs"
import { finish, step, until, watchdog } from "./steps.mjs"

const EVENTS = 20_000
const INTERVAL_MS = 5_000
const WAIT_MS = 60_000
const { LEAT_CLIENT, LEAT_EXAMPLE } = process.env
const esbuild = createRequire(join(LEAT_EXAMPLE, "package.json"))("esbuild")

watchdog(300_000)

async function bundle(file, options = {}) {
  const alias = { "leat-events": join(LEAT_CLIENT, "src/index.ts") }
  const entryPoints = [join(import.meta.dirname, file)]
  const built = await esbuild.build({ entryPoints, alias, bundle: true, format: "esm", write: false, ...options })
  return built.outputFiles[0].text
}

async function serve(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1")
  await once(server, "listening")
  return `http://127.0.0.1:${server.address().port}`
}

const leat = await startLeat()
const shared = await bundle("live-model.mjs")
const { EventStream, newestGuests } = await import(`data:text/javascript,${encodeURIComponent(shared)}`)
const party = new EventStream({
  url: leat.url,
  basin: "live-pages",
  stream: "party",
  accessToken: TOKEN,
  codeVersion: "1",
})
const joined = (name) => ({ type: "joined", tags: [`guest:${name}`], data: { name } })
await party.setUp()
for (let first = 0; first < EVENTS; first += 1_000) {
  await party.append(Array.from({ length: 1_000 }, (_, index) => joined(`g${first + index}`)))
}

const counts = { preflights: 0, waits: 0, events: 0, links: 0 }
let requests = 0
let isThrottled = false
const gateway = await serve(async ({ url, method }, response) => {
  requests++
  if (method === "OPTIONS") counts.preflights++
  if (url.includes("&wait=")) counts.waits++
  // The refusal of Lambda has no headers for CORS.
  if (isThrottled) return response.writeHead(429).end('{"Message":"Rate Exceeded."}')
  const answer = await fetch(leat.url + url, { method, headers: { "accept-encoding": "identity" } })
  const text = await answer.text()
  counts.events += JSON.parse(text || "{}").events?.length ?? 0
  response.writeHead(answer.status, Object.fromEntries(answer.headers)).end(text)
})

const script = await bundle("live-page.mjs", { minify: true })
const preparedLinks = []
const site = await serve(async ({ url }, response) => {
  if (url === "/link") {
    counts.links++
    const link = preparedLinks.shift() ?? (await party.link(newestGuests))
    return response.end(JSON.stringify({ ...link, url: gateway }))
  }
  response.setHeader("content-type", "text/html").end(`<p></p><p></p><script type="module">${script}</script>`)
})

const browser = await openBrowser()
const page = await browser.newPage()
page.setDefaultTimeout(WAIT_MS)
const problems = []
page.on("pageerror", (error) => problems.push(error))
page.on("console", (message) => message.type() === "warning" && problems.push(message.text()))
await page.clock.install({ time: 0 })
await page.clock.pauseAt(3_600_000)

const shows = (text) => page.getByText(text, { exact: true }).waitFor()

/** Lets time pass in the page until it shows the text. */
function showsLater(text) {
  const isShown = async () => {
    await page.clock.runFor(1_000)
    return page.getByText(text, { exact: true }).isVisible()
  }
  return until(`the page shows "${text}"`, isShown, WAIT_MS)
}

await step("the page begins with one request, and reads none of 20,000 events", async () => {
  await page.goto(site)
  await shows("g19997, g19998, g19999")
  assert.deepEqual([requests, counts], [1, { preflights: 0, waits: 0, events: 0, links: 1 }])
})

await step("a new event takes one request", async () => {
  await party.append([joined("Ann")])
  await page.clock.runFor(INTERVAL_MS)
  await shows("g19998, g19999, Ann")
  assert.deepEqual([requests, counts], [2, { preflights: 0, waits: 0, events: 1, links: 1 }])
})

await step("an erased name leaves the page, which reads no event for that", async () => {
  await party.erase([{ tags: ["guest:Ann"] }])
  await page.clock.runFor(INTERVAL_MS)
  await shows("g19997, g19998, g19999")
  assert.deepEqual([requests, counts], [4, { preflights: 0, waits: 0, events: 1, links: 2 }])
})

const outages = {
  network: (isDown) => page.context().setOffline(isDown),
  capacity: (isDown) => (isThrottled = isDown),
}
for (const [name, setDown] of Object.entries(outages)) {
  await step(`the page reports and outlasts ten minutes without ${name}`, async () => {
    await setDown(true)
    await showsLater("offline")
    await party.append(["back", "with", name].map(joined))
    for (let minutes = 0; minutes < 10; minutes++) await page.clock.runFor(60_000)
    await setDown(false)
    await showsLater(`back, with, ${name}`)
    await shows("online")
  })
}

await step("the page replaces a link that has expired", async () => {
  const link = await party.link(newestGuests, { expiresIn: 1 })
  await until("the link has expired", () => Date.now() > Date.parse(link.expiresAt), WAIT_MS)
  preparedLinks.push(link)
  await page.reload()
  await shows("back, with, capacity")
  assert.deepEqual([counts.links, counts.preflights, counts.waits, problems], [4, 0, 0, []])
})

await step("a hidden tab of the console does not wait at Leat, and catches up when it is shown", async () => {
  await page.clock.resume()
  await page.goto(leat.url)
  const waits = []
  page.on("request", (request) => /wait=[1-9]/.test(request.url()) && waits.push(request.url()))
  await page.evaluate(() => Object.defineProperty(document, "hidden", { value: true, configurable: true }))
  await page.evaluate(() => (location.hash = "#/basins/live-pages/streams/party?tag=guest:Zoe"))
  await page.locator("input[type=password]").fill(TOKEN)
  const firstRead = page.waitForResponse(/wait=0/)
  await page.keyboard.press("Enter")
  await (await firstRead).finished()
  await shows("Live")
  await page.clock.runFor(2_000)
  await party.append([joined("Zoe")])
  assert.deepEqual(waits, [])
  await page.evaluate(() => delete document.hidden)
  await page.locator(".records li").waitFor()
})

await browser.close()
finish()
