// Checks the types of the given files. Unlike `tsc`, it reports nothing about the files that they import, which may be
// exempt.
import ts from "typescript";

const client = `${import.meta.dirname}/../../integrations/typescript/src`;

// TypeScript needs annotations. In JavaScript, only what can be inferred is checked.
for (const strict of [true, false]) {
  const files = process.argv.slice(2).filter((file) => /\.[cm]?tsx?$/.test(file) === strict);
  const options = {
    strict,
    checkJs: true,
    noEmit: true,
    allowImportingTsExtensions: true,
    target: ts.ScriptTarget.ES2025,
    module: ts.ModuleKind.Preserve,
    moduleDetection: ts.ModuleDetectionKind.Force,
    types: ["node"],
    // The shop and a benchmark import the client by the name of its package.
    paths: {
      "leat-events": [`${client}/index.ts`],
      "leat-events/memory": [`${client}/memory/index.ts`],
      "leat-events/postgres": [`${client}/views/postgres.ts`],
      "leat-events/sqlite": [`${client}/views/sqlite.ts`],
      "leat-events/testing": [`${client}/testing/index.ts`],
    },
    typeRoots: [`${import.meta.dirname}/node_modules/@types`],
  };
  const host = ts.createCompilerHost(options);
  const program = ts.createProgram(files, options, host);
  const errors = files.flatMap((file) => ts.getPreEmitDiagnostics(program, program.getSourceFile(file)));
  process.stderr.write(ts.formatDiagnostics(errors, host));
  if (errors.length > 0) process.exitCode = 1;
}
