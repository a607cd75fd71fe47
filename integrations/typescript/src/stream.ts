// One stream of events: reads, appends, commands, subscriptions and erasures.

import { Command } from "./command.js";
import { Connection, isAbort, isIndefinite } from "./connection.js";
import type { Delivery, FetchHandler, HandlerOptions, HandlerReactions, LambdaHandler } from "./deliveries.js";
import type { NodeHandler, ReceiveOptions, SqsHandler, SqsMessage, SqsOptions } from "./deliveries.js";
import type { SubscribeOptions, WebhookHandler, WebhookRequest } from "./deliveries.js";
import { erase } from "./erasure.js";
import { checkArray, hasCode, LeatError, UnknownOutcomeError } from "./errors.js";
import { Folds } from "./folds.js";
import { sqsHandler, WebhookHandlers } from "./handlers.js";
import { createLink } from "./links.js";
import { checkModel, isModel } from "./models.js";
import { checkCursor, Reader, START } from "./reader.js";
import type { Found, FoundBatch, Page } from "./reader.js";
import { Receiver, subscriptionsOf } from "./receiver.js";
import { appended, CommandId } from "./repeats.js";
import { Subscriptions } from "./subscriptions.js";
import { Turns } from "./turns.js";
import type { AnyEvent, Appended, AppendOptions, BackwardsOptions, Batch, Condition, Cursor, DecideOptions, Decision } from "./types.js";
import type { EraseOptions, Erasure, Link, LinkOptions, Model, Models, NewEvent, Options, Query } from "./types.js";
import type { ReadEvent, ReadOptions } from "./types.js";

const FOREVER = { retention_policy: { infinite: {} } };
/** Gateways end a request after about 30 seconds. */
const WAIT_SECS = 20;
const REQUEST_BYTES_MAX = 2 << 20;
/** The retention of a stream for which nobody has chosen one. */
const BUILT_IN_RETENTION_SECS = 604_800;

type Receipt = { first: number; last: number; warning?: string };

/** A client of one stream, whose events have the type `E`. It keeps the states of models, and has nothing to close. */
export class EventStream<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> {
  readonly #connection: Connection;
  readonly #options: Options<"deliver">;
  readonly #path: string;
  readonly #reader: Reader<E>;
  readonly #folds: Folds;
  readonly #subscriptions: Subscriptions;
  readonly #receiver: Receiver;
  readonly #turns = new Turns();
  #hasWarned = false;

  constructor(options: Options<OnErased>) {
    const { basin, stream, erased = "error", lost = "error" } = options;
    for (const [name, value] of Object.entries({ basin, stream })) {
      // A URL cannot have dots as a part of its path.
      if (typeof value !== "string" || /^\.{0,2}$/.test(value)) throw new TypeError(`${JSON.stringify(value)} cannot be the name of a ${name}.`);
    }
    if (!["error", "deliver", "skip"].includes(erased)) throw new TypeError(`erased must be "error", "deliver" or "skip", but is ${JSON.stringify(erased)}.`);
    if (!["error", "skip"].includes(lost)) throw new TypeError(`lost must be "error" or "skip", but is ${JSON.stringify(lost)}.`);
    this.#connection = new Connection(options);
    this.#options = { ...options };
    this.#path = `streams/${encodeURIComponent(stream)}`;
    this.#reader = new Reader(this.#connection, this.#options, this.#path);
    this.#folds = new Folds(this.#connection, this.#reader, this.#options, this.#path);
    this.#subscriptions = new Subscriptions(this.#connection, this.#options);
    this.#receiver = new Receiver(this.#connection, this.#reader, this.#options);
  }

