// One stream of events: reads, appends, commands, views, subscriptions and erasures.

import { Command } from "./command.js";
import { Connection } from "./connection.js";
import type { Delivery, FetchHandler, HandlerOptions, HandlerReactions, LambdaHandler } from "./deliveries.js";
import type { NodeHandler, ReceiveOptions, SqsHandler, SqsMessage, SqsOptions } from "./deliveries.js";
import type { SubscribeOptions, WebhookHandler, WebhookRequest } from "./deliveries.js";
import { erase } from "./erasure.js";
import { checkArray, checkOptions, checkWholeNumber, hasCode } from "./errors.js";
import type { LeatError } from "./errors.js";
import { Folds } from "./folds.js";
import { sqsHandler, WebhookHandlers } from "./handlers.js";
import { createLink } from "./links.js";
import { checkModel, isModel } from "./models.js";
import { Reader, START } from "./reader.js";
import type { Found, Page } from "./reader.js";
import { Receiver, subscriptionsOf } from "./receiver.js";
import { CommandId } from "./repeats.js";
import { untilAborted } from "./signals.js";
import { Subscriptions } from "./subscriptions.js";
import { hasCopiedTag, itemForRead, withoutCopiedTag, withoutCopiedTags } from "./tags.js";
import { Turns } from "./turns.js";
import type { AnyEvent, Appended, AppendOptions, BackwardsOptions, Batch, Condition, Cursor } from "./types.js";
import type { DecideOptions, Decision, EraseOptions, Erasure, Link, LinkOptions, Model, Models } from "./types.js";
import type { NewEvent, Options, Query, ReadEvent, ReadOptions } from "./types.js";
import { checkNotNested, OpenViews } from "./view.js";
import type { SelectOptions, View } from "./view.js";
import { Warnings } from "./warnings.js";
import { withFirstId, Writer } from "./writer.js";

const FOREVER = { retention_policy: { infinite: {} } };
/** Gateways end a request after about 30 seconds. */
const WAIT_SECS = 20;
/** The retention of a stream for which nobody has chosen one. */
const BUILT_IN_RETENTION_SECS = 604_800;
/** The codes for a stream that is missing, or that the token may not read. */
const UNREADABLE = ["basin_not_found", "stream_not_found", "permission_denied"];

/** A client of one stream, whose events have the type `E`. It keeps the states of models, and has nothing to close. */
export class EventStream<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never> {
  readonly #connection: Connection;
  readonly #options: Options<"deliver">;
  readonly #path: string;
  readonly #reader: Reader<E>;
  readonly #writer: Writer;
  readonly #folds: Folds;
  readonly #views: OpenViews;
  readonly #subscriptions: Subscriptions;
  readonly #receiver: Receiver;
  readonly #turns: Turns;
  readonly #warnings = new Warnings();

  constructor(options: Options<OnErased>) {
    const { basin, stream, erased = "error", lost = "error", codeVersion = "" } = options;
    for (const [name, value] of Object.entries({ basin, stream })) {
      // A URL cannot have dots as a part of its path.
      if (typeof value !== "string" || /^\.{0,2}$/.test(value)) {
        throw new TypeError(`${JSON.stringify(value)} cannot be the name of a ${name}.`);
      }
    }
    if (!["error", "deliver", "skip"].includes(erased)) {
      throw new TypeError(`erased must be "error", "deliver" or "skip", but is ${JSON.stringify(erased)}.`);
    }
    if (!["error", "skip"].includes(lost)) {
      throw new TypeError(`lost must be "error" or "skip", but is ${JSON.stringify(lost)}.`);
    }
    if (typeof codeVersion !== "string") {
      throw new TypeError(`codeVersion must be a string, but is ${JSON.stringify(codeVersion)}.`);
    }
    this.#connection = new Connection(options);
    this.#options = { ...options };
    this.#path = `streams/${encodeURIComponent(stream)}`;
    this.#reader = new Reader(this.#connection, this.#options, this.#path);
    this.#writer = new Writer(this.#connection, this.#warnings, this.#options, this.#path);
    const parts = {
      connection: this.#connection,
      reader: this.#reader,
      warnings: this.#warnings,
      options: this.#options,
      path: this.#path,
    };
    this.#folds = new Folds(parts);
    this.#views = new OpenViews(parts);
    this.#turns = new Turns(this.#connection.timeoutMs);
    this.#subscriptions = new Subscriptions(this.#connection, this.#options);
    this.#receiver = new Receiver(this.#connection, this.#reader, this.#options);
  }

