// Uses the pages of either shop in Chromium. The shop must be empty, and keeps one unpaid order.
//
// Usage: node shop.mjs URL PASSWORD waits|polls
//
// The last argument says how the page of an order must read. `LEAT_CHROMIUM` is the browser, and `LEAT_SCREENSHOTS` a
// folder for pictures.

import assert from "node:assert/strict"
import { chromium } from "playwright-core"
import { finish, step, watchdog } from "./steps.mjs"

const [url, password, reading] = process.argv.slice(2)
const SHOW = '<b>Jazz & "Söhne"</b>'.padEnd(50, "W")
const TIME_ZONE = "Asia/Tokyo"
const SAME_ORIGIN = { "sec-fetch-site": "same-origin" }

watchdog(400_000)
const browser = await chromium.launch({
  executablePath: process.env.LEAT_CHROMIUM,
  args: [
    "--no-sandbox",
    "--disable-gpu",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  ],
})
const problems = []
const staff = await newPerson()
const ann = await newPerson()
const bob = await newPerson()
let orderPath

async function newPerson() {
  const context = await browser.newContext({ baseURL: url, timezoneId: TIME_ZONE })
  context.setDefaultTimeout(90_000)
  context.on("weberror", (error) => problems.push(error.error()))
  context.on("console", (message) => /Content.Security.Policy/.test(message.text()) && problems.push(message.text()))
  return context.newPage()
}

async function submit(page, button, fields = {}) {
  for (const [label, value] of Object.entries(fields)) await page.getByLabel(label, { exact: true }).fill(value)
  await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: button, exact: true }).click()])
}

async function assertShows(page, text) {
  const shown = (await page.locator("body").innerText()).replace(/\s+/g, " ")
  assert.ok(shown.toLowerCase().includes(text.toLowerCase()), `${page.url()} lacks "${text}": ${shown}`)
}

/** Sends a form that no page offers, with the cookies of a person. Returns the status, or the target of a redirect. */
async function post(page, path, fields, headers = SAME_ORIGIN) {
  const cookie = (await page.context().cookies()).map(({ name, value }) => `${name}=${value}`).join("; ")
  const body = new URLSearchParams(fields)
  const response = await fetch(url + path, {
    method: "POST",
    headers: { cookie, ...headers },
    body,
    redirect: "manual",
  })
  return response.headers.get("location") ?? response.status
}

/** Checks that the page fits on a phone, and takes its picture at both widths. */
async function inspect(page, name) {
  const folder = process.env.LEAT_SCREENSHOTS
  for (const width of [320, 900]) {
    await page.setViewportSize({ width, height: 450 })
    if (folder) await page.screenshot({ path: `${folder}/${name}-${width}.png`, fullPage: true })
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width, `${name} overflows`)
  }
}

await step("the pages of the staff need the password", async () => {
  await bob.goto("/")
  const fields = { show: "x", seats: 1, cents: 1, start: "2040-05-02T20:00", text: "ann", customer: "ann" }
  for (const route of ["shows", "starts", "search", "forget"]) {
    assert.equal(await post(bob, `/staff/${route}`, fields), "/staff/login")
  }
  await staff.goto("/staff")
  await submit(staff, "Sign in", { Password: "wröng" })
  await assertShows(staff, "the password is wrong")
  await staff.goto("/staff")
  await submit(staff, "Sign in", { Password: password })
  const cookies = await staff.context().cookies()
  assert.ok(cookies.length > 0 && cookies.every(({ httpOnly, sameSite }) => httpOnly && sameSite === "Lax"))
  const changed = cookies.map(({ name, value }) => `${name}=9${value}`).join("; ")
  assert.equal(await post(bob, "/staff/search", fields, { ...SAME_ORIGIN, cookie: changed }), "/staff/login")
})

await step("forms of other sites and bad fields are refused", async () => {
  const show = { show: "folk", seats: 1, cents: 1 }
  for (const headers of [{}, { "sec-fetch-site": "same-site", origin: "https://other.example" }]) {
    assert.equal(await post(staff, "/staff/shows", show, headers), 403)
  }
  for (const bad of [{ show: "" }, { show: "a\nb" }, { show: "a".repeat(51) }, { seats: -1 }, { cents: "1.5" }]) {
    assert.equal(await post(staff, "/staff/shows", { ...show, ...bad }), 400, JSON.stringify(bad))
  }
  assert.equal(await post(staff, "/staff/starts", { show: "folk", start: "2040-02-30T20:00" }), 400)
  assert.equal(await post(bob, "/register", {}), 400)
})

