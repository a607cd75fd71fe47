// A client for the events of Leat that needs only `fetch`.

export type * from "./reactions/types.js";
export { LeatError, UnknownOutcomeError } from "./errors.js";
export type { ErrorCode } from "./errors.js";
export { defineEvents } from "./events/define.js";
export type { DeclaredEvents, EventDeclaration, EventOf, NewEventOf, StandardSchema } from "./events/define.js";
export type { Matching } from "./events/matching.js";
export { capacity } from "./models/model.js";
export { BadEventError, UnavailableError } from "./reactions/answers.js";
export { EventStream } from "./stream.js";
export type * from "./common/narrowing.js";
export type * from "./common/types.js";
export type {
  EraseWithViewsOptions,
  PublishOptions,
  SelectOptions,
  View,
  ViewDefinition,
  ViewStatus,
} from "./views/view.js";
