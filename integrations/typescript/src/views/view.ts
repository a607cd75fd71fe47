// What a stream knows of views. Unlike the other files in this folder, it does not need Node.

import { shareClass, shared } from "../common/shared.js";
import type { AnyEvent, ErasedEvent, EraseOptions, Erasure, Positions, Query, StoredEvent } from "../common/types.js";
import { checkArray, checkOptions, hasCode, LeatError, messageOf } from "../errors.js";
import type { Client } from "../events/client.js";
import { erase } from "../events/erase.js";
import { FEED_NAME } from "../events/feed.js";

/** SQL tables, and how the events of the type `E` change them. `Db` is the handle of the database. */
export type ViewDefinition<E extends AnyEvent, Db> = {
  name: string;
  /** Another version builds new tables. Change it with whatever `apply` and `erase` call or capture. */
  version: number | string;
  query: Query<E["type"]>;
  /** The statements that create the tables. */
  schema: string;
  /**
   * Changes the tables for an event, and must have no other effect. A promise or query builder that it returns is
   * awaited once, also in an array. An `UnavailableError` only fails the current read, as an outage of the database
   * does.
   */
  apply(db: Db, event: StoredEvent<E>): unknown;
  /**
   * Leaves the tables as a new build would, which calls this function in place of `apply`. It can run long after later
   * events. It returns `"rebuild"` if it cannot undo the event. Without it, each erasure builds the view again.
   *
   * Data that this function leaves behind stays in the tables and their copies until you call `rebuild`.
   */
  erase?(db: Db, event: ErasedEvent<E>): unknown;
  /**
   * With `oldest`, the view goes on when events expire or are trimmed. It keeps their rows, which no erasure reaches
   * any more, and saves no more copies. Default: `start`, which fails.
   */
  from?: "start" | "oldest";
  /**
   * With `set-aside`, the view goes on without an event at which `apply` fails, and `viewStatus` lists it. A
   * `BadEventError` sets its event aside in any view. Default: `stop`, which fails all reads.
   *
   * If such an event is erased, it leaves that list, and `erase` is not called. A commit in `apply`, or a write outside
   * the schema, stops any view. A deferred constraint must hold after each event. An event with an unknown version is
   * never set aside.
   */
  badEvents?: "stop" | "set-aside";
  /**
   * With `false`, other code of `apply`, `erase` or upcasters builds no new tables, unless `version` changes, too. That
   * keeps a large view when only the bundler changes. Raise `version` yourself then, also for a new optional field.
   */
  hashCode?: boolean;
  /**
   * Limits each wait for the database. Default: 30,000, or `timeoutMs` of the client if that is longer.
   *
   * It covers a connection, a statement, `apply` and `erase`. In PostgreSQL, a wait for a lock gets half of it, unless
   * the pool sets `lock_timeout`, and a statement in `select` gets ten times as much.
   */
  timeoutMs?: number;
  /** Is called after each page that advances the tables. `head` is the last position of the stream. */
  onProgress?(progress: { position: number; head: number }): void;
};

/** A view that has `applyBatch` in place of `apply`. */
export type BatchViewDefinition<E extends AnyEvent, Db> = Omit<ViewDefinition<E, Db>, "apply"> & {
  apply?: undefined;
  /**
   * Like `apply`, for 1 to 10,000 events in their order. The tables must not depend on how the events are divided into
   * batches. If it fails, it is called again with smaller batches, until one event is left as the bad one. After a
   * timeout, or a statement with too many parameters, the batches stay smaller until a catch-up succeeds.
   */
  applyBatch(db: Db, events: StoredEvent<E>[]): unknown;
};

/** The result of `view` from `leat-events/sqlite` or `leat-events/postgres`. */
export type View<E extends AnyEvent, Db> = {
  readonly name: string;
  readonly version: number | string;
  readonly query: Query<E["type"]>;
  /** Only the client calls this. */
  readonly open: (client: Client) => OpenView<Db>;
};

/** The options of `select`. */
export type SelectOptions = {
  /** The tables may miss the appends and erasures of this time, also your own. That spares the request to Leat. */
  maxAgeMs?: number;
  signal?: AbortSignal;
};

/** The options of `publishView`. */
export type PublishOptions = {
  /** Queries fail when the tables have had no catch-up for this long. It can be `Infinity`. Default: 26 hours. */
  maxAgeMs?: number;
  signal?: AbortSignal;
};

/** The options of `erase`. */
export type EraseWithViewsOptions<E extends AnyEvent> = EraseOptions & {
  /**
   * These views take the erasure before the call returns, and the tables of their other versions in the same folder or
   * database are dropped.
   */
  views?: readonly View<E, unknown>[];
  /**
   * The materialized views of PostgreSQL, as `schema.name`, that you refresh yourself, or that have no personal data.
   * Any other that reads the tables of `views` fails the call with `erasure_incomplete`, after the events are erased.
   */
  materializedViews?: readonly string[];
};

