#!/usr/bin/env node
// Runs the program `leat`, and passes on signals and the exit status.
//
// Leat is a child with the same terminal and process group. A signal to that group, such as Ctrl-C, reaches Leat
// directly. It must not be passed on, because a second signal ends Leat at once. For the same reason, Leat cannot
// replace this process with `process.execve`: it would also get the signal that npm repeats.

const { spawn } = require("node:child_process");
const { constants } = require("node:os");
const { binaryPath } = require("./index.js");

const SIGNALS = ["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2"];
/** npm and `npx` repeat a signal of the group to their child. Within this time, a signal counts as such a repeat. */
const REPEAT_MS = 1_000;

/**
 * Starts an idle shell in the process group. Node does not tell to whom a signal was sent, but this shell gets only
 * those of the group, and dies of them. It also kills Leat if this process is killed.
 *
 * Returns a function that ends the shell, and tells whether a signal had ended it before.
 *
 * @param {number | undefined} pid
 */
function watchGroup(pid) {
  const shell = spawn("/bin/sh", ["-c", `read -r _ || kill -KILL ${pid}`], { stdio: ["pipe", "ignore", "ignore"] });
  const wasSignalled = new Promise((resolve) => {
    shell.on("exit", (code) => resolve(code !== 0));
    // Some containers have no shell.
    shell.on("error", () => resolve(false));
  });
  shell.stdin.on("error", () => {});
  return () => {
    shell.stdin.end("\n");
    return wasSignalled;
  };
}

function run() {
  let groupSignalAt = -Infinity;
  let earlierSignals = Promise.resolve();

  /** @param {NodeJS.Signals} signal */
  function passOn(signal) {
    const wasForGroup = endWatch();
    endWatch = watchGroup(leat.pid);
    earlierSignals = earlierSignals.then(async () => {
      if (await wasForGroup) groupSignalAt = performance.now();
      else if (performance.now() - groupSignalAt > REPEAT_MS) leat.kill(signal);
    });
  }

  for (const signal of SIGNALS) process.on(signal, passOn);
  const binary = binaryPath();
  const leat = spawn(binary, process.argv.slice(2), { stdio: "inherit" });
  leat.on("error", (error) => fail(`Cannot run ${binary}: ${error.message}`));
  if (leat.pid === undefined) return;
  let endWatch = watchGroup(leat.pid);

  leat.on("exit", async (code, signal) => {
    for (const name of SIGNALS) process.off(name, passOn);
    await endWatch();
    // Node ignores some signals. Then the code is the one that a shell would report.
    process.exitCode = signal ? 128 + constants.signals[signal] : Number(code);
    if (signal) process.kill(process.pid, signal);
  });
}

/** @param {string} message */
function fail(message) {
  console.error(message);
  process.exit(1);
}

try {
  run();
} catch (error) {
  fail(Object(error).message);
}
