// The rules of dependency-cruiser for the TypeScript client. Those for Python are in its `pyproject.toml`.

/** Each layer may import only those after it. */
const layers = [
  "memory/",
  "testing/",
  "react/",
  "index.ts",
  "stream.ts",
  "views/",
  "reactions/",
  "commands/",
  "models/",
  "events/",
  "http/",
  "errors.ts",
  "common/",
].map((layer) => `^integrations/typescript/src/${layer}`);

const downwards = layers.map((layer, index) => ({
  name: "imports-go-down",
  severity: "error",
  from: { path: layer },
  to: { pathNot: layers.slice(index), dependencyTypes: ["local"] },
}));

export default {
  forbidden: [...downwards, { name: "no-circle", severity: "error", from: {}, to: { circular: true } }],
  options: { tsPreCompilationDeps: true, doNotFollow: "node_modules" },
};
