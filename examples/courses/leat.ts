// In your own project, install the package, and import from "leat-events".
export * from "../../integrations/typescript/src/index.ts";
