// Events, queries, models and options.

/** The events of a stream are a union of such types, for example `{ type: "opened"; data: { cents: number } }`. */
export type AnyEvent = { type: string; data?: unknown; data_base64?: string };

/** A `Date`, milliseconds since 1970, or a text with its zone, such as `2030-01-31T12:00:00Z`. */
export type DueTime = Date | number | string;

/** @inline */
type EventFields = {
  /** The entities that the event concerns. */
  tags?: readonly string[];
  /** Leat recognises a repeated append by that of its first event, which is random by default. */
  id?: string;
  metadata?: Record<string, string>;
};

/** An event to append. */
export type NewEvent<E extends AnyEvent = AnyEvent> = E &
  EventFields & {
    /** Makes the event a timer, which a subscription with `when: "due"` sends at this time. */
    dueAt?: DueTime;
  };

/**
 * An event that was read from a stream.
 *
 * If it comes from a command with an id, its last tag is `command:{commandId}`, also after an erasure. An event of a
 * declared type has the field `commandId` instead. If you copy that tag into a new event, a condition or the query of a
 * decision, the client leaves it out, unless an item of a query has no other tag. A read leaves it out only if you pass
 * `event.tags` itself. An erasure keeps it in its query, and logs a warning.
 *
 * If another writer has stored an unpaired surrogate, such as half of an emoji, the data has U+FFFD in its place.
 */
export type StoredEvent<E extends AnyEvent = AnyEvent> = E &
  EventFields & {
    tags: readonly string[];
    position: number;
    /** Milliseconds since 1970. In a feed, it is the original's, so it can be earlier than the one before it. */
    timestamp: number;
    /** The time of a timer in milliseconds since 1970, rounded up to a second. */
    dueAt?: number;
    /** In a feed, the stream from which the event comes. */
    stream?: string;
    /** In a feed, the position of the event in its own stream. */
    streamPosition?: number;
  };

/** What an erasure leaves of an event. */
export type ErasedEvent<E extends AnyEvent = AnyEvent> = E extends AnyEvent
  ? Pick<
      StoredEvent<E>,
      | "type"
      | "tags"
      | "id"
      | "position"
      | "timestamp"
      | "dueAt"
      | "stream"
      | "streamPosition"
      | (keyof E & "commandId")
    > & {
      erased: true;
      data?: undefined;
    }
  : never;

/** What reads and decisions get. With `"deliver"`, the field `erased` tells the two cases apart. */
export type ReadEvent<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = [OnErased] extends [never]
  ? StoredEvent<E>
  : (StoredEvent<E> & { erased?: undefined }) | ErasedEvent<E>;

/** An event matches if it has one of the `types` and all `tags` of any item. An empty list does not restrict. */
export type Query<Type extends string = string> = readonly QueryItem<Type>[];

/** Matches the events that have one of the `types` and all `tags`. */
export type QueryItem<Type extends string = string> = {
  types?: readonly Type[];
  tags?: readonly string[];
  /** In a feed, the stream from which the event comes. */
  stream?: string;
};

/**
 * Folds the events of the type `E` that match a query into a `State`.
 *
 * If `E` has only some of the events of a stream, use `TypedModel`. `Model` accepts a query item without `types`, which
 * also matches the other events.
 */
export type Model<State, E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = Fold<
  State,
  E["type"],
  ReadEvent<E, OnErased>
>;

/** A model whose queries name the types `Type`, and which applies events of the type `Event`. */
export type Fold<State, Type extends string, Event> = {
  /**
   * Models share a state only if they have the same name, query, `initial` and text of their functions. Put the values
   * that `apply` captures into the name, unless the query has them.
   */
  name: string;
  /**
   * Lets the client save the state in Leat, so that a new process need not fold all events. Change it with whatever
   * `apply` calls or captures. Without it or the client's `codeVersion`, the state is only cached in the process. So is
   * a state that is too large to save, or whose client has a token without `append`.
   */
  version?: number | string;
  query: Query<Type>;
  initial: State;
  /** Returns the state after the event. It may change its argument, and must depend on nothing else. */
  apply: (state: State, event: Event) => State;
  /**
   * Only events that match this query fail a decision. A withdrawal need not fail because of a deposit. The new events
   * must then not contain the balance, or anything else that a deposit changes. Default: `query`.
   */
  conflictsWith?: Query<Type>;
  /**
   * Each event that matches `uses` takes one unit of a resource, of which a state has `left`. Commands that take units
   * then do not fail each other as long as there are enough.
   *
   * `uses` must be an item of the query, and the only one that matches these events. A decision may only ask whether
   * enough is left, and its events must not contain anything that was derived from the count.
   */
  counts?: { uses: QueryItem<Type>; left: (state: State) => number };
  /** Converts a state that is not plain JSON, such as a `Map`. A saved state for which `decode` throws is ignored. */
  codec?: { encode(state: State): unknown; decode(json: unknown): State };
  /** Whether the model fails at an erased event, gets it, or skips it. Default: the option of the client. */
  erased?: "error" | "deliver" | "skip";
  /** With `oldest`, the model does without events that have expired or were trimmed. Default: `start`, which fails. */
  from?: "start" | "oldest";
};

