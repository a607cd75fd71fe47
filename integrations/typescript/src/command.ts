// Runs one command on models: reads their states, decides, and appends.

import { isTemporary } from "./connection.js";
import type { Connection } from "./connection.js";
import { hasCode, isUnknownField, UnknownOutcomeError } from "./errors.js";
import type { Folded, Folds } from "./folds.js";
import { checkModel, isModel, matches, strictItems, tolerantItems } from "./models.js";
import type { AnyModel, ConditionItem } from "./models.js";
import type { Reader } from "./reader.js";
import type { CommandId, EarlierCommand } from "./repeats.js";
import type { Turn, Turns } from "./turns.js";
import type { Appended, AppendOptions, Cursor, NewEvent } from "./types.js";

/** Age of the stream that a command accepts after it has waited for another one, which has just read or committed. */
const AGE_AFTER_WAIT_MS = 1_000;

/** The parts of a client that all of its commands share. */
type Client = {
  connection: Connection;
  reader: Reader;
  folds: Folds;
  turns: Turns;
  append(events: readonly NewEvent[], options: AppendOptions): Promise<Appended>;
};

type Call = {
  /** A model, or an object of models. */
  subject: unknown;
  decideOn(input: unknown): Promise<readonly NewEvent[]>;
  id: CommandId | undefined;
  signal: AbortSignal | undefined;
};

/** The result of a search for the id of the command. */
type Search = { earlier: EarlierCommand | undefined; cursor: Cursor };

export class Command {
  readonly #client: Client;
  readonly #call: Call;
  readonly #models: AnyModel[];
  /** The keys of the models, unless the caller has given a single model. */
  readonly #fields: string[] | undefined;
  readonly #saves: Promise<void>[] = [];
  #isFirstAttempt = true;
  #mayTolerate = true;

  constructor(client: Client, call: Call) {
    this.#client = client;
    this.#call = call;
    if (isModel(call.subject)) {
      this.#models = [checkModel(call.subject)];
      return;
    }
    const entries = typeof call.subject === "object" ? Object.entries(call.subject ?? {}) : [];
    if (entries.length === 0) throw new TypeError("decide needs a query, a model, or an object with at least one model.");
    this.#fields = entries.map(([field]) => field);
    this.#models = entries.map(([field, model]) => checkModel(model, `The first argument of decide, or its field ${JSON.stringify(field)},`));
  }

  /** Decides until the events are stored, or the decision has none. */
  async run(): Promise<Appended | undefined> {
    const mayRepeat = (error: unknown) => hasCode(error, "condition_failed") || hasCode(error, "other_history");
    try {
      return await this.#client.connection.retry(() => this.#attempt(), mayRepeat, this.#call.signal);
    } finally {
      // A function is frozen after its answer, so no request may outlast the call.
      await Promise.all(this.#saves);
    }
  }

  async #attempt(): Promise<Appended | undefined> {
    const { folds, turns } = this.#client;
    const keys = this.#models.map((model) => folds.keyOf(model));
    const turn = await turns.take(keys, this.#call.signal);
    // The condition catches an old state, unless it is narrower than the queries.
    const isNarrowed = this.#models.some(({ conflictsWith }) => conflictsWith !== undefined);
    const maxAgeMs = turn.hasWaited && this.#isFirstAttempt && !isNarrowed ? AGE_AFTER_WAIT_MS : undefined;
    this.#isFirstAttempt = false;
    try {
      return await this.#decide(turn, maxAgeMs);
    } finally {
      turn.end();
    }
  }

  async #decide(turn: Turn, maxAgeMs: number | undefined): Promise<Appended | undefined> {
    const { signal } = this.#call;
    const searching = this.#search({ maxAgeMs });
    const folding = this.#fold({ maxAgeMs });
    await Promise.allSettled([searching, folding]);
    // A repeat does not need the current states, which may fail at a later event that was erased.
    const search = await this.#shareOutage(turn, searching);
    if (search?.earlier) return this.#repeat(turn, search.earlier, search.cursor);
    const states = await this.#shareOutage(turn, folding);
    const cursors = [...states, ...(search ? [search] : [])].map(({ cursor }) => cursor);
    this.#checkOneHistory(cursors);
    for (const folded of states) this.#saves.push(this.#client.folds.keep(folded, signal));

    const decision = this.#call.decideOn(this.#inputOf(states));
    const events = await decision.catch(() => []);
    if (events.length > 0) return this.#shareOutage(turn, this.#append(turn, events, states, lowest(cursors)));

    // No condition checks a refusal, so the states must be current, and must not have the events of a command with the same id.
    if (maxAgeMs !== undefined) return this.#decide(turn, undefined);
    turn.end();
    if (search && states.some(({ cursor }) => positionOf(cursor) > positionOf(search.cursor))) {
      const later = await this.#search({ after: search.cursor });
      if (later?.earlier) return this.#repeat(turn, later.earlier, later.cursor);
    }
    // This throws the error of a decision that has failed.
    await decision;
    return undefined;
  }

