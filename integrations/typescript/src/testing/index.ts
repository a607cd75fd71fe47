// Starts a real Leat for a test.

/// <reference lib="esnext.disposable" preserve="true" />

import { spawn } from "node:child_process";
import { createRequire } from "node:module";
import type { Socket } from "node:net";
import { join } from "node:path";
import { checkOptions, messageOf } from "../errors.js";

const SERVER_PACKAGE = "leat-server";
const START_TIMEOUT_MS = 60_000;
/** An idle server stops in order within this time. For an unanswered webhook, it would wait for seconds. */
const STOP_TIMEOUT_MS = 100;
const OUTPUT_CHARACTERS_MAX = 10_000;
/** Flags take precedence over these variables. */
const SETTINGS = {
  LEAT_STORE: "memory:",
  LEAT_LISTEN: "127.0.0.1:0",
  LEAT_WEBHOOK_HOSTS: "127.0.0.1,localhost,[::1]",
  LEAT_DRAIN_TIMEOUT_MS: "0",
};
/** Runs its arguments, and ends its process group when its input ends. That also happens if the test is killed. */
const SUPERVISOR = `"$@" & trap '' TERM USR2; exec >&- 2>&-; read -r _; kill 0; wait $!`;

/** A running Leat. `await using` stops it at the end of the block. */
export interface TestServer extends AsyncDisposable {
  /** The option `url` for a client, which needs no token. */
  readonly url: string;
  /** Stops the server, and waits until it has ended. All its data is lost. */
  stop(): Promise<void>;
}

/** The options of `startLeat`. */
export interface TestServerOptions {
  /** Further flags of `leat serve`. */
  args?: readonly string[];
}

/**
 * Starts Leat on a free port, with its data in memory. It may call receivers on this machine, and ignores the variables
 * `LEAT_*`. It does not keep this process alive, and ends with it at the latest.
 *
 * The program is that of the package `leat-server`, or else `leat` on the path.
 *
 * @example
 * const leat = await startLeat();
 * @throws {Error} with the output of the server, if it is not found or does not start.
 */
export async function startLeat(options: TestServerOptions = {}): Promise<TestServer> {
  checkOptions("startLeat", options, ["args"]);
  const { args = [] } = options;
  if (process.platform === "win32") throw new Error("Leat does not run on Windows. Run the tests in WSL.");
  const program = await findProgram();
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("LEAT_"));
  const env = { ...Object.fromEntries(inherited), ...SETTINGS };
  const shell = spawn("/bin/sh", ["-c", SUPERVISOR, "sh", program.path, "serve", ...args], { env, detached: true });
  const ended = new Promise<number | null>((resolve, reject) => shell.on("close", resolve).on("error", reject));
  const handles = [shell, shell.stdout as Socket, shell.stderr as Socket];
  shell.stdin.on("error", () => {});

  /** Leat does not handle this signal. Unlike with SIGKILL, the supervisor survives, and waits for the end. */
  function kill(): void {
    try {
      if (shell.pid) process.kill(-shell.pid, "SIGUSR2");
    } catch {
      // The server has just ended.
    }
  }

  async function stop(): Promise<void> {
    for (const handle of handles) handle.ref();
    shell.stdin.end();
    const deadline = AbortSignal.timeout(STOP_TIMEOUT_MS);
    deadline.addEventListener("abort", kill);
    await ended.finally(() => deadline.removeEventListener("abort", kill));
  }

  let output = "";
  const note = (text: string) => (output = (output + text).slice(-OUTPUT_CHARACTERS_MAX));
  shell.stderr.setEncoding("utf8").on("data", note);
  // Unlike `setTimeout`, this works while a test fakes the timers.
  const timeout = AbortSignal.timeout(START_TIMEOUT_MS);
  const ready = new Promise<string | undefined>((resolve) => {
    shell.stdout.setEncoding("utf8").on("data", (text: string) => {
      const url = / is ready at (\S+)\s/.exec(note(text))?.[1];
      if (url) resolve(url);
    });
    shell.stdout.on("end", () => resolve(undefined));
    timeout.addEventListener("abort", () => resolve(undefined));
  });

  const url = await Promise.race([ready, ended.then(() => undefined)]);
  if (url) {
    for (const handle of handles) handle.unref();
    return { url, stop, [Symbol.asyncDispose]: stop };
  }
  const failure = timeout.aborted ? `was not ready after ${START_TIMEOUT_MS / 1_000} seconds` : "did not start";
  await stop();
  if (program.absence && (await ended) === 127) {
    throw new Error(
      "Leat was not found. Install the package leat-server, or put leat on the path. " +
        `In Leat's repository, integrations/server/README.md shows how to make that package.\n${program.absence}`,
    );
  }
  throw new Error(`Leat (${program.path}) ${failure}. Its output:\n${output}`);
}

/** Returns the program, and if that is not the one of the package, why not. */
async function findProgram(): Promise<{ path: string; absence?: string }> {
  const loaders = [
    // If this client is a link to a checkout, only the working directory leads to the packages of the project.
    async () => createRequire(join(process.cwd(), "test.js"))(SERVER_PACKAGE),
    async () => import(SERVER_PACKAGE),
  ];
  const reasons = new Set<string>();
  for (const load of loaders) {
    try {
      const server = await load();
      return { path: server.binaryPath() };
    } catch (error) {
      // The further lines list the modules that have led here.
      reasons.add(messageOf(error).replace(/\n.*/s, ""));
    }
  }
  return { path: "leat", absence: [...reasons].join("\n") };
}