await step("the staff schedules a show, whose name stays text", async () => {
  await submit(staff, "Schedule", { Name: SHOW, Seats: "2", "Price in cents": "2500" })
  await bob.goto("/")
  await assertShows(bob, `${SHOW} 25.00 EUR 2 free`)
  await inspect(bob, "registration")
})

await step("an address is registered once", async () => {
  await ann.goto("/")
  await submit(ann, "Register", { Email: "ann@example.com" })
  await inspect(ann, "shows")
  await submit(bob, "Register", { Email: "Ann@example.com" })
  await assertShows(bob, "registered already")
  await inspect(bob, "refusal")
  await bob.goto("/")
  await submit(bob, "Register", { Email: "bob@example.com" })
})

await step("an order is stored once, and belongs to its customer", async () => {
  const form = { show: SHOW, order: await ann.locator("[name=order]").inputValue() }
  await submit(ann, "Order")
  await assertShows(ann, "Status: ordered")
  await ann.waitForFunction(`document.querySelector("time").innerText.search(/GMT|UTC/) < 0`)
  const deadline = await ann.locator("time").evaluate((time) => new Date(time.dateTime).toLocaleString())
  await assertShows(ann, `Pay by ${deadline.replace(/\s/g, " ")}, or the order is cancelled.`)
  await inspect(ann, "order")
  orderPath = new URL(ann.url()).pathname
  assert.equal(await post(ann, "/orders", form), orderPath)
  assert.equal(await post(bob, "/orders", form), 409)
  assert.equal(await post(bob, `${orderPath}/payment`, {}), 404)
  assert.equal((await bob.goto(orderPath)).status(), 404)
  await bob.goto("/")
  await assertShows(bob, "1 free")
})

await step("an open page sees the payment in another tab, and the mail", async () => {
  const reads = []
  ann.on("request", (request) => request.url().includes("/v1/") && reads.push(request.url() + request.postData()))
  await Promise.all([ann.waitForResponse(/\/v1\//), ann.reload()])
  const tab = await ann.context().newPage()
  await tab.goto("/orders")
  await tab.getByRole("link", { name: SHOW }).click()
  await tab.waitForURL(orderPath)
  await submit(tab, "Pay")
  await tab.close()
  await ann.getByRole("status").getByText("mailed").waitFor()
  assert.equal(await ann.getByRole("button", { name: "Pay" }).count(), 0)
  assert.equal(await ann.getByText("Pay by").count(), 0)
  assert.equal(reads.some((read) => /\bwait(=|":)[1-9]/.test(read)) ? "waits" : "polls", reading)
})

await step("the last seat is sold once", async () => {
  await ann.goto("/")
  await submit(bob, "Order")
  await assertShows(bob, "Status: ordered")
  await submit(ann, "Order")
  await assertShows(ann, `${SHOW} is sold out`)
})

await step("the staff announces the start, and sees the revenue", async () => {
  await submit(staff, "Announce", { "Start in UTC": "2040-05-02T20:00" })
  await assertShows(staff, `${SHOW} 1 paid 25.00 EUR`)
  await inspect(staff, "staff")
})

await step("a forgotten customer leaves the search, frees the address, and keeps the seat", async () => {
  await submit(staff, "Search", { "Email or id": "ann@ex" })
  await assertShows(staff, "ann@example.com")
  await inspect(staff, "customers")
  await submit(staff, "Forget")
  await assertShows(staff, "1 paid")
  await submit(staff, "Search", { "Email or id": "ann@ex" })
  await assertShows(staff, "Nobody was found.")
  await ann.goto("/")
  await submit(ann, "Register", { Email: "ann@example.com" })
  await assertShows(ann, "25.00 EUR Sold out")
  assert.equal(await ann.getByRole("button").count(), 0)
  await inspect(ann, "sold-out")
})

await step("the staff signs out, and no script has failed", async () => {
  await staff.goto("/staff")
  await submit(staff, "Sign out")
  await staff.goto("/staff")
  await assertShows(staff, "Password")
  assert.deepEqual(problems, [])
})

await browser.close()
finish()
