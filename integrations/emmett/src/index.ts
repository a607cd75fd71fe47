// An event store for Emmett on Leat.

export type { LeatConsumer } from "./consumer.js";
export { ErasedEventError, MissingEventsError, UnknownOutcomeError } from "./errors.js";
export type { ErasedEvent, LeatEventMetadata, LeatFeedMetadata } from "./events.js";
export { getLeatEventStore } from "./store.js";
export type { LeatEventStore, LeatEventStoreOptions } from "./store.js";
