// `EventStream`, the public client of one stream.
//
// Its methods check their arguments, and pass the work on to the folders beside this file; docs/design/clients.md has
// the map. The client owns what its calls share: the connection, the declared events, the cached states of models, and
// the open views. The clients from `forStream` share all of that except for the views.
//
// Consistency does not depend on that shared memory, because Leat checks the condition of each append. So any number of
// clients and processes may use one stream, and a new process only has to read more.

import type { CommandClient } from "./commands/command.js";
import { decide } from "./commands/decide.js";
import { abortable } from "./common/iteration.js";
import type { BySubject, ModelFor, OfType, Subject, TypedQuery } from "./common/narrowing.js";
import { shareClass } from "./common/shared.js";
import { Turns } from "./common/turns.js";
import type { AnyEvent, Appended, AppendedBatch, AppendOptions, Batch, Cursor } from "./common/types.js";
import type { CatchUpOptions, Decided, DecideOptions, Decision, DirectedOptions } from "./common/types.js";
import type { Erasure, FollowOptions, Link, LinkOptions, Model, Models, NewEvent, Options } from "./common/types.js";
import type { Positions, Query, RangeOptions, ReadEvent, StateOptions, WatchOptions } from "./common/types.js";
import { Warnings } from "./common/warnings.js";
import { checkArray, checkOptions, checkWholeNumber } from "./errors.js";
import { withFirstId, Writer } from "./events/append.js";
import { isPlainObject } from "./events/data.js";
import type { DeclaredEvents } from "./events/define.js";
import { FeedSetup } from "./events/feed-setup.js";
import { FEED_NAME } from "./events/feed.js";
import { createLink } from "./events/links.js";
import { checkTypedQuery } from "./events/matching.js";
import type { Matching } from "./events/matching.js";
import { checkCallOptions, checkClientOptions, checkInterval, conditionOf } from "./events/options.js";
import { Reader, WAIT_SECS } from "./events/pages.js";
import { Reads } from "./events/read.js";
import { setUp } from "./events/setup.js";
import { Declarations } from "./events/stored-form.js";
import { Connection } from "./http/connection.js";
import { startOf } from "./models/handover.js";
import { isModel } from "./models/model.js";
import { States } from "./models/states.js";
import { Watch } from "./models/watch.js";
import { sqsHandler, WebhookHandlers } from "./reactions/handlers.js";
import { Receiver, subscriptionsOf } from "./reactions/receiver.js";
import { Subscriptions } from "./reactions/subscriptions.js";
import { withTypeCheck } from "./reactions/type-check.js";
import type { Delivery, FetchHandler, HandlerOptions, HandlerReactions, LambdaHandler } from "./reactions/types.js";
import type { NodeHandler, ReceiveOptions, SqsHandler, SqsMessage, SqsOptions } from "./reactions/types.js";
import type { ReactionContext, SubscribeOptions, WebhookHandler, WebhookRequest } from "./reactions/types.js";
import { checkNotNested, OpenViews } from "./views/view.js";
import type { EraseWithViewsOptions, PublishOptions, SelectOptions, View, ViewStatus } from "./views/view.js";

/** Lets `forStream` pass the parts of its client to the constructor, beside the options that are the key. */
const parents = new WeakMap<object, CommandClient & { receiver: Receiver; views: OpenViews }>();

/**
 * A client of one stream, which reads events of the type `E`, and writes those of the type `In`. Both follow from the
 * option `events`. It keeps the states of models and the tables of views, so create it once.
 *
 * Each method that sends a request can throw a `LeatError` such as `permission_denied` or `no_answer`, the reason of
 * its signal, and a `TypeError` for a wrong argument or an unknown option.
 */
export class EventStream<E extends AnyEvent = AnyEvent, OnErased extends "deliver" = never, In extends AnyEvent = E> {
  readonly #client: CommandClient;
  readonly #reads: Reads;
  readonly #views: OpenViews;
  readonly #subscriptions: Subscriptions;
  readonly #receiver: Receiver;

