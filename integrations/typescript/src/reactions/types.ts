// The types of subscriptions, reactions and handlers.

import type { AnyEvent, Cursor, Query, ReadEvent } from "../common/types.js";

/**
 * Where a subscription sends its events. A FIFO queue keeps the order of an event only within its first tag that
 * begins with `groupByTag`, because a message has one group.
 */
export type Target =
  { url: string; queue?: undefined; groupByTag?: undefined } | { queue: string; url?: undefined; groupByTag?: string };

/** The options of `subscribe`. */
export type SubscribeOptions<Type extends string = string> = Target & {
  /** Default: all events. */
  query?: Query<Type>;
  /**
   * Gives an existing subscription this query for the events after its position. It keeps its parked events. By
   * default, another query fails the call. To remove the query, pass `query: []`.
   */
  changeQuery?: boolean;
  /**
   * An event is sent no earlier than this long after its append. 0 removes the delay of an existing subscription, so
   * all waiting events come at once. A call that leaves it out fails if the subscription has a delay.
   */
  delayMs?: number;
  /**
   * With `due`, an event is sent at its `dueAt`, or at once if it has none. With `arrival`, timers are sent at once,
   * too. It cannot change. Without it, events are sent at once, but the subscription stops at a timer that is not yet
   * due, if its query names that type.
   */
  when?: "arrival" | "due";
  /** Where a new subscription begins: after the cursor of a read, or at a position. Default: `end`. */
  from?: "start" | "end" | Cursor | number;
  /** Leat sets an event aside after it has failed alone this many times. By default, it blocks all later ones. */
  parkAfter?: number;
  /** The most events in one call. */
  batchEvents?: number;
  /** The largest body of a call. The receiver reads a larger event from the stream. */
  batchBytes?: number;
  /** The time for an answer. */
  timeoutMs?: number;
  /** Further headers of each call. */
  headers?: Record<string, string>;
  signal?: AbortSignal;
};

/**
 * A `Request` of fetch, Node's `IncomingMessage`, the Lambda event of a function URL, gateway or load balancer, or
 * `{ headers, body }`.
 */
export type WebhookRequest = {
  headers?: object | null;
  multiValueHeaders?: object | null;
  body?: unknown;
  isBase64Encoded?: boolean;
};

/** One of the `Records` of a Lambda event, a message of the AWS SDK, or the body of either. */
export type SqsMessage = SqsRecord | { Body?: string } | string;

/**
 * What a receiver does with events that have no content. By default it fails, so that Leat sends them again.
 *
 * @inline
 */
type ContentOptions = {
  /** Default: the option of the client. */
  erased?: "error" | "skip";
  /** Default: the option of the client. */
  lost?: "error" | "skip";
  /** Is told that `count` events up to `position` were gone before their delivery. The receiver then goes on. */
  onExpired?: (gap: { subscription: string; position: number; count: number }) => unknown;
};

/** The options of a webhook. */
export type HandlerOptions = ContentOptions & {
  /**
   * The most reactions that run at once for one subscription. Default: 1.
   *
   * Each batch begins with one reaction at a time, and adds one for each success. Events begin in their order, so an
   * event that waits for its key holds up all later ones. If keys must not delay each other, use a FIFO queue.
   */
  concurrency?: number;
  /**
   * Each tag that begins with this is a key. Events that share a key keep their order, and so do all events without
   * a key. By default, the events of each stream keep their order, which suits a feed.
   */
  groupByTag?: string;
};

/** `subscription` has the names that the receiver accepts. */
export type ReceiveOptions = ContentOptions & { subscription: string | readonly string[] };

/** The events of one call of a webhook, or of one message of a queue. */
export type Delivery<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = {
  subscription: string;
  events: ReadEvent<E, OnErased>[];
  /** Whether the event was parked, and now comes after later ones. */
  isResent: boolean;
  /** The `history` of the stream, to which the positions belong. It is not enumerable. */
  readonly history?: string;
};