/** A model for each field of `States`. */
export type Models<States, E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = {
  [Key in keyof States]: Model<States[Key], E, OnErased>;
};

/** Returns the events of a command. To refuse the command, it throws or returns none. */
export type Decision<Input, E extends AnyEvent = AnyEvent> = (
  input: Input,
) => readonly NewEvent<E>[] | Promise<readonly NewEvent<E>[]>;

/** How far a read has got. It can be stored as JSON. In an empty stream, `position` is `null`. */
export type Cursor = { position: number | null; history: string | null };

/** The events of a read, and the cursor from which to continue. */
export type Batch<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = {
  events: ReadEvent<E, OnErased>[];
  cursor: Cursor;
};

/** No event after the cursor may match. Without a cursor, no event at all may match. */
export type Condition<Type extends string = string> = { failIfEventsMatch: Query<Type>; after?: Cursor };

/** A condition, a signal, or both. */
export type AppendOptions<Type extends string = string> =
  | (Condition<Type> & { signal?: AbortSignal })
  | { signal: AbortSignal | undefined; failIfEventsMatch?: never; after?: never };

/** The positions of the events of an append. */
export type Appended = {
  first: number;
  last: number;
  /**
   * Whether Leat had these events already, under the `id` or `commandId` that the caller gave. It is not enumerable.
   */
  readonly isRepeat?: boolean;
};

/** The result of a command that has stored events. */
export type Decided<E extends AnyEvent = AnyEvent> = Appended & {
  /**
   * The stored events, as a read returns them. A retry gets those of the first call, and the field `erased` marks any
   * that were erased since. It is not enumerable.
   *
   * Reading this field throws if the events could not be fetched or decoded, as when a later release has stored them.
   * The command has still succeeded.
   */
  readonly events: ReadEvent<E, "deliver">[];
};

/** The result of `appendSkippingStored`. Its `first` and `last` are the lowest and the highest position. */
export type AppendedBatch = Appended & {
  /** The position of each event. A skipped event has that of the earlier event with its id. */
  positions: number[];
  /** The indexes of the skipped events. After a retry, they include those that an earlier attempt has stored. */
  skipped: number[];
};

/** A read begins behind the cursor in `after`, or else at the start of the stream. */
export type ReadOptions = { after?: Cursor; signal?: AbortSignal };

/** The options of `follow`. */
export type FollowOptions = ReadOptions & {
  /**
   * The pause between two requests at the end of the stream. Without it, a request always waits at Leat, which holds an
   * invocation on Lambda.
   */
  intervalMs?: number;
};

/** The options of `watch`. */
export type WatchOptions = Omit<FollowOptions, "after"> & {
  /** Is called when an outage begins. The last state may then be outdated. Default: a warning in the console. */
  onOffline?: (error: Error & { code: string; status: number | undefined }) => void;
  /** Is called when the state is current again after an outage, also if it has not changed. */
  onOnline?: () => void;
};

/** A moment in the past of a stream: a position, the cursor of a read, or a time. The events at that moment count. */
export type AsOf = number | Cursor | Date;

/** The options of `read` and `readBackwards`. */
export type RangeOptions = ReadOptions & {
  /** The largest number of events to return. Default: all. */
  limit?: number;
  /** Only events below this position are read. To continue backwards, pass the position of the last event. */
  before?: number;
  /** Only the events at or after this time are read. */
  fromTime?: Date;
  /** Only the events before this time are read. */
  until?: Date;
  /** Only the events up to this moment are read. */
  asOf?: AsOf;
};

/** The options of `read`. */
export type DirectedOptions = RangeOptions & {
  /** With `true`, the newest events come first, as in `readBackwards`. */
  backwards?: boolean;
};

/** The options of `catchUp`. */
export type CatchUpOptions = Omit<RangeOptions, "limit">;

/** The options of `readBackwards`. */
export type BackwardsOptions = RangeOptions;

/** The options of `state`. */
export type StateOptions = {
  /** Gives the state at this moment, which is folded from the first event. Default: now. */
  asOf?: AsOf;
  signal?: AbortSignal;
};

/** A field that is `undefined` is left out. */
export type Metadata = Record<string, string | undefined>;

/** The options of `decide`. */
export type DecideOptions = {
  /**
   * Of all commands with this id, only one appends. Its events get `command:{commandId}` as their last tag. Without an
   * equal `input`, a retry must decide the same events. It returns the events of the first call.
   */
  commandId?: string;
  /**
   * What the caller has asked for, as JSON. A call with the same `commandId`, `commandName` and `input` is a retry, and
   * gets the first result. Its decision runs only if it reads a tag such as `account:bob`, and the stored events have
   * only other `account:` tags, which it must then yield. So include the caller, unless the id is unique to them.
   *
   * Once all events of the first call are erased, its input is unknown, and the client compares the events instead.
   */
  input?: unknown;
  /** The kind of command, such as "order". `input` needs it. */
  commandName?: string;
  /**
   * A secret for the stored hash of `input`. Without it, readers can test guesses of personal data, also after an
   * erasure.
   */
  inputKey?: string;
  /** If it aborts after the append was sent, the call fails with an `UnknownOutcomeError`. */
  signal?: AbortSignal;
};

