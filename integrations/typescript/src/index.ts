// A client for the events of Leat that needs only `fetch`.

export { LeatError, UnknownOutcomeError } from "./errors.js";
export { capacity } from "./models.js";
export { EventStream } from "./stream.js";
export type * from "./types.js";