  /** Looks for the events of a command with the same id, if this command has an id. */
  async #search({ after, maxAgeMs }: { after?: Cursor; maxAgeMs?: number }): Promise<Search | undefined> {
    const { id, signal } = this.#call;
    if (!id) return undefined;
    const { events, cursor } = await this.#client.reader.all([id.item], { after, signal }, maxAgeMs);
    return { earlier: id.findIn(events), cursor };
  }

  /** Reads all states at the same time. It waits for all reads, also if one of them fails. */
  async #fold(options: { maxAgeMs?: number; before?: number }): Promise<Folded[]> {
    const reads = this.#models.map((model) => this.#client.folds.read(model, { ...options, signal: this.#call.signal }));
    await Promise.allSettled(reads);
    return Promise.all(reads);
  }

  /** Decides on the states from before the earlier command. They differ from those that it has seen only by events that its condition has allowed. */
  async #repeat(turn: Turn, earlier: EarlierCommand, found: Cursor): Promise<Appended> {
    turn.end();
    const states = await this.#fold({ before: earlier.first });
    this.#checkOneHistory([found, ...states.map(({ cursor }) => cursor)]);
    return earlier.confirm(this.#call.decideOn(this.#inputOf(states)));
  }

  async #append(turn: Turn, events: readonly NewEvent[], states: Folded[], after: Cursor): Promise<Appended> {
    const { id, signal } = this.#call;
    // Releases of Leat that send no edition know no tolerance.
    const tolerates = this.#mayTolerate && states.every(({ edition }) => edition !== undefined);
    const items: ConditionItem[] = tolerates ? tolerantItems(states, events) : this.#models.flatMap(strictItems);
    // The next command waits only if these events would fail it.
    const failsNext = items.some((item) => !item.tolerate && events.some((event) => matches(item, event)));
    if (!failsNext) turn.end();
    try {
      return await this.#client.append(events, { failIfEventsMatch: id ? [...items, id.item] : items, after, signal });
    } catch (error) {
      // During an upgrade, the append can reach an earlier release than the read.
      if (!tolerates || !isUnknownField(error, "tolerate")) throw error;
      this.#mayTolerate = false;
      return this.#append(turn, events, states, after);
    }
  }

  /** If Leat has been unavailable for the whole time limit, the waiting commands fail, too. Otherwise each would add that time for all behind it. */
  async #shareOutage<Result>(turn: Turn, requests: Promise<Result>): Promise<Result> {
    try {
      return await requests;
    } catch (error) {
      const failure = error instanceof UnknownOutcomeError ? error.cause : error;
      if (isTemporary(failure) && !this.#call.signal?.aborted) turn.failWaiters(failure);
      throw error;
    }
  }

  #checkOneHistory(cursors: Cursor[]): void {
    if (new Set(cursors.map(({ history }) => history)).size > 1) throw this.#client.reader.otherHistory();
  }

  #inputOf(states: Folded[]): unknown {
    const values = states.map((folded) => folded.state());
    return this.#fields ? Object.fromEntries(this.#fields.map((field, index) => [field, values[index]])) : values[0];
  }
}

function lowest(cursors: Cursor[]): Cursor {
  return cursors.reduce((low, cursor) => (positionOf(cursor) < positionOf(low) ? cursor : low));
}

function positionOf({ position }: Cursor): number {
  return position ?? -1;
}
