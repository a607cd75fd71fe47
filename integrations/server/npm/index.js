// Finds the program `leat` for this platform.

const { existsSync } = require("node:fs");
const { join } = require("node:path");
const manifest = require("./package.json");

const PLATFORMS = ["linux-x64", "linux-arm64", "darwin-x64", "darwin-arm64"];

function currentPlatform() {
  const platform = `${process.platform}-${process.arch}`;
  if (process.platform !== "linux") return platform;
  // Otherwise, a report looks up the name of each open socket.
  const before = Object(process.report).excludeNetwork;
  Object.assign(process.report, { excludeNetwork: true });
  const { glibcVersionRuntime } = Object(process.report.getReport()).header;
  Object.assign(process.report, { excludeNetwork: before });
  return glibcVersionRuntime ? platform : `${platform}-musl`;
}

/** Returns the path of the program. Throws an error that names the remedy if it is not installed. */
exports.binaryPath = function binaryPath() {
  const platform = currentPlatform();
  if (!PLATFORMS.includes(platform)) {
    throw new Error(
      `leat-server has no program for ${platform}. It supports Linux with glibc 2.28 or newer and macOS 11 or newer, ` +
        "on x86-64 and arm64. On Windows, use WSL. Elsewhere, use a container, or build Leat with Cargo.",
    );
  }
  return "optionalDependencies" in manifest ? pathInDependency(platform) : pathInThisPackage(platform);
};

/** @param {string} platform */
function pathInThisPackage(platform) {
  const path = join(__dirname, platform, "leat");
  if (existsSync(path)) return path;
  throw new Error(`This leat-server was packed without a program for ${platform}. Pack a build for that platform.`);
}

/** @param {string} platform */
function pathInDependency(platform) {
  const name = `@leat-server/${platform}`;
  let installed;
  try {
    installed = require(`${name}/package.json`).version;
  } catch (cause) {
    throw new Error(
      `The package ${name} is missing. Install leat-server again on this machine, with its optional dependencies.`,
      { cause },
    );
  }
  const { version } = manifest;
  if (installed !== version) {
    throw new Error(`leat-server has version ${version}, but ${name} has ${installed}. Install leat-server again.`);
  }
  return require.resolve(`${name}/leat`);
}
