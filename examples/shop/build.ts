// Builds the folder dist, which has the code of all functions.

import { cpSync, existsSync, rmSync, writeFileSync } from "node:fs";
import { build } from "esbuild";

if (!existsSync("vendor/leat-aws/template.yaml")) {
  console.error("The template of Leat is missing. Run: /path/to/leat/examples/vendor aws");
  process.exit(1);
}

rmSync("dist", { recursive: true, force: true });
await build({
  entryPoints: ["lambda.ts"],
  outfile: "dist/lambda.mjs",
  bundle: true,
  // A minifier would hide some changes of a model or view from the client.
  minify: false,
  platform: "node",
  format: "esm",
  // The SDK of AWS loads the modules of Node with `require`.
  banner: { js: 'const require = (await import("node:module")).createRequire(import.meta.url);' },
});
cpSync("static", "dist/static", { recursive: true });
// So each deployment runs Setup, and all functions read their secrets again.
writeFileSync("dist/built-at", new Date().toISOString());