/** What a reaction gets beside its event. */
export type ReactionContext = Omit<Delivery, "events"> & {
  /** Aborts when the call has ended, so that its events will come again. It is not enumerable. */
  readonly signal: AbortSignal;
  /**
   * Counts from 1, and includes outages. It can be too low, so 1 does not prove that the event is new. It is missing
   * if a gateway drops the header `leat-attempt`. It is not enumerable.
   */
  readonly attempt?: number;
};

/**
 * A function for the name of each subscription. It can get an event more than once.
 *
 * A handler always passes a `signal`. By default, a test that calls the function itself need not.
 */
export type Reactions<
  E extends AnyEvent = AnyEvent,
  OnErased extends "deliver" = never,
  Context = Omit<Delivery, "events"> & Partial<ReactionContext>,
> = Record<string, (event: ReadEvent<E, OnErased>, delivery: Context) => unknown>;

/** What a handler takes. */
export type HandlerReactions<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = Reactions<
  E,
  OnErased,
  ReactionContext
>;

/** A webhook for frameworks that use `Request` and `Response`. */
export type FetchHandler = (request: Request) => Promise<Response>;

/** The part of Node's `ServerResponse` that a handler uses. */
export type NodeResponse = {
  writeHead(status: number, headers: Record<string, string>): unknown;
  end(body: string): unknown;
  on?(event: "close", listener: () => void): unknown;
  off?(event: "close", listener: () => void): unknown;
  readonly destroyed?: boolean;
  readonly headersSent?: boolean;
};

/** A webhook for `node:http` and the frameworks that build on it. */
export type NodeHandler = (request: WebhookRequest, response: NodeResponse) => Promise<void>;

/** The event of a function URL, gateway or load balancer. */
export type LambdaEvent = WebhookRequest & ({ requestContext: object } | { httpMethod: string } | { raw_path: string });

/** The part of Lambda's context that a handler uses. */
export type LambdaContext = object & { getRemainingTimeInMillis?: () => number };

/** The response to a function URL, gateway or load balancer. */
export type LambdaAnswer = {
  statusCode: number;
  headers: Record<string, string>;
  /** Only if the request had its headers in no other form. */
  multiValueHeaders?: Record<string, string[]>;
  body: string;
  isBase64Encoded?: boolean;
};

/** A webhook as a Lambda function. */
export type LambdaHandler = (event: LambdaEvent, context?: LambdaContext) => Promise<LambdaAnswer>;

/** A call takes the first signature that fits. Next.js and generic wrappers see only the last, so it must fit all. */
export type WebhookHandler = {
  (request: Request): Promise<Response>;
  (request: WebhookRequest, response: NodeResponse): Promise<void>;
  (event: WebhookRequest, context?: object): Promise<LambdaAnswer>;
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- No other type fits both kinds of answers.
  (request: any, second?: any): Promise<any>;
};

/** One of the `Records` of a Lambda event. Those of a FIFO queue have a group. */
export type SqsRecord = {
  body: string;
  messageId?: string;
  attributes?: { MessageGroupId?: string; ApproximateReceiveCount?: string };
};

/** The event with which a queue invokes a Lambda function. */
export type SqsEvent = { Records: readonly SqsRecord[] };

/** The messages that the queue must deliver again. */
export type SqsAnswer = { batchItemFailures: { itemIdentifier: string }[] };

/** The options of `sqsHandler`. */
export type SqsOptions<Reports extends boolean = boolean> = ContentOptions & {
  /** Returns the failed messages instead of throwing. **A trigger without `ReportBatchItemFailures` deletes them.** */
  reportBatchItemFailures?: Reports;
};

/** A Lambda function that reacts to the messages of a queue. */
export type SqsHandler<Reports extends boolean = false> = (
  event: SqsEvent,
  context?: LambdaContext,
) => Promise<Reports extends true ? SqsAnswer : void>;