/** How far the tables of a view are. */
export type ViewStatus = {
  /** The tables have the events up to here. */
  position: number | null;
  /** The last position of the stream. */
  head: number | null;
  /** Whether the stream has events, and the tables have never reached its end. */
  isBuilding: boolean;
  /**
   * The error at which this client has seen the view stop, until the view gets past it. An outage is no such failure.
   * `code` and `position` are those of a `LeatError`.
   */
  failure: { message: string; code: string | null; position: number | null } | null;
  /** The events that the view has gone on without: their number, and the first 100. */
  setAside: { count: number; events: { position: number; type: string }[] };
  /** Where the tables are. It changes with each version, so give reporting tools a schema from `publishView`. */
  place: { file: string } | { schema: string };
  /**
   * Only temporary tables have it. `position` is that of the copy which this client has last loaded, found or saved.
   * It is `null` if there is none, and `problem` says why the last save or load has not succeeded.
   */
  copy?: { position: number | null; problem: string | null };
};

/** A view of one stream. */
export type OpenView<Db> = {
  select<Result>(read: (db: Db) => Result | PromiseLike<Result>, options: SelectOptions): Promise<Result>;
  follow(waitSecs: number, signal: AbortSignal | undefined): Promise<void>;
  rebuild(signal: AbortSignal | undefined): Promise<void>;
  publish(publication: { name: string; maxAgeMs?: number }, signal: AbortSignal | undefined): Promise<void>;
  /** Loads the copy, which the erasure may end. It reads no events. */
  beforeErasure(signal: AbortSignal | undefined): Promise<void>;
  /** Whether the view has tables for this stream. It creates none. */
  hasTables(signal: AbortSignal | undefined): Promise<boolean>;
  /** Returns the file or schema for this stream. It creates none. */
  locate(signal: AbortSignal | undefined): Promise<string>;
  /** Drops the tables of the view's other versions, apart from those in `kept`. It must follow `locate`. */
  dropOtherVersions(kept: readonly string[], signal: AbortSignal | undefined): Promise<void>;
  /** Whether the tables are missing, empty, or have taken all erasures so far. */
  hasAllErasures(signal: AbortSignal | undefined): Promise<boolean>;
  /** Catches up, and replaces a copy that the erasure has ended. */
  afterErasure(signal: AbortSignal | undefined): Promise<void>;
  /** Fails or warns if the erasure has not reached other people's objects. It must follow `locate`. */
  checkDependents(materializedViews: readonly string[], signal: AbortSignal | undefined): Promise<void>;
  check(signal: AbortSignal | undefined): Promise<void>;
  status(options: { signal?: AbortSignal }): Promise<ViewStatus>;
  close(): Promise<void>;
};

/** The code of a view has done what it may do for no event. */
export class BrokenRule extends TypeError {}
shareClass("BrokenRule", BrokenRule);

/** A function of the user that has the tables. `apply` also stands for `erase`. */
export type Callback = "apply" | "select";

/** The engine replaces `current`, because only Node can tell from which callback a call comes. */
export const callbacks = shared("callbacks", { current: (): Callback | undefined => undefined });

export function checkNotNested(method: string, forbidden: readonly Callback[]): void {
  const callback = callbacks.current();
  if (!callback || !forbidden.includes(callback)) return;
  const place = callback === "apply" ? "apply or erase of a view, which may only change its tables" : "select";
  throw new BrokenRule(`${method} cannot be called inside ${place}. Call it before or afterwards.`);
}

/** The views that one client has used. */
export class OpenViews {
  readonly #client: Client;
  readonly #views = new Map<string, { view: object; opened: OpenView<unknown> }>();
  /** The views of the feed, if this client comes from its `forStream`. */
  readonly #ofFeed: OpenViews | undefined;

  constructor(client: Client, parent?: OpenViews) {
    this.#client = client;
    this.#ofFeed = parent && (parent.#client.options.stream === FEED_NAME ? parent : parent.#ofFeed);
  }

  open<E extends AnyEvent, Db>(method: string, view: View<E, Db>): OpenView<Db> {
    checkNotNested(method, ["apply", "select"]);
    if (typeof view?.open !== "function") {
      throw new TypeError(`${method} needs the result of view() from leat-events/sqlite or leat-events/postgres.`);
    }
    const key = `${JSON.stringify(view.name)} and the version ${view.version}`;
    const known = this.#views.get(key) ?? { view, opened: view.open(this.#client) };
    // Functions with the same text can have captured other values, and would share their tables.
    if (known.view !== view) {
      const remedy = "Give each its own name, such as one with its tenant, and call view() only once for it.";
      const reload = "With hot reload, create the client in the module of its views, so that both are replaced.";
      throw new TypeError(`Two views have the name ${key}. ${remedy} ${reload}`);
    }
    this.#views.set(key, known);
    return known.opened as OpenView<Db>;
  }

