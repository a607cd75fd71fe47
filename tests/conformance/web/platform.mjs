// A stand-in for Lambda Web Functions, which none of our emulators has. It runs the real launcher and the real program.
//
// It follows the documentation of AWS and published measurements. Where those are silent, it assumes the worst:
// it hides the disconnect of a client, and ends the response of a killed process like a complete one.

import { spawn } from "node:child_process"
import { once } from "node:events"
import { copyFileSync, mkdtempSync, rmSync, symlinkSync } from "node:fs"
import { Agent, createServer, request as sendRequest, STATUS_CODES } from "node:http"
import { connect } from "node:net"
import { tmpdir } from "node:os"
import { join, resolve } from "node:path"
import { setTimeout as sleep } from "node:timers/promises"
import { fileURLToPath } from "node:url"

const LAUNCHER = fileURLToPath(new URL("../../../infra/web-function/index.js", import.meta.url))
/** AWS allows 9 s, which a debug build can exceed on a busy machine. */
const START_MS_MAX = 60_000
/** AWS was measured to end a request this long after its time limit. */
const TIMEOUT_DELAY_MS = 1_000
const FILE_DESCRIPTORS = 1_024
const METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
const REMOVED_HEADER = /^(connection|keep-alive|transfer-encoding|upgrade|expect|te|trailer|x-real-ip|lambda-web-.*)$/

/** The errors of the platform. After one with `hasRun`, Leat may have executed the request. */
export const ERRORS = {
  malformed: { status: 400, type: "Platform.MalformedRequest" },
  inactive: { status: 409, type: "Platform.RevisionNotActive" },
  throttled: { status: 429, type: "Platform.EndpointMaxEnvThrottle" },
  notStarted: { status: 502, type: "Runtime.ExitError" },
  invalid: { status: 502, type: "Runtime.InvalidResponse", hasRun: true },
  shed: { status: 503 },
  died: { status: 503, type: "Runtime.OriginRequestError", hasRun: true },
  timeout: { status: 504, type: "Runtime.RequestTimeout", hasRun: true },
}

const DEFAULTS = {
  /** The variables of the revision. The platform's own time limit is that in LEAT_WEB_TIMEOUT_SECS. */
  variables: {},
  program: process.env.LEAT_BINARY,
  /** Requests in one environment. */
  concurrency: 128,
  /** Environments that the first request starts. AWS also starts spare ones. */
  environmentsAtStart: 3,
  environmentsMax: 8,
  idleMs: 330_000,
  /** Time between SIGTERM and SIGKILL. */
  stopMs: 1_000,
  seed: 1,
}

/** Returns a generator of numbers from 0 to below 1. */
function seededRandom(seed) {
  let state = seed
  return () => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0
    return state / 2 ** 32
  }
}

async function listen(handler) {
  const server = createServer({ maxHeaderSize: 128 * 1_024, keepAliveTimeout: 0 }, handler).listen(0, "127.0.0.1")
  await once(server, "listening")
  return server
}

async function freePort() {
  const server = await listen()
  const { port } = server.address()
  await once(server.close(), "close")
  return port
}

async function acceptsConnections(port) {
  const socket = connect(port, "127.0.0.1")
  try {
    await once(socket, "connect")
    return true
  } catch {
    return false
  } finally {
    socket.destroy()
  }
}

function forwardedHeaders(headers) {
  return Object.fromEntries(Object.entries(headers).filter(([name]) => !REMOVED_HEADER.test(name)))
}

function sendError(response, { status, type }) {
  if (type) response.setHeader("lambda-web-error-type", type)
  const head = `<head>\n  <title>HTTP Error ${status}</title>\n</head>`
  const body = `<body>\n  <h1>${status} ${STATUS_CODES[status]}</h1>\n</body>`
  response.writeHead(status, { "content-type": "text/html" }).end(`<!DOCTYPE html>\n<html>\n${head}\n${body}\n</html>`)
}

/** One execution environment: the launcher and its child, in a process group of their own. */
class Environment {
  requests = 0
  idleTimer
  /** The exit code of the launcher, or the signal that has ended it. */
  exit
  /** Whether the program was still running when the launcher had exited. */
  hasLeftChild = false
  agent = new Agent({ keepAlive: true })
  #launcher

