// One page of the console in Chromium, with the checks that every view must pass.

import assert from "node:assert/strict"
import { readFile } from "node:fs/promises"
import { createRequire } from "node:module"
import { isDeepStrictEqual } from "node:util"
import { launch } from "./shared.mjs"
import { finish, until, watchdog } from "./steps.mjs"

const WAIT_MS = 20_000
const DESKTOP = { width: 1200, height: 800 }
const axe = await readFile(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8")

watchdog(280_000)

const browser = await launch()
export const page = await browser.newPage({ viewport: DESKTOP })
page.setDefaultTimeout(WAIT_MS)
const uncaught = []
page.on("pageerror", (error) => uncaught.push(error))

export const dialog = page.getByRole("dialog")
export const go = (hash, url = process.env.LEAT_URL) => page.goto(`${url}/${hash}`)
export const press = (name, within = page) => within.getByRole("button", { name, exact: true }).click()
export const seen = (text) => page.getByText(text).first().waitFor()

/** Waits until the elements of a selector have these texts. */
export async function shows(selector, expected) {
  const texts = () => page.locator(selector).allTextContents()
  const wanted = expected.map(String)
  await until(selector, async () => isDeepStrictEqual(await texts(), wanted), WAIT_MS).catch(async () =>
    assert.deepEqual(await texts(), wanted),
  )
}

/** What is on screen fits a phone, and has no known obstacle for assistive technology. */
export async function checkLayout() {
  await page.setViewportSize({ width: 360, height: 740 })
  assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= 360)
  await page.evaluate(axe)
  const { violations } = await page.evaluate(() => window.axe.run())
  assert.deepEqual(
    violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`),
    [],
  )
  await page.setViewportSize(DESKTOP)
}

export async function leave() {
  assert.deepEqual(uncaught, [])
  await browser.close()
  finish()
}
