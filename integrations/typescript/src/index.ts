// A client for the events of Leat that needs only `fetch`.

export type * from "./deliveries.js";
export { LeatError, UnknownOutcomeError } from "./errors.js";
export type { ErrorCode } from "./errors.js";
export { defineEvents } from "./events.js";
export type { DeclaredEvents, EventDeclaration, EventOf, NewEventOf, StandardSchema } from "./events.js";
export { capacity } from "./models.js";
export { BadEventError, UnavailableError } from "./reactions.js";
export { EventStream } from "./stream.js";
export type * from "./types.js";
export type { SelectOptions, View, ViewDefinition, ViewStatus } from "./view.js";