  constructor(name, folder, variables, onOutput) {
    this.name = name
    const spawned = this.#spawn(folder, variables, onOutput)
    this.ended = spawned.then(() => this.#waitForExit())
    this.isReady = spawned.then(() => this.#waitUntilListening())
  }

  async #spawn(folder, variables, onOutput) {
    this.port = await freePort()
    const command = `ulimit -n ${FILE_DESCRIPTORS} && exec "$0" index.js`
    const env = { ...variables, AWS_LAMBDA_HTTP_ENDPOINT: `127.0.0.1:${this.port}` }
    const stdio = ["ignore", "pipe", "pipe"]
    this.#launcher = spawn("/bin/sh", ["-c", command, process.execPath], { cwd: folder, env, stdio, detached: true })
    this.#launcher.stdout.setEncoding("utf8").on("data", onOutput)
    this.#launcher.stderr.setEncoding("utf8").on("data", onOutput)
  }

  async #waitForExit() {
    const [code, signal] = await once(this.#launcher, "exit")
    this.hasLeftChild = this.kill()
    this.exit = code ?? signal
    clearTimeout(this.idleTimer)
  }

  async #waitUntilListening() {
    const deadline = performance.now() + START_MS_MAX
    while (this.exit === undefined && performance.now() < deadline) {
      if (await acceptsConnections(this.port)) return true
      await sleep(5)
    }
    this.kill()
    return false
  }

