// Runs the launcher and LEAT_BINARY on the stand-in for Lambda Web Functions, from their start to their end.

import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import { join } from "node:path"
import { fileURLToPath } from "node:url"
import { promisify } from "node:util"
import { finish, step, until, watchdog } from "../steps.mjs"
import { ERRORS, Platform } from "./platform.mjs"

const SMOKE = fileURLToPath(new URL("../../../infra/smoke", import.meta.url))
const TOKEN = "token-of-the-web-function"
/** Far more than AWS allows, because no step asserts how long something takes. */
const PATIENCE_MS = 60_000
const APPENDS = 24

watchdog(300_000)

const store = mkdtempSync(join(tmpdir(), "leat-store-"))
const variables = { LEAT_STORE: store, LEAT_ROOT_TOKEN: TOKEN, LEAT_LOG: "warn", LEAT_WEB_TIMEOUT_SECS: "60" }
const platform = await Platform.open({ variables, stopMs: PATIENCE_MS })
// Its environments soon reach their time limit, and then end for lack of requests.
const hasty = await Platform.open({
  variables: { ...variables, LEAT_WEB_TIMEOUT_SECS: "5" },
  environmentsAtStart: 1,
  idleMs: 1_000,
  stopMs: PATIENCE_MS,
})
process.on("exit", (code) => {
  if (code !== 0) console.error(`--- log of the environments ---\n${platform.log}${hasty.log}`)
  rmSync(store, { recursive: true, maxRetries: 5 })
})

function send(method, path, { body, accept = "*/*", to = platform } = {}) {
  const headers = { authorization: `Bearer ${TOKEN}`, "s2-basin": "web-basin", "content-type": "application/json" }
  return fetch(`${to.url}/v1${path}`, { method, headers: { ...headers, accept }, body: JSON.stringify(body) })
}

async function append(stream, body) {
  const response = await send("POST", `/streams/${stream}/records`, { body: { records: [{ body }] } })
  const { status, headers } = response
  return { body, status, text: await response.text(), environment: headers.get("lambda-web-logstream") }
}

/** Checks that the stream has each acknowledged record at its position, and no record twice. */
async function assertContains(stream, appends) {
  const { records } = await (await send("GET", `/streams/${stream}/records?seq_num=0`)).json()
  const bodies = records.map(({ body }) => body)
  assert.equal(new Set(bodies).size, bodies.length)
  for (const { status, text, body } of appends) {
    if (status === 200) assert.equal(bodies[JSON.parse(text).start.seq_num], body)
  }
}

function follow(to) {
  return send("GET", "/streams/shared/records?tail_offset=1", { accept: "text/event-stream", to })
}

/** Without its last event, a live read that the platform has cut would look complete. */
async function assertAsksToResume(response) {
  assert.equal(response.status, 200)
  const events = (await response.text()).trim().split("\n\n")
  assert.match(events.at(-1), /^event: ?error$/m)
}

function smoke(to, ...flags) {
  const env = { ...process.env, LEAT_ROOT_TOKEN: TOKEN }
  return promisify(execFile)("python3", [SMOKE, to.url, "--samples", "1", ...flags], { env })
}

await step("the first request starts environments, which require the token", async () => {
  assert.equal(platform.started.length, 0)
  assert.equal((await fetch(`${platform.url}/v1/basins`)).status, 401)
  const body = { basin: "web-basin", config: { create_stream_on_append: true } }
  assert.equal((await send("POST", "/basins", { body })).status, 201)
})

await step("concurrent appends reach one stream through several environments", async () => {
  const appends = await Promise.all(Array.from({ length: APPENDS }, (_, number) => append("shared", `${number}`)))
  for (const { status, text } of appends) assert.equal(status, 200, text)
  assert.ok(new Set(appends.map(({ environment }) => environment)).size > 1)
  await assertContains("shared", appends)
})

await step("Leat ends a live read and a long poll before the platform cuts them", async () => {
  const path = `/streams/shared/records?seq_num=${APPENDS}&wait=60`
  const [live, poll] = await Promise.all([follow(hasty), send("GET", path, { to: hasty })])
  await assertAsksToResume(live)
  assert.deepEqual((await poll.json()).records, [])
  assert.deepEqual(hasty.violations, [])
})

await step("an idle environment ends, and the next request starts another", async () => {
  const [first] = hasty.started
  await until("the end of the idle environment", () => first.exit !== undefined, PATIENCE_MS)
  assert.equal(first.exit, 0)
  const response = await send("GET", "/streams/shared/records/tail", { to: hasty })
  assert.equal((await response.json()).tail.seq_num, APPENDS)
  assert.notEqual(response.headers.get("lambda-web-logstream"), first.name)
})

await step("the launcher passes SIGTERM on, and Leat asks its followers to resume", async () => {
  const live = await follow(platform)
  const environment = platform.started.find(({ name }) => name === live.headers.get("lambda-web-logstream"))
  await Promise.all([platform.stop(environment), assertAsksToResume(live)])
  assert.equal(environment.exit, 0)
  assert.equal(environment.hasLeftChild, false)
})

await step("acknowledged appends outlast a kill of all environments", async () => {
  const appending = Array.from({ length: APPENDS }, (_, number) => append("killed", `${number}`))
  await Promise.race(appending)
  await Promise.all([...platform.environments].map((environment) => platform.kill(environment)))
  const appends = await Promise.all(appending)
  for (const { status, text } of appends) assert.ok(status === 200 || status === ERRORS.died.status, text)
  const next = await append("killed", "next")
  assert.equal(next.status, 200, next.text)
  await assertContains("killed", [...appends, next])
})

await step("the launcher exits with the error of a program that cannot start", async () => {
  const misconfigured = { variables: { ...variables, LEAT_STORE: "nonsense://store" }, environmentsAtStart: 1 }
  const missing = { variables, program: join(store, "missing"), environmentsAtStart: 1 }
  for (const [options, reason] of [
    [misconfigured, /nonsense/],
    [missing, /Cannot run .*bootstrap/],
  ]) {
    const broken = await Platform.open(options)
    assert.equal((await fetch(`${broken.url}/health`)).status, 502)
    assert.ok(broken.started[0].exit > 0)
    await until(`${reason} in the log`, () => reason.test(broken.log))
  }
})

await step("the smoke test reports how the platform behaves, and names its errors", async () => {
  const { stdout } = await smoke(platform, "--watch-minutes", "0.02")
  assert.match(stdout, /^\| Names with `%2F`, `\+` and dot segments \| arrive unchanged \|$/m)
  assert.match(stdout, /^\| Repeated parameters \| arrive unchanged \|$/m)
  assert.match(stdout, /32 were acknowledged in [2-8] environments, and 0 were stored twice; failures: none/)
  assert.match(stdout, /^\| Requests during 0.02 minutes \| .* failures: none \|$/m)
  platform.injectError = () => ERRORS.inactive
  await assert.rejects(smoke(platform), ({ stderr }) => stderr.includes("RevisionNotActive") && !stderr.includes("<"))
  assert.deepEqual(platform.violations, [])
})

finish()
