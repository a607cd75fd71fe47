// Events, queries and options.

/** The events of a stream are a union of such types, for example `{ type: "opened"; data: { cents: number } }`. */
export type AnyEvent = { type: string; data?: unknown; data_base64?: string };

export type NewEvent<E extends AnyEvent = AnyEvent> = E & {
  /** The entities that the event concerns. */
  tags?: readonly string[];
  /** Leat recognises a repeated append by that of its first event, which is random by default. */
  id?: string;
  metadata?: Record<string, string>;
};

export type StoredEvent<E extends AnyEvent = AnyEvent> = NewEvent<E> & {
  tags: readonly string[];
  position: number;
  /** Milliseconds since 1970. */
  timestamp: number;
};

/** What an erasure leaves of an event. */
export type ErasedEvent<E extends AnyEvent = AnyEvent> = E extends AnyEvent
  ? Pick<StoredEvent<E>, "type" | "tags" | "id" | "position" | "timestamp"> & { erased: true; data?: undefined }
  : never;

/** What reads and decisions get. With `"deliver"`, the field `erased` tells the two cases apart. */
export type ReadEvent<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = [OnErased] extends [never]
  ? StoredEvent<E>
  : (StoredEvent<E> & { erased?: undefined }) | ErasedEvent<E>;

/** An event matches if it has one of the `types` and all `tags` of any item. An empty list does not restrict. */
export type Query<Type extends string = string> = readonly { types?: readonly Type[]; tags?: readonly string[] }[];

/** How far a read has got. It can be stored as JSON. In an empty stream, `position` is `null`. */
export type Cursor = { position: number | null; history: string | null };

export type Batch<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = { events: ReadEvent<E, OnErased>[]; cursor: Cursor };

/** No event after the cursor may match. Without a cursor, no event at all may match. */
export type Condition<Type extends string = string> = { failIfEventsMatch: Query<Type>; after?: Cursor };

/** The positions of the events of an append. */
export type Appended = {
  first: number;
  last: number;
  /** Whether Leat had these events already, under the `id` or `commandId` that the caller gave. It is not enumerable. */
  readonly isRepeat?: boolean;
};

export type ReadOptions = { after?: Cursor; signal?: AbortSignal };

export type DecideOptions = {
  /** Of all commands with this id, only one appends. Its events get the tag `command:{commandId}`. A repeat must decide the same events. */
  commandId?: string;
};

export type Options<OnErased extends "deliver" = never> = {
  /** Address of a server or function, without `/v1`. */
  url: string;
  basin: string;
  stream: string;
  /** Root token or access token, if Leat requires one. */
  accessToken?: string;
  /** A failing request is repeated for this long, and one attempt may take half of it. Default: 30,000. */
  timeoutMs?: number;
  /** Whether a read throws at an erased event, delivers it, or skips it. `deliver` must also be a type argument. Default: `error`. */
  erased?: "error" | "skip" | OnErased;
  /** Whether a read throws at the placeholder of a repair, or skips it. Default: `error`. */
  lost?: "error" | "skip";
  /** Replaces the global `fetch`, for example to sign requests. */
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
};
