// Tests the hook for React, and twenty watches on the six connections of Chromium.
//
// LEAT_CLIENT is the folder of the client for TypeScript, and LEAT_EXAMPLE one with its installed packages.

import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer } from "node:http"
import { createRequire } from "node:module"
import { join } from "node:path"
import { setTimeout as sleep } from "node:timers/promises"
import { openBrowser, startLeat, TOKEN } from "./processes.mjs"
import { finish, step, until, watchdog } from "./steps.mjs"

const WAIT_MS = 60_000
const SHOWS = Array.from({ length: 20 }, (_, show) => show)
const ROWS = SHOWS.map((show) => ({ show }))
const { LEAT_CLIENT, LEAT_EXAMPLE } = process.env
const esbuild = createRequire(join(LEAT_EXAMPLE, "package.json"))("esbuild")

watchdog(300_000)

/** Bundles a module with the development build of React, in which strict mode has its effect. */
async function bundle(contents) {
  const resolveDir = import.meta.dirname
  const alias = {
    "leat-events": join(LEAT_CLIENT, "src/index.ts"),
    "leat-events/react": join(LEAT_CLIENT, "src/react/index.ts"),
    react: join(resolveDir, "node_modules/react"),
  }
  const stdin = { contents, resolveDir }
  const built = await esbuild.build({ stdin, alias, bundle: true, format: "esm", write: false })
  return built.outputFiles[0].text
}

const leat = await startLeat()
const backend = await bundle('export * from "./lists-app.mjs"; export { renderToString } from "react-dom/server"')
const { EventStream, listOf, renderToString } = await import(`data:text/javascript,${encodeURIComponent(backend)}`)
const address = { url: leat.url, basin: "live-lists", accessToken: TOKEN }
const streams = ["even", "odd"].map((stream) => new EventStream({ ...address, stream }))
for (const stream of streams) await stream.setUp()

const itemOf = (show) => ({ tags: [`show:${show}`] })
const book = (show) => streams[show % 2].append([{ type: "booked", ...itemOf(show) }])
await Promise.all(SHOWS.map(book))
const links = await Promise.all(SHOWS.map((show) => streams[show % 2].link([itemOf(show)])))
// The first link also reads a show outside the list.
links[0] = await streams[0].link([0, 100].map(itemOf))

let requestsOfServer = 0
const clientOfServer = new EventStream({ ...links[0], fetch: () => requestsOfServer++ })
const html = renderToString(listOf([{ clientOf: () => clientOfServer, show: 0 }]))
const files = {
  "/": ["text/html", `<main>${html}</main><script type="module" src="/page.js"></script>`],
  "/page.js": ["text/javascript", await bundle('import "./lists-page.mjs"')],
  "/links": ["application/json", JSON.stringify(links)],
}
let boardLink = await streams[0].link([{ tags: ["board"] }])
const site = createServer(({ url }, response) => {
  if (url === "/board/link") return void response.writeHead(boardLink ? 200 : 401).end(JSON.stringify(boardLink))
  const [type, body] = files[url] ?? ["text/plain", ""]
  response.setHeader("content-type", type).end(body)
})
await once(site.listen(0, "127.0.0.1"), "listening")

const browser = await openBrowser()
const context = await browser.newContext()
context.setDefaultTimeout(WAIT_MS)
const problems = []
context.on("weberror", (event) => problems.push(event.error()))
context.on("console", (message) => {
  const isProblem = ["warning", "error"].includes(message.type())
  if (isProblem && !message.text().startsWith("Failed to load resource")) problems.push(message.text())
})

async function openWindow() {
  const page = await context.newPage()
  await page.goto(`http://127.0.0.1:${site.address().port}/`)
  await page.getByText("0: live").waitFor()
  const traffic = () => page.evaluate(() => window.app.traffic)
  const texts = () => page.locator("p").allTextContents()
  return {
    traffic,
    become: (visibility) => page.evaluate((value) => window.app.become(value), visibility),
    refresh: () => page.locator("p").dispatchEvent("click"),
    read: () => page.evaluate(() => window.app.clients[1].read()),
    render: (rows) => page.evaluate((rows) => window.app.render(rows), rows),
    renders: () => page.evaluate(() => [...new Set(window.app.renders)]),
    shows: (...wanted) => until(wanted.join(), async () => (await texts()).join() === wanted.join(), WAIT_MS),
    waits: (count) => until(`${count} requests wait`, async () => (await traffic()).waiting === count, WAIT_MS),
  }
}

const allWith = (seats) => SHOWS.map((show) => `${show}: live ${seats}`)
const first = await openWindow()

await step("a server renders without a request, and the page hydrates with one watch in strict mode", async () => {
  assert.deepEqual([html, requestsOfServer], ["<p>0: loading</p>", 0])
  await first.waits(1)
  assert.deepEqual(await first.renders(), ["0: loading", "0: live 9"])
  assert.deepEqual([(await first.traffic()).reads, problems], [1, []])
})

await step("another model never shows the former state, and an equal one keeps its watch", async () => {
  await first.render([{ link: 0, show: 100 }])
  await first.shows("100: live 10")
  await book(100)
  await first.shows("100: live 9")
  assert.deepEqual(await first.renders(), ["100: loading", "100: live 10", "100: live 9"])
  await first.render([{ link: 0, show: 100, seats: 50 }])
  await first.shows("100: live 49")
  await first.waits(1)
  assert.equal((await first.traffic()).reads, 3)
})