  /** No view can keep events from being erased: erasing a bad event is one way to get a stopped view going. */
  async erase<E extends AnyEvent>(selection: Query | Positions, given: EraseWithViewsOptions<E>): Promise<Erasure> {
    checkOptions("erase", given, ["dryRun", "confirmAll", "copiesOnly", "views", "materializedViews", "signal"]);
    const { views = [], materializedViews = [], ...options } = given;
    checkArray(views, "The views of an erasure");
    if (!Array.isArray(materializedViews) || materializedViews.some((name) => typeof name !== "string")) {
      throw new TypeError('materializedViews must be an array of names such as "public.debtors".');
    }
    const opened = views.map((view) => this.open("erase", view));
    if (options.dryRun) return erase(this.#client, selection, options);
    const { signal } = options;
    // A failure that lasts comes again afterwards.
    for (const view of opened) await view.beforeErasure(signal).catch(() => undefined);
    const erasure = await erase(this.#client, selection, options);
    const failures: LeatError[] = [];
    for (const view of views) {
      const noteFailure = (cause: unknown) => void failures.push(incompleteErasure(view.name, cause));
      // This must follow the erasure, or a process that runs another version could store the data again.
      await this.#dropOtherVersions(view, views, signal).catch(noteFailure);
      const reaching = this.#ofFeed && this.#ofFeed.#reachFeed(view, { views, materializedViews, signal });
      const hasFeedTables = await reaching?.catch(noteFailure);
      await this.#afterErasure(view, { hasFeedTables: hasFeedTables === true, signal }).catch(noteFailure);
      await this.open("erase", view).checkDependents(materializedViews, signal).catch(noteFailure);
    }
    if (failures[0]) throw failures[0];
    return erasure;
  }

  /** Ends the followers, waits for the other calls, and closes the files. A later call opens its view again. */
  async close(): Promise<void> {
    checkNotNested("close", ["apply", "select"]);
    const views = [...this.#views.values()];
    this.#views.clear();
    await Promise.all(views.map(({ opened }) => opened.close()));
  }

  /** An erasure can name several versions of one view, which all keep their tables. */
  async #dropOtherVersions<E extends AnyEvent>(
    view: View<E, unknown>,
    named: readonly View<E, unknown>[],
    signal: AbortSignal | undefined,
  ): Promise<void> {
    const versions = named.filter(({ name }) => name === view.name);
    const kept = await Promise.all(versions.map((version) => this.open("erase", version).locate(signal)));
    await this.open("erase", view).dropOtherVersions(kept, signal);
  }

  /**
   * Brings the erasure in one of the basin's streams to the tables that a view has for the feed, and returns whether it
   * has any. It builds none.
   */
  async #reachFeed<E extends AnyEvent>(
    view: View<E, unknown>,
    { views = [], materializedViews = [], signal }: EraseWithViewsOptions<E>,
  ): Promise<boolean> {
    const opened = this.open("erase", view);
    try {
      await opened.locate(signal);
    } catch (error) {
      // A program whose token may not read the feed has no view of it.
      if (hasCode(error, "permission_denied")) return false;
      throw error;
    }
    await this.#dropOtherVersions(view, views, signal);
    const hasTables = await opened.hasTables(signal);
    if (hasTables) await this.#catchUp(view.name, opened, signal);
    await opened.checkDependents(materializedViews, signal);
    return hasTables;
  }

  /**
   * A view does not know its stream, so a client from `forStream` may have been given a view of the feed. Building that
   * for one aggregate would leave personal data in tables that nobody reads, and that no later erasure reaches.
   */
  async #afterErasure<E extends AnyEvent>(
    view: View<E, unknown>,
    { hasFeedTables, signal }: { hasFeedTables: boolean; signal: AbortSignal | undefined },
  ): Promise<void> {
    const { isChild, options, warnings } = this.#client;
    const { name } = view;
    const opened = this.open("erase", view);
    // If the view had a copy, `beforeErasure` has made tables of it.
    if (!isChild || (await opened.hasTables(signal))) return this.#catchUp(name, opened, signal);
    if (hasFeedTables) return;
    warnings.once(
      `no tables of ${name}`,
      `The events are erased, but the view ${JSON.stringify(name)} has neither tables nor a copy for the stream ` +
        `${JSON.stringify(options.stream)}, so it is left to its next read. If it is a view of the feed, ` +
        "call select on the feed before the erasure, which then saves its new copy.",
    );
  }

  /** A view can fail after it has taken the erasure, as at a later bad event. Then only its next read is affected. */
  async #catchUp(name: string, view: OpenView<unknown>, signal: AbortSignal | undefined): Promise<void> {
    try {
      await view.afterErasure(signal);
    } catch (error) {
      if (!(await view.hasAllErasures(signal).catch(() => false))) throw error;
      const fact = `The events are erased, but the view ${JSON.stringify(name)} is left to its next read`;
      this.#client.warnings.once(`erasure in ${name}`, `${fact}: ${messageOf(error)}`);
    }
  }
}

function incompleteErasure(name: string, cause: unknown): LeatError {
  const fact = `The events are erased, but the view ${JSON.stringify(name)} may still have their data.`;
  const remedy = "Call erase again, or drop those tables yourself.";
  return new LeatError("erasure_incomplete", `${fact} ${messageOf(cause).replace(/\.$/, "")}. ${remedy}`, { cause });
}