/** The options of `new EventStream(…)`. */
export type Options<OnErased extends "deliver" = never> = {
  /**
   * Address of a server or function. One final `/v1` is dropped, so a stage named `v1` needs `/v1/v1`. A gateway that
   * permits only some routes must include `POST …/events/query`, which long queries and commands use.
   */
  url: string;
  basin: string;
  stream: string;
  /** Root token or access token, if Leat requires one. */
  accessToken?: string;
  /** Replaces the token in a browser. The client can then only read the events of the link's query. */
  link?: string;
  /** The state that comes with the link for a model. */
  start?: string | null;
  /**
   * Gets a link from your backend. It is called before the first request unless `link` is set, when Leat refuses the
   * link, as after its expiry, and when the state in `start` is of no use any more, as after an erasure. All watches of
   * the client share a call. If it throws, that counts as an outage. If it returns `null`, as for a user who has signed
   * out, the calls that lack a valid link fail with `authn`. Without this option, a watch reads all events again after
   * an erasure, and fails when its link expires.
   */
  renewLink?: () => Promise<{ link: string; start?: string | null } | null>;
  /**
   * What `watch` and `follow` do while their tab of a browser is hidden. By default, they `pause`, and catch up when
   * the tab is shown. If events expire meanwhile, `follow` fails with `events_gone`. With `continue`, a poll can be a
   * minute late, because browsers slow down the timers of hidden tabs.
   */
  whileHidden?: "pause" | "continue";
  /**
   * A failing request is repeated for this long, and one attempt may take half of it. The time for which a command has
   * waited for others counts. Default: 30,000.
   */
  timeoutMs?: number;
  /**
   * Metadata for every new event, whose own keys win. A function is called once for each append or command, in the
   * context of its caller.
   */
  metadata?: Metadata | (() => Metadata | undefined);
  /**
   * Stands for the code that models and views call, such as the id of a deployment. With it, the states of all models
   * are saved, as if each had this `version`.
   */
  codeVersion?: string;
  /**
   * A long read fetches several ranges at once, while the process has fewer than this number of such requests. That
   * includes folds and builds of views. For a minute after a 429, it uses none. The default is 3.
   */
  extraReads?: number;
  /**
   * Whether a read throws at an erased event, delivers it, or skips it. `deliver` must also be a type argument.
   * Default: `error`.
   */
  erased?: "error" | "skip" | OnErased;
  /** Whether a read throws at the placeholder of a repair, or skips it. Default: `error`. */
  lost?: "error" | "skip";
  /**
   * With `error`, a stored event of a type that the option `events` lacks fails with `unknown_version`, and a new one
   * is refused. With `deliver`, both pass unchecked. Default: `error` if the client has the option `events`.
   */
  undeclared?: "error" | "deliver";
  /**
   * Replaces the global `fetch`, for example to sign requests. It must not repeat them, or the client misses that an
   * outcome is unknown. In Node 26, give it an `Agent` of undici with `allowH2: false`, because over HTTP/2 each retry
   * takes the same connection, even if that is dead.
   */
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
};

/** Selects up to 1,000 events for `erase`, in place of a query. */
export type Positions = { positions: readonly number[] };

/** The options of `erase` that do not concern views. */
export type EraseOptions = {
  /** Only counts what would be erased. */
  dryRun?: boolean;
  /**
   * Must be true if an item of the query names neither a tag nor a stream, because that item erases everybody's events.
   * For a client from `forStream`, a type is enough, unless its stream is a feed.
   */
  confirmAll?: boolean;
  /**
   * Must be true for a feed, where an erasure removes only the copies, and the streams keep the data. The copies return
   * if the feed is built again from the streams.
   */
  copiesOnly?: boolean;
  signal?: AbortSignal;
};

/** What `erase` has erased, or would erase. */
export type Erasure = {
  /** Events that were erased, or that would be. Those that were erased before do not count. */
  events: number;
  /** Their copies in the feed and among parked events. */
  copies: number;
  /** Only a dry run can be incomplete. Its numbers are then lower bounds, or its lists are cut. */
  isComplete: boolean;
  /** In a dry run, the number of events of each type, if the token may read them. */
  types?: Record<string, number>;
  /**
   * In a dry run, the number of events for each tag that the query does not name. These entities would lose data, too.
   */
  otherTags?: Record<string, number>;
};

/** The options of `link`. */
export type LinkOptions = {
  /** Seconds, up to 30 days. Default: 3,600. */
  expiresIn?: number;
  signal?: AbortSignal;
};

/** The options for `new EventStream(…)` in a browser. `expiresAt` is a time in the form of RFC 3339. */
export type Link = {
  url: string;
  basin: string;
  stream: string;
  link: string;
  expiresAt: string;
  /** In the link for a model, its state and some of its events. */
  start?: string;
};