await step("an outage keeps the state, and ends also without a change", async () => {
  await first.render([{ link: 0, show: 100, seats: 50, intervalMs: 50 }])
  await first.waits(0)
  await context.setOffline(true)
  await first.shows("100: offline 49 no_answer")
  await context.setOffline(false)
  await first.shows("100: live 49")
  assert.deepEqual(await first.renders(), ["100: live 49", "100: offline 49 no_answer"])
})

await step("a model beyond its link fails alone, and a row without a client is loading", async () => {
  await first.render([{ link: 0, show: 2 }, { show: 2 }, { show: 99 }])
  await first.shows("2: failed permission_denied", "2: live 9", "99: loading")
  await first.render([{ show: 2 }])
  await first.shows("2: live 9")
})

await step("unmounting ends the request", async () => {
  await first.waits(1)
  await first.render([])
  await first.waits(0)
})

const addTasks = (team, ...users) =>
  streams[0].append(
    users.map((user) => ({ type: "added", tags: ["board", team], data: { user, title: `of-${user}` } })),
  )

async function showTasks(row, text) {
  await first.render([row])
  await first.shows(`${row.user}: ${text}`)
}

await step("a model that captures another user never shows the former state, with and without useMemo", async () => {
  for (const isMemoized of [true, false]) {
    const team = `memoized-${isMemoized}`
    await addTasks(team, "ann", "bob")
    await showTasks({ team, isMemoized, user: "ann" }, "live of-ann")
    for (const user of ["bob", "ann", "bob", "ann"]) {
      await showTasks({ team, isMemoized, user }, `live of-${user}`)
      assert.deepEqual(await first.renders(), [`${user}: loading`, `${user}: live of-${user}`])
    }
    assert.match(problems.splice(0).join(), /Put the values that apply captures into the name/)
  }
})

await step("later events go to the newest model, and a change that the sample cannot judge is logged", async () => {
  const cases = [
    { team: "short", others: 1, isMemoized: true, warning: /^$/ },
    { team: "long", others: 50, isMemoized: false, warning: /^$/ },
    { team: "long-memoized", others: 50, isMemoized: true, warning: /keeps the state of the former one/ },
  ]
  for (const { others, warning, ...row } of cases) {
    await addTasks(row.team, ...Array(others).fill("carl"))
    await showTasks({ ...row, user: "ann" }, "live")
    await showTasks({ ...row, user: "bob" }, "live")
    await addTasks(row.team, "ann", "bob")
    await first.shows("bob: live of-bob")
    assert.deepEqual(await first.renders(), ["bob: live", "bob: live of-bob"])
    assert.match(problems.splice(0).join(), warning)
  }
})

await step("a model that captures the time of each render fails, and shows no state", async () => {
  await addTasks("clock", "ann")
  await showTasks({ team: "clock", user: "ann", hasClock: true }, "failed")
  assert.match(problems.splice(0).join(), /gets another state from the same events/)
})

await step("refresh shows a write before the next poll, also if the model makes up ids", async () => {
  await addTasks("polling", "ann")
  await showTasks({ team: "polling", user: "ann", isRandom: true, intervalMs: 3_600_000 }, "live of-ann")
  await addTasks("polling", "ann")
  await first.refresh()
  await first.shows("ann: live of-ann of-ann")
  assert.deepEqual(problems, [])
})

await step("a logout and a 401 of the backend each remove the state, and a login brings it back", async () => {
  const row = { team: "short", user: "ann", intervalMs: 50 }
  const link = boardLink
  await showTasks({ ...row, session: 1 }, "live of-ann")
  await showTasks({ ...row, session: null }, "loading")
  await showTasks({ ...row, session: 2 }, "live of-ann")
  boardLink = null
  // Leat refuses a damaged link as it does an expired one.
  await context.route(/link=/, (route) => route.continue({ url: route.request().url().replace("link=", "link=x") }))
  await first.shows("ann: failed authn")
  await context.unrouteAll({ behavior: "wait" })
  boardLink = link
  await showTasks({ ...row, session: 3 }, "live of-ann")
})

let second
await step("two windows with twenty links each see all changes, while three requests wait", async () => {
  await first.render(ROWS)
  await first.shows(...allWith(9))
  await first.waits(3)
  second = await openWindow()
  await second.render(ROWS)
  await second.shows(...allWith(9))
  assert.equal((await second.read()).events.length, 1)
  const waiting = async () => (await first.traffic()).waiting + (await second.traffic()).waiting
  await until("three requests wait in both windows", async () => (await waiting()) === 3, WAIT_MS)
  await Promise.all(SHOWS.map(book))
  await first.shows(...allWith(8))
  await second.shows(...allWith(8))
})

await step("a hidden tab leaves its connections to the other, and catches up when it is shown", async () => {
  await first.become("hidden")
  await first.waits(0)
  const before = await first.traffic()
  await second.waits(3)
  await Promise.all(SHOWS.map(book))
  await second.shows(...allWith(7))
  assert.deepEqual(await first.traffic(), { ...before, open: 0 })
  await first.become("visible")
  await first.shows(...allWith(7))
  const outages = (await first.renders()).filter((text) => text.includes("offline"))
  assert.deepEqual([outages, problems], [[], []])
})

await step("a new client in each render causes a warning, and its restarts slow down", async () => {
  await first.render([{ show: 1, isUnstable: true }])
  await until("the page warns", () => problems.length > 0, WAIT_MS)
  assert.match(problems[0], /each render starts a new watch/)
  const countRenders = () => context.pages()[0].evaluate(() => window.app.renders.length)
  const before = await countRenders()
  await sleep(1_000)
  assert.ok((await countRenders()) - before <= 6)
})

await browser.close()
finish()