  /** Creates the basin and the stream with infinite retention, as far as they are missing. Warns if the stream will delete events. */
  async setUp(): Promise<void> {
    const { basin, stream } = this.#options;
    const create = (path: string, body: object, parameters = {}) =>
      this.#connection.call({ path, parameters, body: JSON.stringify(body) }).catch((error: unknown) => {
        if (!hasCode(error, "resource_already_exists")) throw error;
      });
    await create("basins", { basin, config: { default_stream_config: FOREVER } });
    await create("streams", { stream, config: FOREVER }, { basin });
    const config = await this.#connection.call<{ retention_policy: { age?: number } }>({ path: this.#path, parameters: { basin } });
    const { age } = config.body.retention_policy;
    if (!age || (age === BUILT_IN_RETENTION_SECS && (await this.#awaitsFirstEvent()))) return;
    this.#warnOnce(`The stream ${this.#name} deletes events after ${age} seconds: set its retention_policy to {"infinite":{}}.`);
  }

  /** Returns all events that match, and the cursor for a condition or for the next read. */
  async read(query: Query<E["type"]> = [], options: ReadOptions = {}): Promise<Batch<E, OnErased>> {
    const { events, cursor } = await this.#reader.all(query, options);
    return { events: this.#accepted(events), cursor };
  }

  /** Returns the newest `limit` events that match, the newest first, and the cursor for a condition. */
  async readBackwards(query: Query<E["type"]> = [], options: BackwardsOptions = {}): Promise<Batch<E, OnErased>> {
    const { events, cursor } = await this.#reader.backwards(query, options);
    return { events: events as ReadEvent<E, OnErased>[], cursor };
  }

  /** Returns the newest event that matches, if there is one, and the cursor for a condition. */
  async last(query: Query<E["type"]> = [], options: ReadOptions = {}): Promise<{ event: ReadEvent<E, OnErased> | undefined; cursor: Cursor }> {
    const { events, cursor } = await this.readBackwards(query, { ...options, limit: 1 });
    return { event: events[0], cursor };
  }

  /** Returns the current state of a model. It reads only the events that follow a state in memory, or one that Leat has saved. */
  async state<State>(model: Model<State, E, OnErased>, { signal }: { signal?: AbortSignal } = {}): Promise<State> {
    const checked = checkModel(model);
    const folded = await this.#folds.read(checked, { signal });
    await this.#folds.keep(folded, signal);
    return folded.state() as State;
  }

  /** Yields the events that match in batches of up to 1,000, and ends at the end of the stream. */
  catchUp(query: Query<E["type"]> = [], options: ReadOptions = {}): AsyncGenerator<Batch<E, OnErased>, void> {
    return this.#batches(query, options, undefined);
  }

  /** Yields the events that match in batches of up to 1,000, and waits for more. It ends when the signal aborts. */
  async *follow(query: Query<E["type"]> = [], options: ReadOptions = {}): AsyncGenerator<Batch<E, OnErased>, void> {
    try {
      yield* this.#batches(query, options, WAIT_SECS);
    } catch (error) {
      if (!options.signal?.aborted) throw error;
    }
  }

  /**
   * Stores all events or none, and at most once, however often the request has to be sent.
   *
   * If the signal aborts after a request was sent, the call fails with an `UnknownOutcomeError`.
   */
  async append(events: readonly NewEvent<E>[], options?: AppendOptions<E["type"]>): Promise<Appended> {
    checkArray(events, "events");
    const condition = conditionOf(options);
    const { position, history } = checkCursor(condition?.after);
    // Leat recognises a repeat by the id of its first event.
    const id = events[0]?.id ?? randomUuid();
    const body = JSON.stringify({
      events: events.map((event, index) => (index === 0 ? { ...event, id } : event)),
      condition: condition && { fail_if_events_match: condition.failIfEventsMatch, after: position, history },
    });
    // Leat would close the connection before it has the whole request, which looks like an unknown outcome.
    if (new Blob([body]).size > REQUEST_BYTES_MAX) throw new LeatError("invalid", "The events of one append must not exceed 1 MiB.");
    let mayBeStored = false;
    const note = (error: unknown, signal: AbortSignal | undefined) => {
      // Leat looks for the id before the condition, and an attempt that is still under way will meet the same event.
      const isSettled = hasCode(error, "condition_failed") || hasCode(error, "id_in_use");
      mayBeStored = isAbort(error, signal) || (!isSettled && (mayBeStored || isIndefinite(error)));
    };
    const request = { path: `${this.#path}/events`, parameters: { basin: this.#options.basin }, body, expects: "last" };
    // A random id can only be found again by another attempt of this call.
    const hasOwnId = id === events[0]?.id;
    const send = async (signal?: AbortSignal): Promise<Appended> => {
      const answer = this.#connection.call<Receipt>({ ...request, signal }, (error) => note(error, signal));
      const { body: receipt, headers } = await answer.catch((error: unknown) => {
        throw mayBeStored ? new UnknownOutcomeError(error, () => send()) : error;
      });
      if (receipt.warning) this.#warnOnce(`Leat warns about the stream ${this.#name}: ${receipt.warning}`);
      return appended(receipt.first, receipt.last, hasOwnId && headers.get("leat-repeat") === "true" ? "repeat" : "new");
    };
    return send(options?.signal);
  }

  /**
   * Appends the events that `decision` returns for the state of a model, unless a conflicting event has come meanwhile.
   *
   * In that case it calls `decision` again, which therefore must have no other effect. It returns nothing if there are no new events.
   *
   * If the `commandId` was used before, `decision` gets the state from before that command. It must then return the same types,
   * tags and data, or the call fails with `id_in_use`.
   */
  decide<State>(model: Model<State, E, OnErased>, decision: Decision<State, E>, options?: DecideOptions): Promise<Appended | undefined>;
  /** Decides on several models at once, and appends on one condition. `decision` gets each state under the key of its model. */
  decide<States extends Record<string, unknown>>(
    models: Models<States, E, OnErased>,
    decision: Decision<States, E>,
    options?: DecideOptions,
  ): Promise<Appended | undefined>;
  /**
   * Reads the events that match, and appends those that `decision` returns, unless another match has come meanwhile.
   *
   * In that case it calls `decision` again, which therefore must have no other effect. It returns nothing if there are no new events.
   *
   * If the `commandId` was used before, `decision` gets the events from before that command. It must then return the same types,
   * tags and data, or the call fails with `id_in_use`.
   */
  decide(query: Query<E["type"]>, decision: Decision<ReadEvent<E, OnErased>[], E>, options?: DecideOptions): Promise<Appended | undefined>;
  async decide(subject: unknown, decision: Decision<never, E>, { commandId, signal }: DecideOptions = {}): Promise<Appended | undefined> {
    const id = commandId === undefined ? undefined : new CommandId(commandId, this.#name);
    const decideOn = async (input: unknown) => {
      const decided = await decision(input as never);
      checkArray(decided, "The result of a decision");
      return id ? id.tagged(decided) : decided;
    };
    if (Array.isArray(subject)) return this.#decideOnEvents(subject, decideOn, id, signal);
    const append = (events: readonly NewEvent[], options: AppendOptions) => this.append(events as NewEvent<E>[], options);
    const client = { connection: this.#connection, reader: this.#reader, folds: this.#folds, turns: this.#turns, append };
    return new Command(client, { subject, decideOn, id, signal }).run();
  }

  /**
   * Lets Leat send the events that match to a URL or queue, at least once.
   *
   * Call it at each start. An existing subscription keeps its position, and gets a changed receiver, delay or limit. If its query
   * differs, the call fails with `other_subscription`. If it is paused, as after a restore, it stays so, and the call logs a warning.
   */
  subscribe(name: string, options: SubscribeOptions<E["type"]>): Promise<void> {
    return this.#subscriptions.subscribe(name, options);
  }

  /** Deletes a subscription of this stream if it exists. The events that still wait are not sent. */
  unsubscribe(name: string, { signal }: { signal?: AbortSignal } = {}): Promise<void> {
    return this.#subscriptions.unsubscribe(name, signal);
  }

  /** Returns the events in the request of a webhook, if Leat has signed it for one of the named subscriptions. */
  async receive(request: WebhookRequest, options: ReceiveOptions): Promise<Delivery<E, OnErased>> {
    const envelope = await this.#receiver.openRequest(request, subscriptionsOf("receive", options));
    return (await this.#receiver.resolve(envelope, options)) as Delivery<E, OnErased>;
  }

  /** Returns the event in a message of SQS, if it is from one of the named subscriptions. */
  async receiveSqs(message: SqsMessage, options: ReceiveOptions): Promise<Delivery<E, OnErased>> {
    const envelope = this.#receiver.openMessage(message, subscriptionsOf("receiveSqs", options));
    return (await this.#receiver.resolve(envelope, options)) as Delivery<E, OnErased>;
  }

  /**
   * Returns a webhook for a `Request`, which calls the reaction of a subscription for each event, one after the other.
   *
   * If a reaction throws, the handler logs the error and answers so that Leat sends the events again.
   */
  fetchHandler(reactions: HandlerReactions<E, OnErased>, options: HandlerOptions = {}): FetchHandler {
    return new WebhookHandlers(this.#receiver, reactions, options).fetch;
  }

  /** Returns a webhook like that of `fetchHandler` for the request and the response of `node:http`. */
  nodeHandler(reactions: HandlerReactions<E, OnErased>, options: HandlerOptions = {}): NodeHandler {
    return new WebhookHandlers(this.#receiver, reactions, options).node;
  }

  /** Returns a webhook like that of `fetchHandler` for a Lambda function behind a URL, gateway or load balancer. */
  lambdaHandler(reactions: HandlerReactions<E, OnErased>, options: HandlerOptions = {}): LambdaHandler {
    return new WebhookHandlers(this.#receiver, reactions, options).lambda;
  }

  /** Returns a webhook that acts as `fetchHandler`, `nodeHandler` or `lambdaHandler`, depending on its arguments. */
  webhookHandler(reactions: HandlerReactions<E, OnErased>, options: HandlerOptions = {}): WebhookHandler {
    return new WebhookHandlers(this.#receiver, reactions, options).any;
  }

  /** Returns a Lambda handler for a queue. If a reaction throws, it tries the other messages, and then fails. */
  sqsHandler<Reports extends boolean = false>(
    reactions: HandlerReactions<E, OnErased>,
    options: SqsOptions<Reports> = {},
  ): SqsHandler<Reports> {
    return sqsHandler(this.#receiver, reactions, options) as SqsHandler<Reports>;
  }

  /** Removes the data and metadata of the events that match, for good. It returns when no read has them any more. */
  erase(query: Query<E["type"]>, options: EraseOptions = {}): Promise<Erasure> {
    return erase(this.#connection, { path: this.#path, basin: this.#options.basin }, query, options);
  }

  /** Returns the options of a client that can read and follow only the events of this query. Send them to a browser as JSON. */
  link(query: Query<E["type"]>, options: LinkOptions = {}): Promise<Link> {
    return createLink(this.#connection, this.#options, query, options);
  }

  async #decideOnEvents(
    query: Query,
    decision: (events: ReadEvent<E, OnErased>[]) => Promise<readonly NewEvent<E>[]>,
    id: CommandId | undefined,
    signal: AbortSignal | undefined,
  ): Promise<Appended | undefined> {
    if (query.some(isModel)) throw new TypeError("Several models must be in an object, such as { course, student }, but are in an array.");
    const boundary = id && query.length > 0 ? [...query, id.item] : query;
    // A decision that changes its argument must not change that of the next attempt.
    const decideOn = (events: ReadEvent<E, OnErased>[]) => decision(structuredClone(events));
    let known: FoundBatch<E> = { events: [], cursor: START };
    const attempt = async () => {
      const { events, cursor } = await this.#reader.all(boundary, { after: known.cursor, signal });
      known = { events: known.events.concat(events), cursor };
      const earlier = id?.findIn(events);
      if (earlier) {
        // The condition of the earlier command has ensured that it has seen exactly these events.
        const before = this.#accepted(known.events.filter(({ position }) => position < earlier.first));
        return earlier.confirm(decideOn(before));
      }
      const decided = await decideOn(this.#accepted(known.events));
      return decided.length > 0 ? this.append(decided, { failIfEventsMatch: boundary, after: cursor, signal }) : undefined;
    };
    return this.#connection.retry(attempt, (error) => hasCode(error, "condition_failed"), signal);
  }

  #accepted(events: Found<E>[]): ReadEvent<E, OnErased>[] {
    return this.#reader.accepted(events) as ReadEvent<E, OnErased>[];
  }

  get #name(): string {
    return JSON.stringify(this.#options.stream);
  }

  /**
   * Whether the stream is empty, on a Leat that has warnings. Its first event then makes the retention infinite, unless somebody has
   * chosen it. In that case, the answer to that append has the warning.
   */
  async #awaitsFirstEvent(): Promise<boolean> {
    const request = { path: `${this.#path}/events`, parameters: { basin: this.#options.basin, limit: 1 }, expects: "events" };
    // A token that sets streams up need not be allowed to read them.
    const page = await this.#connection.call<Page<E>>(request).catch(() => undefined);
    return page?.body.head === null && page.body.warning !== undefined;
  }

  #warnOnce(message: string): void {
    if (!this.#hasWarned) console.warn(message);
    this.#hasWarned = true;
  }

  /** Yields only pages that advance. */
  async *#batches(query: Query, options: ReadOptions, waitSecs: number | undefined): AsyncGenerator<Batch<E, OnErased>, void> {
    let position = options.after?.position ?? null;
    for await (const { events, cursor } of this.#reader.pages(query, options, { waitSecs })) {
      if (cursor.position === position) continue;
      position = cursor.position;
      yield { events: this.#accepted(events), cursor };
    }
  }
}

/** The condition among the options of an append. Only a signal may stand alone, so that a misspelt condition is noticed. */
function conditionOf(options: AppendOptions | undefined): Condition | undefined {
  if (options === undefined || Object.keys(options).join() === "signal") return undefined;
  checkArray(options.failIfEventsMatch, "failIfEventsMatch");
  return options as Condition;
}

/** Browsers have `crypto.randomUUID` only on secure pages, so this function makes the same kind of id. */
function randomUuid(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  // These bits are the version and the variant.
  bytes[6] = 0x40 | (bytes[6]! & 0x0f);
  bytes[8] = 0x80 | (bytes[8]! & 0x3f);
  const hex = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return hex.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