  /**
   * Sends no request.
   *
   * @example
   * const shop = new EventStream({ url: "http://127.0.0.1:4437", basin: "shop-events", stream: "shop", events });
   * @throws {TypeError} if an option is wrong or unknown.
   */
  constructor(given: Options<OnErased> & { events?: DeclaredEvents<E, In, OnErased> }) {
    checkClientOptions(given);
    const options = { ...given };
    const parent = parents.get(given);
    const warnings = parent?.warnings ?? new Warnings();
    const connection = parent?.connection ?? new Connection(given);
    const declarations = parent?.declarations ?? new Declarations(given.events, warnings, given.undeclared);
    const path = `streams/${encodeURIComponent(given.stream)}`;
    const reader = new Reader(connection, options, path, declarations, warnings);
    const parts = { connection, declarations, reader, warnings, options, path, isChild: parent !== undefined };
    const turns = parent?.turns ?? new Turns(connection.timeoutMs);
    this.#client = { ...parts, writer: new Writer(parts), states: new States(parts, parent?.states), turns };
    this.#reads = new Reads(parts);
    this.#views = new OpenViews(parts, parent?.views);
    this.#subscriptions = new Subscriptions(parts);
    this.#receiver = new Receiver(parts, parent?.receiver);
  }

  /**
   * Returns a client for another stream of the basin, with the same options. It sends no request, and shares the
   * connection and the cached states, so you can call it for each command. It opens and closes its own views.
   *
   * @example
   * await bank.forStream("account-ann").decide(balance, withdraw(900));
   * @throws {TypeError} if no stream can have this name.
   */
  forStream(name: string): EventStream<E, OnErased, In> {
    const options = { ...this.#client.options, stream: name } as Options<OnErased>;
    parents.set(options, { ...this.#client, receiver: this.#receiver, views: this.#views });
    return new EventStream<E, OnErased, In>(options);
  }

  /**
   * Creates the basin and the stream with infinite retention, as far as they are missing. Warns if the stream will
   * delete events. For a token that may not create them, it is enough that the stream can be read.
   *
   * For `$all`, it creates a basin that creates streams on append, and an indexed feed with history and infinite
   * retention. It changes no existing setting, and warns about each that differs. A token that may not do this gets a
   * warning instead of an error. If it can read the feed, it is warned only about a missing index.
   *
   * @throws {LeatError} `permission_denied` if the token can neither create nor read the stream. For `$all`,
   * `resource_already_exists` if an ordinary stream has that name, or the feed has another.
   */
  setUp(): Promise<void>;
  async setUp(options: object = {}): Promise<void> {
    checkOptions("setUp", options, []);
    return this.#client.options.stream === FEED_NAME ? new FeedSetup(this.#client).run() : setUp(this.#client);
  }

  /**
   * Returns the events that match, and the cursor for a condition or for the next read.
   *
   * @example
   * const { events, cursor } = await shop.read([{ tags: ["show:1"] }], { limit: 50 });
   * const next = await shop.read([{ tags: ["show:1"] }], { after: cursor, limit: 50 });
   * @throws {LeatError} `event_erased`, `event_lost`, `bad_event` or `unknown_version` at an event that cannot be read,
   * `events_gone` if the read would miss events, and `other_history` or `beyond_end` if `after` or `asOf` does not fit.
   */
  async read(query: Query<E["type"]> = [], options: DirectedOptions = {}): Promise<Batch<E, OnErased>> {
    checkCallOptions(this.#client, "read", options);
    const backwards = options.backwards ?? false;
    if (typeof backwards !== "boolean") throw new TypeError("backwards must be true or false.");
    const batch = backwards ? this.#reads.backwards(query, options) : this.#reads.forwards(query, options);
    return (await batch) as Batch<E, OnErased>;
  }

  /**
   * Returns the newest `limit` events that match, the newest first, and the cursor for a condition.
   *
   * @throws {LeatError} with the codes of {@link read}.
   */
  async readBackwards(query: Query<E["type"]> = [], options: RangeOptions = {}): Promise<Batch<E, OnErased>> {
    checkCallOptions(this.#client, "readBackwards", options);
    return (await this.#reads.backwards(query, options)) as Batch<E, OnErased>;
  }

  /**
   * Returns the newest event that matches, if there is one, and the cursor for a condition.
   *
   * @throws {LeatError} with the codes of {@link read}.
   */
  async last(
    query: Query<E["type"]> = [],
    options: Omit<RangeOptions, "limit"> = {},
  ): Promise<{ event: ReadEvent<E, OnErased> | undefined; cursor: Cursor }> {
    checkCallOptions(this.#client, "last", options);
    const { events, cursor } = await this.#reads.backwards(query, { ...options, limit: 1 });
    return { event: events[0] as ReadEvent<E, OnErased> | undefined, cursor };
  }

  /**
   * Returns the reads and `decide` for one query, with events that have only the types which the query names. It sends
   * no request.
   *
   * @example
   * const { event } = await shop.matching([{ types: ["registered"], tags: ["customer:ann"] }]).last();
   * console.log(event?.data.email);
   * @throws {TypeError} if the query is empty, or an item names no type.
   */
  matching<Type extends E["type"]>(query: TypedQuery<Type>): Matching<OfType<E, Type>, OnErased, In, E> {
    checkTypedQuery(query);
    const methods: Matching<E, OnErased, In, E> = {
      read: (options) => this.read(query, options),
      readBackwards: (options) => this.readBackwards(query, options),
      last: (options) => this.last(query, options),
      catchUp: (options) => this.catchUp(query, options),
      follow: (options) => this.follow(query, options),
      decide: (decision, options) => this.decide(query, decision, options),
    };
    return methods as unknown as Matching<OfType<E, Type>, OnErased, In, E>;
  }

  /**
   * Returns the current state of a model. It reads only the events that follow a state in memory, or, if the model has
   * a `version`, one that Leat has saved. With `asOf`, it folds a state of the past from the first event, and does not
   * keep it.
   *
   * @example
   * const cents = await bank.state(wallet("ann"));
   * const endOfMarch = await bank.state(wallet("ann"), { asOf: new Date("2026-03-31T23:59:59.999Z") });
   * @throws {LeatError} with the codes of {@link read}, or `other_edition` if erasures keep changing its events.
   * @throws {TypeError} if the model is wrong, or its state does not survive JSON. An error of `apply` passes through,
   * and its field `failedAt` names the model and the event.
   */
  async state<State, Given = never>(
    model: ModelFor<State, E, OnErased, Given>,
    options: StateOptions = {},
  ): Promise<State> {
    checkCallOptions(this.#client, "state", options);
    const { states } = this.#client;
    const { asOf, signal } = options;
    const checked = states.check(model);
    if (asOf !== undefined) {
      const cursor = await this.#reads.cursorAsOf(checked.query, asOf, signal);
      return (await states.readPast(checked, cursor, { signal })).state() as State;
    }
    const folded = await states.read(checked, { signal });
    await states.keep(folded, signal);
    return folded.state() as State;
  }

  /**
   * Yields the current state of a model, and then each different one, also after an erasure or a restore. It outlasts
   * outages, and ends at once with the signal or with `return()`. On Lambda, set `intervalMs`.
   *
   * @example
   * for await (const cents of bank.watch(wallet("ann"), { intervalMs: 5_000, signal })) show(cents);
   * @throws {LeatError} `authn` if the link has expired, `no_index`, and the codes of {@link read}.
   * @throws {TypeError} as {@link state} does, or at an unknown option. An error of `apply` passes through.
   */
  watch<State, Given = never>(
    model: ModelFor<State, E, OnErased, Given>,
    options: WatchOptions = {},
  ): AsyncGenerator<State, void> {
    return new Watch(this.#client, model, options).states() as AsyncGenerator<State, void>;
  }

  /**
   * Makes each `watch`, `useWatch` and `follow` of this client poll now, and not at the end of its interval or backoff.
   * They then show all that was stored before this call. It does not wait for that.
   *
   * @example
   * await fetch("/deposits", { method: "POST", body });
   * bank.refresh();
   */
  refresh(): void {
    this.#client.connection.refreshes.request();
  }

  /**
   * Drops all saved states of the stream. Each client then folds its models again, beginning with its next read. The
   * token needs `reconfigure-stream`.
   */
  async dropStates(options: { signal?: AbortSignal } = {}): Promise<void> {
    checkCallOptions(this.#client, "dropStates", options);
    return this.#client.states.drop(options.signal);
  }

  /**
   * Brings a view up to date, and returns the result of `read`, which sees one snapshot of its tables.
   *
   * @example
   * const rows = await shop.select(sales, (db) => db.prepare("SELECT * FROM sales").all());
   * @throws {LeatError} `view_stopped`, `bad_event`, `unknown_version` or `event_lost` at an event that the view cannot
   * apply, and `events_gone`, `erase_needed`, `no_index` or `timed_out`. Errors of `read` and the driver pass through.
   * @throws {TypeError} if the schema of the view fails, at an unknown option, or inside a function of a view.
   */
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

  /**
   * Keeps a view up to date, so that reads find little to do. It outlasts outages, and ends with the signal.
   *
   * @throws {LeatError} with the codes of {@link select}, apart from `unknown_version` and `timed_out`.
   */
  async followView<Db>(view: View<E, Db>, options: { signal?: AbortSignal } = {}): Promise<void> {
    checkOptions("followView", options, ["signal"]);
    try {
      await this.#views.open("followView", view).follow(WAIT_SECS, options.signal);
    } catch (error) {
      if (!options.signal?.aborted) throw error;
    }
  }

  /**
   * Drops the tables of a view, and builds them from the first event. Reads wait meanwhile. It does not reach the
   * temporary tables of other processes.
   *
   * @throws {LeatError} with the codes of {@link select}.
   */
  async rebuild<Db>(view: View<E, Db>, options: { signal?: AbortSignal } = {}): Promise<void> {
    checkOptions("rebuild", options, ["signal"]);
    await this.#views.open("rebuild", view).rebuild(options.signal);
  }

  /**
   * Builds a view in PostgreSQL, and then points the schema `name` at it in one transaction. That schema has an SQL
   * view for each table, and `leat_status` with the `position` and the time `caught_up_at` of the last catch-up.
   *
   * The last call wins, and tables with the same name and version take the schema over when its own are abandoned.
   * Grants and dependent objects survive new versions, rebuilds and erasures. Queries fail with the SQLSTATE 55000
   * while the tables are being built again, or have had no catch-up for `maxAgeMs`. The view's own domains are
   * published as their base types, and its other types, such as enums, as `text`.
   *
   * @example
   * await shop.publishView(sales, "reports");
   * @throws {LeatError} `publish_refused` if the schema has other content, an object depends on a table or column that
   * is gone, a table has row security, or another role owns the tables. `timed_out` if a report keeps the schema
   * locked. Then the schema has not changed. It also throws the codes of {@link select}.
   * @throws {TypeError} if the view is in SQLite, or the name or an option is not valid.
   */
  async publishView<Db>(view: View<E, Db>, name: string, options: PublishOptions = {}): Promise<void> {
    checkOptions("publishView", options, ["maxAgeMs", "signal"]);
    await this.#views.open("publishView", view).publish({ name, maxAgeMs: options.maxAgeMs }, options.signal);
  }

  /**
   * Compares the tables of a view with those of a new build. It holds both in memory. A view with `applyBatch` is built
   * twice: from whole batches, and from single events.
   *
   * @throws {LeatError} `view_differs` unless they are equal, and the codes of {@link select}.
   */
  async checkView<Db>(view: View<E, Db>, options: { signal?: AbortSignal } = {}): Promise<void> {
    checkOptions("checkView", options, ["signal"]);
    await this.#views.open("checkView", view).check(options.signal);
  }

  /**
   * Returns the position that the tables of a view have reached, where they are stored, and the failure at which this
   * client has seen them stop. It makes one request, and neither catches up nor waits for a build.
   *
   * @throws {LeatError} if Leat cannot be read, or `timed_out` if the database does not respond.
   */
  async viewStatus<Db>(view: View<E, Db>, options: { signal?: AbortSignal } = {}): Promise<ViewStatus> {
    checkOptions("viewStatus", options, ["signal"]);
    return this.#views.open("viewStatus", view).status(options);
  }

  /**
   * Ends `followView`, waits for the other calls of views, and closes their files. A later call opens them again.
   *
   * @throws {TypeError} inside a function of a view.
   */
  close(): Promise<void>;
  async close(argument?: object): Promise<void> {
    // As a listener, it gets arguments that are no options, such as the name of a signal.
    if (argument && isPlainObject(argument)) checkOptions("close", argument, []);
    return this.#views.close();
  }

  /**
   * Yields the events that match in batches of up to 1,000, and ends at the end of the stream or range. It requests the
   * next batch while you handle the present one.
   *
   * @throws {LeatError} with the codes of {@link read}.
   */
  catchUp(query: Query<E["type"]> = [], options: CatchUpOptions = {}): AsyncGenerator<Batch<E, OnErased>, void> {
    checkCallOptions(this.#client, "catchUp", options);
    const { after, before, fromTime, until, asOf } = options;
    const range = { after, before, fromTime, until, asOf };
    const batches = abortable(options.signal, (signal) => this.#reads.batches(query, { ...range, signal }));
    return batches as AsyncGenerator<Batch<E, OnErased>, void>;
  }

  /**
   * Yields the events that match in batches of up to 1,000, and waits for more. It ends at once with the signal or with
   * `return()`. On Lambda, set `intervalMs`.
   *
   * @example
   * for await (const { events } of shop.follow([{ tags: ["show:1"] }], { signal })) show(events);
   * @throws {LeatError} with the codes of {@link read}. After `no_answer`, continue after the last cursor.
   */
  follow(query: Query<E["type"]> = [], options: FollowOptions = {}): AsyncGenerator<Batch<E, OnErased>, void> {
    return abortable(options.signal, (signal) => this.#follow(query, options, signal));
  }

  /**
   * Stores all events or none, and at most once, however often the request has to be sent.
   *
   * @example
   * await shop.append([{ type: "registered", tags, data }], { failIfEventsMatch: [{ tags }] });
   * @throws {UnknownOutcomeError} if the events may be stored, as when the signal aborts after a request was sent.
   * @throws {LeatError} `condition_failed`, `id_in_use` or `invalid`. Nothing was stored.
   * @throws {TypeError} if an event does not fit its declaration, or does not survive JSON. Nothing was stored.
   */
  async append(events: readonly NewEvent<In>[], options?: AppendOptions<E["type"]>): Promise<Appended> {
    checkNotNested("append", ["apply"]);
    checkArray(events, "events");
    const { writer } = this.#client;
    checkCallOptions(this.#client, "append", options ?? {});
    const condition = conditionOf(options);
    const prepared = writer.prepare(events, condition?.failIfEventsMatch ?? [], writer.metadataOfCall());
    return writer.append(withFirstId(prepared), condition, { signal: options?.signal });
  }

  /**
   * Stores the events whose id neither the stream nor an earlier event of the batch has, all or none of them. Use it
   * for a source that delivers at least once, and forms other batches each time. The call is always safe to retry.
   *
   * @example
   * await meters.appendSkippingStored(messages.map(({ id, data }) => ({ type: "read", id, data })));
   * @throws {UnknownOutcomeError} if the events may be stored.
   * @throws {LeatError} `id_in_use` if the event at its `index` has the id of another event, or `invalid` if one has
   * no id. Nothing was stored.
   * @throws {TypeError} if an event does not fit its declaration, or does not survive JSON. Nothing was stored.
   */
  async appendSkippingStored(
    events: readonly (NewEvent<In> & { id: string })[],
    options: { signal?: AbortSignal } = {},
  ): Promise<AppendedBatch> {
    checkNotNested("appendSkippingStored", ["apply"]);
    checkArray(events, "events");
    checkOptions("appendSkippingStored", options, ["signal"]);
    const { writer } = this.#client;
    const prepared = writer.prepare(events, [], writer.metadataOfCall());
    return writer.appendSkippingStored(prepared, { signal: options.signal });
  }

  /**
   * Appends the events that `decision` returns for the state of a model, unless a conflicting event has come meanwhile.
   *
   * In that case it calls `decision` again, which therefore must have no side effects. The result has the stored
   * `events`, and is `undefined` if there are none. If the `commandId` was used before, and the `input` does not show a
   * retry, `decision` gets the state from before that command.
   *
   * @example
   * await bank.decide(wallet("ann"), (cents) => (cents >= 900 ? [{ type: "paid", tags, data: { cents: 900 } }] : []));
   * @throws {UnknownOutcomeError} if the events may be stored. Retry the command with its `commandId`.
   * @throws {LeatError} `id_in_use` if another command has the id, `condition_failed` or `timed_out` if conflicts
   * outlast `timeoutMs`, and the codes of {@link state}. An error of `decision` passes through.
   * @throws {TypeError} if an event does not fit its declaration or JSON, or a model cannot apply it.
   */
  decide<State>(
    model: Model<State, E, OnErased>,
    decision: Decision<State, In>,
    options?: DecideOptions,
  ): Promise<Decided<E> | undefined>;
  /**
   * Decides on several models at once, and appends on one condition. `decision` gets each state under the key of its
   * model.
   *
   * @example
   * await shop.decide({ free: seats, cents: wallet }, ({ free, cents }) => (free > 0 && cents >= 900 ? [booked] : []));
   * @throws {UnknownOutcomeError} if the events may be stored. Retry the command with its `commandId`.
   * @throws {LeatError} `id_in_use`, `condition_failed`, `timed_out`, and the codes of {@link state}.
   * @throws {TypeError} if an event does not fit its declaration or JSON, or a model cannot apply it.
   */
  decide<States extends Record<string, unknown>>(
    models: Models<States, E, OnErased>,
    decision: Decision<States, In>,
    options?: DecideOptions,
  ): Promise<Decided<E> | undefined>;
  /**
   * Reads the events that match, and appends those that `decision` returns, unless another match has come meanwhile.
   *
   * In that case it calls `decision` again, which therefore must have no side effects. The result has the stored
   * `events`, and is `undefined` if there are none. If the `commandId` was used before, `decision` gets the events from
   * before that command.
   *
   * @throws {UnknownOutcomeError} if the events may be stored. Retry the command with its `commandId`.
   * @throws {LeatError} `id_in_use`, `condition_failed`, and the codes of {@link read}.
   * @throws {TypeError} if an event does not fit its declaration, or does not survive JSON.
   */
  decide(
    query: Query<E["type"]>,
    decision: Decision<ReadEvent<E, OnErased>[], In>,
    options?: DecideOptions,
  ): Promise<Decided<E> | undefined>;
  /**
   * Takes any of the three forms, and also models that apply only the types of their queries.
   *
   * If no signature fits a call, the compiler reports the last one. This one accepts each right first argument, so the
   * error names the mistake in the decision.
   *
   * @throws {LeatError} and the other errors of the three forms.
   */
  decide<State, States, Items, Queries extends Record<string, unknown>>(
    subject: Subject<State, States, Items, Queries, E, OnErased>,
    decision: Decision<BySubject<Items, Queries, State, States, ReadEvent<E, OnErased>[]>, In>,
    options?: DecideOptions,
  ): Promise<Decided<E> | undefined>;
  async decide(
    subject: unknown,
    decision: Decision<never, In>,
    options: DecideOptions = {},
  ): Promise<Decided<E> | undefined> {
    checkNotNested("decide", ["apply"]);
    checkCallOptions(this.#client, "decide", options);
    return decide(this.#client, subject, decision, options) as Promise<Decided<E> | undefined>;
  }

  /**
   * Lets Leat send the events that match to a URL or queue, at least once.
   *
   * Call it at each start. An existing subscription keeps its position, and gets a changed receiver, delay or limit. If
   * it is paused, as after a restore, it stays so, and the call logs a warning. The last call wins, even if it comes
   * from an older release. Limits that a call leaves out stay as they are.
   *
   * @example
   * await shop.subscribe("mails", { url: "https://example.com/hook", query: [{ types: ["paid"] }] });
   * @throws {LeatError} `other_subscription` if it has another query and `changeQuery` is not set, if it has a delay
   * and the call has no `delayMs`, or if it differs in a setting that cannot change. Nothing was changed.
   * @throws {TypeError} at an unknown option.
   */
  async subscribe(name: string, options: SubscribeOptions<E["type"]>): Promise<void> {
    await this.#subscriptions.subscribe(name, options);
    this.#receiver.groupPrefixes.set(name, options.groupByTag);
  }

  /**
   * Deletes a subscription of this stream if it exists. The events that still wait, or are parked, are not sent.
   *
   * @throws {LeatError} `other_subscription` if it follows another stream.
   */
  async unsubscribe(name: string, options: { signal?: AbortSignal } = {}): Promise<void> {
    checkCallOptions(this.#client, "unsubscribe", options);
    return this.#subscriptions.unsubscribe(name, options.signal);
  }

  /**
   * Returns the events in the request of a webhook, if Leat has signed it for one of the named subscriptions.
   *
   * @throws {LeatError} `bad_signature`, `bad_delivery`, `too_large` or `other_subscription` for another request.
   * `event_erased`, `event_lost`, `events_gone` or `bad_event` at an event that cannot be read. After
   * `unknown_version`, answer 503, so that Leat parks nothing.
   */
  async receive(request: WebhookRequest, options: ReceiveOptions): Promise<Delivery<E, OnErased>> {
    const envelope = await this.#receiver.openRequest(request, subscriptionsOf("receive", options));
    return (await this.#receiver.resolve(envelope, options)) as Delivery<E, OnErased>;
  }

  /**
   * Returns the event in a message of SQS, if it is from one of the named subscriptions.
   *
   * @throws {LeatError} with the codes of {@link receive}.
   */
  async receiveSqs(message: SqsMessage, options: ReceiveOptions): Promise<Delivery<E, OnErased>> {
    const envelope = this.#receiver.openMessage(message, subscriptionsOf("receiveSqs", options));
    return (await this.#receiver.resolve(envelope, options)) as Delivery<E, OnErased>;
  }

  /**
   * Returns a reaction for a handler, whose function gets only events of these types. If the subscription sends another
   * type, the reaction fails with `unknown_version`, so Leat retries that event and does not park it.
   *
   * @example
   * shop.fetchHandler({ welcomes: shop.reaction(["registered"], ({ data }) => sendMail(data.email)) });
   * @throws {TypeError} without a type or a function.
   */
  reaction<Type extends E["type"], Context = ReactionContext>(
    types: readonly Type[],
    react: (event: ReadEvent<OfType<E, Type>, OnErased>, context: Context) => unknown,
  ): (event: ReadEvent<E, OnErased>, context: Context) => unknown {
    return withTypeCheck(types, react);
  }

  /**
   * Returns a webhook for a `Request`, which calls the reaction of a subscription for each event, one after the other.
   *
   * With `concurrency`, it runs those at once that share no key of `groupByTag`, or by default no stream. If a reaction
   * throws, the handler logs the error and answers so that Leat continues with that event.
   *
   * @example
   * export const POST = shop.fetchHandler({ mails: (event) => sendMail(event) });
   * @throws {TypeError} without a reaction, or at an unknown option. The webhook throws it on another platform.
   */
  fetchHandler(reactions: HandlerReactions<E, OnErased>, options: HandlerOptions = {}): FetchHandler {
    return new WebhookHandlers(this.#receiver, reactions, options).fetch;
  }

  /**
   * Returns a webhook like that of `fetchHandler` for the request and the response of `node:http`.
   *
   * @throws {TypeError} as {@link fetchHandler} does.
   */
  nodeHandler(reactions: HandlerReactions<E, OnErased>, options: HandlerOptions = {}): NodeHandler {
    return new WebhookHandlers(this.#receiver, reactions, options).node;
  }

  /**
   * Returns a webhook like that of `fetchHandler` for a Lambda function behind a URL, gateway or load balancer.
   *
   * @throws {TypeError} as {@link fetchHandler} does.
   */
  lambdaHandler(reactions: HandlerReactions<E, OnErased>, options: HandlerOptions = {}): LambdaHandler {
    return new WebhookHandlers(this.#receiver, reactions, options).lambda;
  }

  /**
   * Returns a webhook that acts as `fetchHandler`, `nodeHandler` or `lambdaHandler`, depending on its arguments.
   *
   * @throws {TypeError} as {@link fetchHandler} does.
   */
  webhookHandler(reactions: HandlerReactions<E, OnErased>, options: HandlerOptions = {}): WebhookHandler {
    return new WebhookHandlers(this.#receiver, reactions, options).any;
  }

  /**
   * Returns a Lambda handler for a queue. If a reaction throws, it tries the other messages, and then fails.
   *
   * @throws {TypeError} as {@link fetchHandler} does.
   */
  sqsHandler<Reports extends boolean = false>(
    reactions: HandlerReactions<E, OnErased>,
    options: SqsOptions<Reports> = {},
  ): SqsHandler<Reports> {
    return sqsHandler(this.#receiver, reactions, options) as SqsHandler<Reports>;
  }

  /**
   * Removes the data and metadata of the events that match a query, or of those at up to 1,000 positions, for good. It
   * returns when no read has them any more. Name the `views` that have these events. They take the erasure at once, and
   * the tables of their other versions are dropped.
   *
   * On a feed, it needs `copiesOnly`, because the streams keep the data. `forStream(name).erase` reaches both the
   * stream and the feed, and the tables that the views have for either. It builds no view, and warns about one that has
   * no tables.
   *
   * @example
   * const { events } = await shop.erase([{ types: ["registered"], tags: ["customer:ann"] }]);
   * await shop.erase({ positions: [41] });
   * @throws {LeatError} `erasure_incomplete` if the erasure may have begun, or a view may still have the data: call it
   * again. `invalid` if the query needs `confirmAll`, if an item has a `command:` tag beside other tags, or for a feed
   * without `copiesOnly`.
   * @throws {TypeError} at an unknown option.
   */
  erase(selection: Query<E["type"]> | Positions, options: EraseWithViewsOptions<E> = {}): Promise<Erasure> {
    return this.#views.erase(selection, options);
  }

  /**
   * Returns the options of a client that can read and follow only the events of this query. Send them to a browser as
   * JSON.
   *
   * @throws {TypeError} if the query matches every event, or at an unknown option.
   * @throws {LeatError} `not_supported` if the signed link lacks the query, and so would read all events.
   */
  link(query: Query<E["type"]>, options?: LinkOptions): Promise<Link>;
  /**
   * Returns a link for the query of a model, together with its current state. In the browser, `watch` and `state` begin
   * with that state if the model's `version` and the client's `codeVersion` are equal on both sides, and at least one
   * is set. The link can still read all events of the query.
   *
   * @example
   * return Response.json(await bank.link(wallet("ann")));
   * @throws {TypeError} if the query matches every event, or at an unknown option.
   * @throws {LeatError} with the codes of {@link state}.
   */
  link<State, Given = never>(model: ModelFor<State, E, OnErased, Given>, options?: LinkOptions): Promise<Link>;
  async link(subject: unknown, options: LinkOptions = {}): Promise<Link> {
    if (!isModel(subject)) return createLink(this.#client, subject as Query, options);
    const { states } = this.#client;
    const model = states.check(subject);
    const link = await createLink(this.#client, model.query, options);
    const folded = await states.read(model, { signal: options.signal });
    await states.keep(folded, options.signal);
    return { ...link, start: startOf(folded, this.#client.options) };
  }

  async *#follow(query: Query, options: FollowOptions, signal: AbortSignal): AsyncGenerator<Batch<E, OnErased>, void> {
    checkCallOptions(this.#client, "follow", options);
    const { after, intervalMs } = options;
    checkInterval(intervalMs);
    const pace = intervalMs ? { intervalMs } : { waitSecs: WAIT_SECS };
    try {
      yield* this.#reads.batches(query, { after, signal }, pace) as AsyncGenerator<Batch<E, OnErased>, void>;
    } catch (error) {
      if (!signal.aborted) throw error;
    }
  }
}

shareClass("EventStream", EventStream);