  /**
   * Creates the basin and the stream with infinite retention, as far as they are missing. Warns if the stream will
   * delete events. For a token that may not create them, it is enough that the stream can be read.
   */
  async setUp(): Promise<void> {
    try {
      await this.#create();
    } catch (error) {
      if (!hasCode(error, "permission_denied") || !(await this.#isReadable())) throw error;
    }
  }

  async #create(): Promise<void> {
    const { basin, stream } = this.#options;
    const create = (path: string, body: object, parameters = {}) =>
      this.#connection.call({ path, parameters, body: JSON.stringify(body) }).catch((error: unknown) => {
        if (!hasCode(error, "resource_already_exists")) throw error;
      });
    await create("basins", { basin, config: { default_stream_config: FOREVER } }).catch((error: unknown) => {
      // The token may be for the streams of a basin that exists.
      if (!hasCode(error, "permission_denied")) throw error;
    });
    await create("streams", { stream, config: FOREVER }, { basin });
    const config = await this.#connection.call<{ retention_policy: { age?: number } }>({
      path: this.#path,
      parameters: { basin },
    });
    const { age } = config.body.retention_policy;
    if (!age || (age === BUILT_IN_RETENTION_SECS && (await this.#awaitsFirstEvent()))) return;
    const remedy = 'set its retention_policy to {"infinite":{}}';
    this.#warnings.once("retention", `The stream ${this.#name} deletes events after ${age} seconds: ${remedy}.`);
  }

  async #isReadable(): Promise<boolean> {
    const parameters = { basin: this.#options.basin, limit: 1 };
    try {
      await this.#connection.call({ path: `${this.#path}/events`, parameters, expects: "events" });
      return true;
    } catch (error) {
      if (UNREADABLE.some((code) => hasCode(error, code))) return false;
      throw error;
    }
  }

  /** Returns all events that match, and the cursor for a condition or for the next read. */
  async read(query: Query<E["type"]> = [], options: ReadOptions = {}): Promise<Batch<E, OnErased>> {
    const { events, cursor } = await this.#reader.all(this.#forRead(query), options.after, { signal: options.signal });
    return { events: this.#accepted(events), cursor };
  }

  /** Returns the newest `limit` events that match, the newest first, and the cursor for a condition. */
  async readBackwards(query: Query<E["type"]> = [], options: BackwardsOptions = {}): Promise<Batch<E, OnErased>> {
    const { events, cursor } = await this.#reader.backwards(this.#forRead(query), options);
    return { events: events as ReadEvent<E, OnErased>[], cursor };
  }

  /** Returns the newest event that matches, if there is one, and the cursor for a condition. */
  async last(
    query: Query<E["type"]> = [],
    options: ReadOptions = {},
  ): Promise<{ event: ReadEvent<E, OnErased> | undefined; cursor: Cursor }> {
    const { events, cursor } = await this.readBackwards(query, { ...options, limit: 1 });
    return { event: events[0], cursor };
  }

  /**
   * Returns the current state of a model. It reads only the events that follow a state in memory, or one that Leat has
   * saved.
   */
  async state<State>(model: Model<State, E, OnErased>, options: { signal?: AbortSignal } = {}): Promise<State> {
    this.#checkOptions("state", options, ["signal"]);
    const folded = await this.#folds.read(checkModel(model), { signal: options.signal });
    await this.#folds.keep(folded, options.signal);
    return folded.state() as State;
  }

  /** Drops all saved states of the stream. Each client then folds its models again, beginning with its next read. */
  dropStates({ signal }: { signal?: AbortSignal } = {}): Promise<void> {
    return this.#folds.drop(signal);
  }

  /** Brings a view up to date, and returns the result of `read`, which sees one snapshot of its tables. */
  async select<Db, Result>(
    view: View<E, Db>,
    read: (db: Db) => Result | PromiseLike<Result>,
    options: SelectOptions = {},
  ): Promise<Result> {
    checkOptions("select", options, ["maxAgeMs", "signal"]);
    checkWholeNumber("maxAgeMs", options.maxAgeMs, 0);
    if (typeof read !== "function") throw new TypeError("select needs a function that reads the tables of the view.");
    return this.#views.open("select", view).select(read, options);
  }

  /** Keeps a view up to date, so that reads find little to do. It outlasts outages, and ends with the signal. */
  async followView<Db>(view: View<E, Db>, options: { signal?: AbortSignal } = {}): Promise<void> {
    checkOptions("followView", options, ["signal"]);
    try {
      await this.#views.open("followView", view).follow(WAIT_SECS, options.signal);
    } catch (error) {
      if (!options.signal?.aborted) throw error;
    }
  }

  /** Drops the tables of a view, and builds them from the first event. */
  async rebuild<Db>(view: View<E, Db>, options: { signal?: AbortSignal } = {}): Promise<void> {
    checkOptions("rebuild", options, ["signal"]);
    await this.#views.open("rebuild", view).rebuild(options.signal);
  }

  /** Fails with `view_differs` unless the tables of a view equal those of a new build. It holds both in memory. */
  async checkView<Db>(view: View<E, Db>, options: { signal?: AbortSignal } = {}): Promise<void> {
    checkOptions("checkView", options, ["signal"]);
    await this.#views.open("checkView", view).check(options.signal);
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
    checkNotNested("append", ["apply"]);
    checkArray(events, "events");
    const condition = conditionOf(options);
    const identified = withFirstId(events.map((event) => withoutCopiedTags(event, condition?.failIfEventsMatch ?? [])));
    return this.#writer.append(identified, condition, { signal: options?.signal });
  }

  /**
   * Appends the events that `decision` returns for the state of a model, unless a conflicting event has come meanwhile.
   *
   * In that case it calls `decision` again, which therefore must have no other effect. It returns nothing if there are
   * no new events.
   *
   * If the `commandId` was used before, `decision` gets the state from before that command. It must then return the
   * same types, tags and data, or the call fails with `id_in_use`.
   */
  decide<State>(
    model: Model<State, E, OnErased>,
    decision: Decision<State, E>,
    options?: DecideOptions,
  ): Promise<Appended | undefined>;
  /**
   * Decides on several models at once, and appends on one condition. `decision` gets each state under the key of its
   * model.
   */
  decide<States extends Record<string, unknown>>(
    models: Models<States, E, OnErased>,
    decision: Decision<States, E>,
    options?: DecideOptions,
  ): Promise<Appended | undefined>;
  /**
   * Reads the events that match, and appends those that `decision` returns, unless another match has come meanwhile.
   *
   * In that case it calls `decision` again, which therefore must have no other effect. It returns nothing if there are
   * no new events.
   *
   * If the `commandId` was used before, `decision` gets the events from before that command. It must then return the
   * same types, tags and data, or the call fails with `id_in_use`.
   */
  decide(
    query: Query<E["type"]>,
    decision: Decision<ReadEvent<E, OnErased>[], E>,
    options?: DecideOptions,
  ): Promise<Appended | undefined>;
  async decide(
    subject: unknown,
    decision: Decision<never, E>,
    options: DecideOptions = {},
  ): Promise<Appended | undefined> {
    checkNotNested("decide", ["apply"]);
    this.#checkOptions("decide", options, ["commandId", "signal"]);
    const { commandId, signal } = options;
    const id = commandId === undefined ? undefined : new CommandId(commandId, this.#name);
    const decideOn = async (input: unknown, query: Query) => {
      const decided = await untilAborted(decision(input as never), signal);
      checkArray(decided, "The result of a decision");
      const events = decided.map((event) => withoutCopiedTags(event, query));
      return id ? id.tagged(events) : events;
    };
    if (Array.isArray(subject)) return this.#decideOnEvents(subject.map(withoutCopiedTag), decideOn, id, signal);
    const client = {
      connection: this.#connection,
      reader: this.#reader,
      writer: this.#writer,
      folds: this.#folds,
      turns: this.#turns,
    };
    return new Command(client, { subject, decideOn, id, signal }).run();
  }

  /**
   * Lets Leat send the events that match to a URL or queue, at least once.
   *
   * Call it at each start. An existing subscription keeps its position, and gets a changed receiver, delay or limit. If
   * its query differs, the call fails with `other_subscription`. If it is paused, as after a restore, it stays so, and
   * the call logs a warning.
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
    this.#checkTags(query);
    return erase(this.#connection, { path: this.#path, basin: this.#options.basin }, query, options);
  }

  /**
   * Returns the options of a client that can read and follow only the events of this query. Send them to a browser as
   * JSON.
   */
  link(query: Query<E["type"]>, options: LinkOptions = {}): Promise<Link> {
    return createLink(this.#connection, this.#options, query, options);
  }

  async #decideOnEvents(
    query: Query,
    decision: (events: ReadEvent<E, OnErased>[], query: Query) => Promise<readonly NewEvent<E>[]>,
    id: CommandId | undefined,
    signal: AbortSignal | undefined,
  ): Promise<Appended | undefined> {
    if (query.some(isModel)) {
      throw new TypeError("Several models must be in an object, such as { course, student }, but are in an array.");
    }
    const boundary = id && query.length > 0 ? [...query, id.item] : query;
    // A decision that changes its argument must not change that of the next attempt.
    const decideOn = (events: ReadEvent<E, OnErased>[]) => decision(structuredClone(events), query);
    let known = { events: [] as Found<E>[], cursor: START };
    const adviseModel = (error: unknown) => {
      const oldest = hasCode(error, "events_gone") ? (error as LeatError).oldest : undefined;
      if (oldest === undefined) throw error;
      throw this.#reader.eventsGone(oldest, 'To decide without them, use a model that has the field from: "oldest".');
    };
    const attempt = async () => {
      const { events, cursor } = await this.#reader.all(boundary, known.cursor, { signal }).catch(adviseModel);
      known = { events: known.events.concat(events), cursor };
      const earlier = id?.findIn(events);
      if (earlier) {
        // The condition of the earlier command has ensured that it has seen exactly these events.
        const before = this.#accepted(known.events.filter(({ position }) => position < earlier.first));
        return earlier.confirm(decideOn(before), signal);
      }
      const decided = await decideOn(this.#accepted(known.events));
      if (decided.length === 0) return undefined;
      const condition = { failIfEventsMatch: boundary, after: cursor };
      return this.#writer.appendDecided(withFirstId(decided), condition, 0, { signal });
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
   * Whether the stream is empty, on a Leat that has warnings. Its first event then makes the retention infinite, unless
   * somebody has chosen it. In that case, the answer to that append has the warning.
   */
  async #awaitsFirstEvent(): Promise<boolean> {
    const request = {
      path: `${this.#path}/events`,
      parameters: { basin: this.#options.basin, limit: 1 },
      expects: "events",
    };
    // A token that sets streams up need not be allowed to read them.
    const page = await this.#connection.call<Page<E>>(request).catch(() => undefined);
    return page?.body.head === null && page.body.warning !== undefined;
  }

  /** Releases up to 0.1.4 have ignored other options, so they are no error. */
  #checkOptions(method: string, options: object, known: readonly string[]): void {
    const unknown = Object.keys(options).find((name) => !known.includes(name));
    if (unknown === undefined) return;
    const message = `${method} ignores the option ${JSON.stringify(unknown)}. It has only ${known.join(" and ")}.`;
    this.#warnings.once("unknown option", message);
  }

  #forRead(given: Query): Query {
    const query = Array.isArray(given) ? given.map(itemForRead) : given;
    this.#checkTags(query);
    return query;
  }

  /** Unlike a decision, a read or an erasure can mean the events of one command on one entity. */
  #checkTags(query: Query): void {
    const item = Array.isArray(query) ? query.find(hasCopiedTag) : undefined;
    if (!item) return;
    const fact = `The query ${JSON.stringify(item)} matches only the events of one command.`;
    this.#warnings.once("copied tag", `${fact} If you have copied the tags of an event, leave its last one out.`);
  }

  /** Yields only batches that advance. */
  async *#batches(
    query: Query,
    options: ReadOptions,
    waitSecs: number | undefined,
  ): AsyncGenerator<Batch<E, OnErased>, void> {
    const { after, signal } = options;
    let position = after?.position ?? null;
    for await (const { events, cursor } of this.#reader.batches(this.#forRead(query), after, { signal, waitSecs })) {
      if (cursor.position === position) continue;
      position = cursor.position;
      yield { events: this.#accepted(events), cursor };
    }
  }
}

/**
 * The condition among the options of an append. Only a signal may stand alone, so that a misspelt condition is noticed.
 */
function conditionOf(options: AppendOptions | undefined): Condition | undefined {
  if (options === undefined || Object.keys(options).join() === "signal") return undefined;
  checkArray(options.failIfEventsMatch, "failIfEventsMatch");
  const condition = options as Condition;
  return { after: condition.after, failIfEventsMatch: condition.failIfEventsMatch.map(withoutCopiedTag) };
}
