// The types of leat-events.js, which is the client for TypeScript in one file. Leat's script examples/vendor writes it.

export * from "leat-events";
