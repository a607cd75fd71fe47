// Checks that the manual shows the code of both shops, and that their shared files are equal.

import assert from "node:assert/strict"
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { test } from "node:test"

const ROOT = new URL("../../../", import.meta.url)
/** The code in these sections is only for programs in one file. */
const OWN_CODE = ["Set up", "The first order", "A trace"]
const SOURCES = {
  ts: sourcesIn("examples/shop", ".ts"),
  python: [...sourcesIn("examples/shop-python", ".py"), ...sourcesIn("examples/shop-python/tests", ".py")],
  yaml: sourcesIn("examples/shop", ".yaml"),
}
const sections = ["docs/events/shop.md", "docs/events/deploy-application.md"].flatMap((page) =>
  read(page).split(/^## /m),
)

function read(path: string): string {
  return readFileSync(new URL(path, ROOT), "utf8").replaceAll("\r", "")
}

function unindented(code: string): string {
  return code.replace(/^ +/gm, "")
}

function sourcesIn(folder: string, extension: string): string[] {
  const names = readdirSync(new URL(folder, ROOT)).filter((name) => name.endsWith(extension))
  return names.map((name) => unindented(read(`${folder}/${name}`)))
}

function blocksOf(texts: string[], language: string): string[] {
  const blocks = [...texts.join("").matchAll(/^```(\w+)\n(.*?)^```/gms)]
  return blocks.flatMap(([, name, code]) => (name === language ? code : []))
}

for (const [language, sources] of Object.entries(SOURCES)) {
  test(`each excerpt in ${language} is in a file of the shop`, () => {
    const quoting = sections.filter((text) => !OWN_CODE.some((title) => text.startsWith(title)))
    const paragraphs = blocksOf(quoting, language).flatMap((code) => unindented(code).split(/\n\n+/))
    assert.ok(paragraphs.length > 0)
    const missing = paragraphs.filter((code) => code !== "# …" && !sources.some((source) => source.includes(code)))
    assert.deepEqual(missing, [])
  })
}

test("the shops have the same stack and style", () => {
  const shared = (path: string) => read(path).replace(/^ *(Runtime:|Handler:|stack_name) .*/gm, "")
  for (const name of ["template.yaml", "samconfig.toml", "static/style.css"]) {
    assert.equal(shared(`examples/shop-python/${name}`), shared(`examples/shop/${name}`))
  }
})

test("the trace in the guide leads from a request into its reaction, which survives a replay", async (context) => {
  const tracing = sections.filter((text) => text.startsWith("A trace"))
  const program = new URL("trace.mts", import.meta.url)
  writeFileSync(program, `${blocksOf(tracing, "ts")[0]}export { store, shop, handler }`)
  context.after(() => rmSync(program))
  const log = context.mock.method(console, "log", () => {})
  const { store, shop, handler } = await import(program.href)
  assert.deepEqual(
    log.mock.calls.map((call) => call.arguments),
    [[true]],
  )
  await shop.unsubscribe("mails")
  await shop.subscribe("mails", { url: "https://shop.example/", query: [{ types: ["paid"] }], from: "start" })
  await store.deliver(handler)
  assert.equal((await shop.read([{ types: ["mailed"] }])).events.length, 1)
})