  /** Kills all processes of the environment, and returns whether it had one. */
  kill() {
    if (!this.#launcher || this.exit !== undefined) return false
    try {
      return process.kill(-this.#launcher.pid, "SIGKILL")
    } catch {
      return false
    }
  }

  /** Only the launcher gets SIGTERM. */
  async stop(stopMs) {
    await this.isReady
    this.#launcher.kill("SIGTERM")
    const timer = setTimeout(() => this.kill(), stopMs)
    await this.ended
    clearTimeout(timer)
  }
}

/** An endpoint that starts environments on demand, and sends each request to a random one. */
export class Platform {
  /** The environments that get requests. */
  environments = new Set()
  /** All environments, also the ended ones. */
  started = []
  /** What all environments have printed. */
  log = ""
  /** What a correct program never causes: responses that reach the time limit, and calls of the classic runtime API. */
  violations = []
  /** Called for each request. It may return one of `ERRORS`, which the client then gets. */
  injectError = () => undefined
  #options
  #folder = mkdtempSync(join(tmpdir(), "leat-web-"))
  #runtimeApi
  #requestCount = 0

  /** Opens an endpoint without environments. They end with this process. */
  static async open(options) {
    const platform = new Platform({ ...DEFAULTS, ...options })
    await platform.#listen()
    return platform
  }

  constructor(options) {
    this.#options = options
    this.random = seededRandom(options.seed)
    copyFileSync(LAUNCHER, join(this.#folder, "index.js"))
    symlinkSync(resolve(options.program), join(this.#folder, "bootstrap"))
    process.on("exit", () => {
      for (const environment of this.started) environment.kill()
      rmSync(this.#folder, { recursive: true })
    })
    for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1))
  }

  async #listen() {
    this.#runtimeApi = await listen((request, response) => {
      this.violations.push(`the program has called ${request.url} of the runtime API`)
      response.writeHead(404).end()
    })
    const endpoint = await listen((request, response) => this.#handle(request, response))
    this.url = `http://127.0.0.1:${endpoint.address().port}`
  }

  /** Ends an environment without a signal that it could handle. */
  async kill(environment) {
    this.environments.delete(environment)
    await environment.isReady
    environment.kill()
    await environment.ended
  }

  /** Stops routing to an environment, and shuts it down. AWS does not promise to wait for its requests. */
  async stop(environment) {
    this.environments.delete(environment)
    await environment.stop(this.#options.stopMs)
  }

  /** Returns a random one of these environments. */
  choose(environments = [...this.environments]) {
    return environments[Math.floor(this.random() * environments.length)]
  }

  #startEnvironment() {
    // There is neither PATH nor HOME.
    const variables = {
      AWS_LAMBDA_INITIALIZATION_TYPE: "native-http",
      AWS_LAMBDA_RUNTIME_API: `127.0.0.1:${this.#runtimeApi.address().port}`,
      AWS_LAMBDA_FUNCTION_MEMORY_SIZE: "2048",
      AWS_REGION: "us-east-1",
      AWS_EC2_METADATA_DISABLED: "true",
      ...this.#options.variables,
    }
    const name = `environment-${this.started.length}`
    const environment = new Environment(name, this.#folder, variables, (text) => (this.log += text))
    this.started.push(environment)
    this.environments.add(environment)
    environment.ended.then(() => this.environments.delete(environment))
    this.#stopWhenIdle(environment)
    return environment
  }

  #stopWhenIdle(environment) {
    clearTimeout(environment.idleTimer)
    environment.idleTimer = setTimeout(() => {
      if (environment.requests === 0) this.stop(environment)
    }, this.#options.idleMs)
  }

  /** Returns an environment with room for a request, or nothing if no further one may start. */
  #route() {
    const { concurrency, environmentsAtStart, environmentsMax } = this.#options
    if (this.environments.size === 0) {
      for (let count = 0; count < environmentsAtStart; count++) this.#startEnvironment()
    }
    const withRoom = [...this.environments].filter(({ requests }) => requests < concurrency)
    if (withRoom.length > 0) return this.choose(withRoom)
    return this.environments.size < environmentsMax ? this.#startEnvironment() : undefined
  }

  async #handle(request, response) {
    response.setHeader("lambda-web-request-id", `request-${this.#requestCount++}`)
    // Leat reads the whole request before it responds, so buffering the body hides nothing.
    const parts = await request.toArray().catch(() => undefined)
    if (!parts) return
    if (!METHODS.includes(request.method)) return sendError(response, ERRORS.malformed)
    const injected = this.injectError(request)
    if (injected && !injected.hasRun) return sendError(response, injected)
    const environment = this.#route()
    if (!environment) return sendError(response, ERRORS.throttled)
    environment.requests += 1
    const isReady = await environment.isReady
    const body = Buffer.concat(parts)
    const error = isReady ? await this.#forward(environment, request, body, response, injected) : ERRORS.notStarted
    environment.requests -= 1
    this.#stopWhenIdle(environment)
    if (!response.headersSent) sendError(response, error)
    else if (error && response.hasHeader("content-length")) response.destroy()
    else response.end()
  }

  /** Passes a request on, and streams its response without ending it. Returns one of `ERRORS` if that fails. */
  async #forward({ name, port, agent }, { method, url: path, headers: given }, body, response, injected) {
    const headers = {
      ...forwardedHeaders(given),
      "x-forwarded-for": [given["x-forwarded-for"] ?? [], "127.0.0.1"].flat().join(", "),
      // AWS sends https. Clients follow the URLs that Leat builds from this header, and the stand-in has no TLS.
      "x-forwarded-proto": "http",
      "lambda-web-request-id": response.getHeader("lambda-web-request-id"),
      "lambda-web-endpoint-name": "prod",
    }
    if (body.length > 0) headers["content-length"] = body.length
    response.setHeader("lambda-web-logstream", name)
    const signal = AbortSignal.timeout(1_000 * this.#options.variables.LEAT_WEB_TIMEOUT_SECS + TIMEOUT_DELAY_MS)
    const forwarded = sendRequest({ host: "127.0.0.1", port, agent, method, path, headers, signal }).end(body)
    // Reading the response reports the later errors.
    forwarded.on("error", () => {})
    try {
      const [origin] = await once(forwarded, "response")
      if (injected) {
        await origin.toArray()
        return injected
      }
      response.writeHead(origin.statusCode, forwardedHeaders(origin.headers)).flushHeaders()
      for await (const part of origin) response.write(part)
      return undefined
    } catch {
      if (!signal.aborted) return ERRORS.died
      this.violations.push(`${method} ${path} has reached the time limit`)
      return ERRORS.timeout
    }
  }
}
