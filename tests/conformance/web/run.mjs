// Runs a test suite of another project against Leat as a Web Function, in several environments on one folder.
//
// Usage: node run.mjs PROGRAM [ARGUMENT...]. The program finds the endpoint in LEAT_URL and in the variables of S2.
// LEAT_BINARY is Leat. The environments get LEAT_LONG_POLL_MS, and S2_ACCESS_TOKEN as their root token.

import { spawn } from "node:child_process"
import { once } from "node:events"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import { join } from "node:path"
import { Platform } from "./platform.mjs"

const { LEAT_LONG_POLL_MS, S2_ACCESS_TOKEN } = process.env
const [program, ...programArguments] = process.argv.slice(2)
const store = mkdtempSync(join(tmpdir(), "leat-store-"))
const access = S2_ACCESS_TOKEN ? { LEAT_ROOT_TOKEN: S2_ACCESS_TOKEN } : { LEAT_AUTH: "none" }
// The time limit is short, so that live reads have to reconnect.
const variables = { LEAT_STORE: store, LEAT_WEB_TIMEOUT_SECS: "10", LEAT_LOG: "warn", LEAT_LONG_POLL_MS, ...access }
const platform = await Platform.open({ variables })
process.on("exit", () => rmSync(store, { recursive: true, maxRetries: 5 }))

const { url } = platform
const env = { ...process.env, LEAT_URL: url, S2_ACCOUNT_ENDPOINT: url, S2_BASIN_ENDPOINT: url }
const [code] = await once(spawn(program, programArguments, { env, stdio: "inherit" }), "exit")

const ended = platform.started.filter(({ exit }) => exit !== undefined)
const problems = [...platform.violations, ...ended.map(({ name, exit }) => `${name} has exited with ${exit}`)]
const hasPassed = code === 0 && problems.length === 0
if (!hasPassed) console.error([...problems, "--- log of the environments ---", platform.log].join("\n"))
process.exit(hasPassed ? 0 : 1)
