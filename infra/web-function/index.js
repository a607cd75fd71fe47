// Starts Leat in a Lambda Web Function, where AWS runs only Node and Python.
//
// No request passes through this process: Leat itself listens on AWS_LAMBDA_HTTP_ENDPOINT. AWS watches and signals only
// this process, so it forwards SIGTERM, and exits when Leat does. AWS then replaces the environment.

const { spawn } = require("node:child_process");
const { constants } = require("node:os");
const { join } = require("node:path");

// Until this handler exists, SIGTERM would end this process alone. It cannot run before `leat` is set.
process.on("SIGTERM", () => leat.kill("SIGTERM"));

const program = join(__dirname, "bootstrap");
const leat = spawn(program, [], { stdio: ["ignore", "inherit", "inherit"] });

leat.on("error", (error) => {
  console.error(`Cannot run ${program}, which must be an executable file for arm64: ${error.message}`);
  process.exit(1);
});

leat.on("exit", (code, signal) => process.exit(signal ? 128 + constants.signals[signal] : code));
