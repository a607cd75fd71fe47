// The types of subscriptions, reactions and handlers.

import type { AnyEvent, Query, ReadEvent } from "./types.js";

/** Where a subscription sends its events. A FIFO queue keeps the order within the first tag that begins with `groupByTag`. */
export type Target = { url: string; queue?: undefined; groupByTag?: undefined } | { queue: string; url?: undefined; groupByTag?: string };

export type SubscribeOptions<Type extends string = string> = Target & {
  /** Default: all events. */
  query?: Query<Type>;
  /** An event is sent no earlier than this long after its append. */
  delayMs?: number;
  /** Where a new subscription begins. A number is the position of its first event. Default: `end`. */
  from?: "start" | "end" | number;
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

/** A `Request` of fetch, Node's `IncomingMessage`, the Lambda event of a function URL, gateway or load balancer, or `{ headers, body }`. */
export type WebhookRequest = { headers?: object | null; multiValueHeaders?: object | null; body?: unknown; isBase64Encoded?: boolean };

/** One of the `Records` of a Lambda event, a message of the AWS SDK, or the body of either. */
export type SqsMessage = SqsRecord | { Body?: string } | string;

/** What a receiver does with events that have no content. By default it fails, so that Leat sends them again. */
export type HandlerOptions = {
  /** Default: the option of the client. */
  erased?: "error" | "skip";
  /** Default: the option of the client. */
  lost?: "error" | "skip";
  /** Is told that `count` events up to `position` were gone before their delivery. The receiver then goes on. */
  onExpired?: (gap: { subscription: string; position: number; count: number }) => unknown;
};

/** `subscription` has the names that the receiver accepts. */
export type ReceiveOptions = HandlerOptions & { subscription: string | readonly string[] };

export type Delivery<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = {
  subscription: string;
  events: ReadEvent<E, OnErased>[];
  /** Whether the event was parked, and now comes after later ones. */
  isResent: boolean;
};

/** A function for the name of each subscription. It can get an event more than once. */
export type Reactions<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> = Record<
  string,
  (event: ReadEvent<E, OnErased>, delivery: Omit<Delivery, "events">) => unknown
>;

/** The part of Node's `ServerResponse` that a handler uses. */
export type NodeResponse = { writeHead(status: number, headers: Record<string, string>): unknown; end(body: string): unknown };

export type WebhookHandler = {
  (request: Request): Promise<Response>;
  (request: WebhookRequest, response: NodeResponse): Promise<void>;
  (event: WebhookRequest, context?: object): Promise<{ statusCode: number; headers: Record<string, string>; body: string }>;
};

/** One of the `Records` of a Lambda event. Those of a FIFO queue have a group. */
export type SqsRecord = { body: string; attributes?: { MessageGroupId?: string } };

export type SqsHandler = (event: { Records: readonly SqsRecord[] }) => Promise<void>;
