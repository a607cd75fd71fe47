// Runs one command on models: reads their states, calls the user's decision, and appends its events.
//
// Other writers can append between the read and the append. So a command uses optimistic concurrency control: its
// append condition fails if a conflicting event follows the lowest position up to which the models were read. The
// command then reads and decides again, until the client's timeout. Commands of one client on the same model queue for
// a *turn*, which only avoids conflicts; correctness rests on the condition.
//
// A decision that refuses appends nothing, so no condition checks the states that it saw. Before a refusal counts, the
// states are therefore *aligned*: brought to one position, so that they existed at the same moment.
//
// The events are stored by one atomic append, so a crash leaves all of them or none. `repeats` recognises the retry of
// a command with an id. See docs/design/clients.md.

import type { Turn, Turns } from "../common/turns.js";
import type { Cursor, Decided, NewEvent, Query } from "../common/types.js";
import { hasCode, isIdOfErased, LeatError } from "../errors.js";
import { withFirstId } from "../events/append.js";
import type { Identified, Writer } from "../events/append.js";
import type { Client } from "../events/client.js";
import { canonicalQuery, matches } from "../events/queries.js";
import type { ConditionItem } from "../events/queries.js";
import type { Limits } from "../http/connection.js";
import type { Folded } from "../models/fold.js";
import { keyPrefixOf } from "../models/identity.js";
import { isModel, strictItems } from "../models/model.js";
import type { AnyModel } from "../models/model.js";
import type { States } from "../models/states.js";
import type { CommandId, EarlierCommand } from "./repeats.js";
import { tryEvents } from "./trial.js";

/** How stale a read may be after the command has waited for another one, which has just read or committed. */
const AGE_AFTER_WAIT_MS = 1_000;

/** The parts of a client that all of its commands share. */
export type CommandClient = Client & { writer: Writer; states: States; turns: Turns };

export type Call = {
  /** A model, or an object of models. */
  subject: unknown;
  /** Calls the user's decision with the states in `input`. `query` combines the queries of all models. */
  decideOn(input: unknown, query: Query): Promise<readonly NewEvent[]>;
  id: CommandId | undefined;
  signal: AbortSignal | undefined;
};

/** Decided events that each model could apply in a trial run, and the items of their append condition. */
type Approval = { kind: "approval"; identified: Identified; items: ConditionItem[] };
type Verdict = Approval | { kind: "no events" } | { kind: "error"; error: unknown };

export class Command {
  readonly #client: CommandClient;
  readonly #call: Call;
  readonly #models: AnyModel[];
  /** The keys of the models, unless the caller has given a single model. */
  readonly #fields: string[] | undefined;
  readonly #saves: Promise<void>[] = [];
  readonly #limits: Limits & { waitedMs: number };
  readonly #startMs = performance.now();
  /**
   * The `other_edition` errors of `#align`, which are retried. A fold throws that code too, but only after its own
   * retries have timed out.
   */
  readonly #misalignments = new Set<unknown>();
  #isFirstAttempt = true;

  constructor(client: CommandClient, call: Call) {
    this.#client = client;
    this.#call = call;
    this.#limits = { signal: call.signal, waitedMs: 0 };
    if (isModel(call.subject)) {
      this.#models = [client.states.check(call.subject)];
      return;
    }
    const entries = typeof call.subject === "object" ? Object.entries(call.subject ?? {}) : [];
    if (entries.length === 0) {
      throw new TypeError("decide needs a query, a model, or an object with at least one model.");
    }
    this.#fields = entries.map(([field]) => field);
    this.#models = entries.map(([field, model]) =>
      client.states.check(model, `The first argument of decide, or its field ${JSON.stringify(field)},`),
    );
  }

  /** Decides until the events are stored, or the decision has none. */
  async run(): Promise<Decided | undefined> {
    const isConflict = (error: unknown) =>
      isLostRace(this.#call, error) || hasCode(error, "other_history") || this.#misalignments.has(error);
    const waitedMs = () => this.#limits.waitedMs;
    try {
      return await this.#client.connection.retry(() => this.#attempt(), isConflict, this.#call.signal, waitedMs);
    } finally {
      // Lambda freezes a function after its response, so no request may outlast the call.
      await Promise.all(this.#saves);
    }
  }

  /** Whether the condition can miss events that change a state. */
  get #isNarrowed(): boolean {
    return this.#models.some(({ conflictsWith }) => conflictsWith !== undefined);
  }

  /** The queries of all models, combined into one. */
  get #query(): Query {
    return this.#models.flatMap((model) => model.query);
  }

  async #attempt(): Promise<Decided | undefined> {
    const { connection, options, turns } = this.#client;
    const keys = this.#models.map(({ name, query }) => keyPrefixOf(options) + canonicalQuery(query) + name);
    const arrivalMs = performance.now();
    const turn = await turns.take(keys, this.#startMs, this.#call.signal);
    if (turn.hasWaited) this.#limits.waitedMs += performance.now() - arrivalMs;
    // The condition catches an old state, unless it is narrower than the queries.
    const maxAgeMs = turn.hasWaited && this.#isFirstAttempt && !this.#isNarrowed ? AGE_AFTER_WAIT_MS : undefined;
    this.#isFirstAttempt = false;
    try {
      if (this.#limits.waitedMs > connection.timeoutMs) throw timedOut(connection.timeoutMs);
      return await this.#decide(turn, maxAgeMs);
    } finally {
      turn.end();
    }
  }

  async #decide(turn: Turn, maxAgeMs: number | undefined): Promise<Decided | undefined> {
    const { id } = this.#call;
    const options = { ...this.#limits, maxAgeMs };
    const folds = this.#models.map((model) => this.#client.states.plan(model, options));
    const reads = [...(id ? [id.firstRead] : []), ...folds.map(({ first }) => first)];
    const answers = await this.#client.reader.firstPages(reads, options);
    // A duplicate does not need the current states, which may be slow to fold, or fail at a later erased event.
    const search = id && (await id.search({ ...options, answer: answers.shift() }));
    if (search?.earlier) return this.#repeat(turn, search.earlier, search.cursor);
    let states = await all(folds.map((fold, index) => fold.run(answers[index])));
    const searched = search ? [search] : [];
    this.#checkOneHistory([...states, ...searched]);
    for (const folded of states) this.#saves.push(this.#client.states.keep(folded, this.#call.signal));

    // A condition catches appends between the reads, unless it is narrower. It misses erasures, and a refusal has none.
    const alignsFirst = this.#isNarrowed || !haveOneEdition(states);
    if (alignsFirst) states = await this.#align(states);
    let verdict = await this.#judge(states);
    if (verdict.kind !== "approval" && maxAgeMs !== undefined) return this.#decide(turn, undefined);
    if (verdict.kind !== "approval" && !alignsFirst) {
      const aligned = await this.#align(states);
      if (!areEqual(aligned, states)) verdict = await this.#judge(aligned);
      states = aligned;
    }
    if (verdict.kind === "approval") return this.#append(turn, verdict, states, lowest([...states, ...searched]));

    turn.end();
    // A concurrent attempt with the same id may have committed after the search, and have caused this refusal.
    if (search && states.some((folded) => positionOf(folded) > positionOf(search))) {
      const later = await id?.search(this.#limits, search.cursor);
      if (later?.earlier) return this.#repeat(turn, later.earlier, later.cursor);
    }
    if (verdict.kind === "error") throw verdict.error;
    return undefined;
  }

  /** Brings states to the highest of their heads, so that they have existed at the same moment. */
  async #align(states: Folded[]): Promise<Folded[]> {
    const { reader } = this.#client;
    const head = Math.max(...states.map(positionOf));
    const isInStep = (folded: Folded) => positionOf(folded) === head && haveOneEdition(states);
    if (states.every(isInStep)) return states;
    // Without a sound codec, a state has no copy, and the decision may have changed it.
    const stays = (folded: Folded) => isInStep(folded) && folded.flaw !== "lossy codec";
    const options = { ...this.#limits, before: head + 1 };
    const aligned = await all(
      states.map(async (folded) => (stays(folded) ? folded : this.#client.states.advance(folded, options))),
    );
    this.#checkOneHistory([...states, ...aligned]);
    // An erasure that has changed none of the states does not matter.
    if (haveOneEdition([...states, ...aligned]) || areEqual(aligned, states)) return aligned;
    const error = reader.otherEdition();
    this.#misalignments.add(error);
    throw error;
  }

  /** Calls the user's decision, and checks on copies of the states that each model can apply its events. */
  async #judge(states: Folded[]): Promise<Verdict> {
    try {
      const decided = await this.#callDecision(states);
      if (decided.length === 0) return { kind: "no events" };
      const identified = withFirstId(decided);
      return { kind: "approval", identified, items: tryEvents(states, identified.events, this.#client.declarations) };
    } catch (error) {
      return { kind: "error", error };
    }
  }

  /**
   * Handles a command whose id is already stored. It returns the stored events for a duplicate, and fails with
   * `id_in_use` otherwise. If the input does not settle that, the decision runs on the states from before the stored
   * command.
   */
  async #repeat(turn: Turn, earlier: EarlierCommand, cursor: Cursor): Promise<Decided> {
    turn.end();
    const recognised = earlier.recognise(this.#query);
    if (recognised) return recognised;
    const options = { ...this.#limits, before: earlier.first };
    const states = await all(this.#models.map(async (model) => this.#client.states.read(model, options)));
    this.#checkOneHistory([{ cursor }, ...states]);
    return earlier.confirm(this.#query, () => this.#callDecision(states), this.#call.signal);
  }

  async #append(turn: Turn, approval: Approval, states: Folded[], after: Cursor): Promise<Decided> {
    const { id } = this.#call;
    const { identified } = approval;
    // A stream without an index has no edition, and gets a strict condition.
    const tolerates = states.every(({ edition }) => edition !== undefined);
    const items: ConditionItem[] = tolerates ? approval.items : this.#models.flatMap(strictItems);
    // The next command waits only if these events would fail it.
    const failsNext = items.some((item) => !item.tolerate && identified.events.some((event) => matches(item, event)));
    if (!failsNext) turn.end();
    const condition = { failIfEventsMatch: id ? [...items, id.item] : items, after };
    const oldest = Math.max(...states.map((folded) => folded.oldest));
    return this.#client.writer.appendDecided(identified, condition, oldest, this.#limits);
  }

  #checkOneHistory(reads: Read[]): void {
    if (new Set(reads.map(({ cursor }) => cursor.history)).size > 1) throw this.#client.reader.otherHistory();
  }

  #callDecision(states: Folded[]): Promise<readonly NewEvent[]> {
    const values = states.map((folded) => folded.state());
    const entries = this.#fields?.map((field, index) => [field, values[index]]);
    return this.#call.decideOn(entries ? Object.fromEntries(entries) : values[0], this.#query);
  }
}

/**
 * Whether another append came first, so that the next attempt must read again. Erased events that equal those of a
 * command with an id have its tag, by which that attempt finds them.
 */
export function isLostRace({ id }: Call, error: unknown): boolean {
  return hasCode(error, "condition_failed") || (id !== undefined && isIdOfErased(error));
}

type Read = { cursor: Cursor };

/** Waits for all reads, also if one of them fails. */
async function all(reads: Promise<Folded>[]): Promise<Folded[]> {
  await Promise.allSettled(reads);
  return Promise.all(reads);
}

function timedOut(timeoutMs: number): LeatError {
  const fact = `The command has waited for others on its model for more than ${timeoutMs} ms, and has stored nothing.`;
  return new LeatError("timed_out", `${fact} Repeat it, or raise timeoutMs.`);
}

function haveOneEdition(states: Folded[]): boolean {
  return new Set(states.map(({ edition }) => edition)).size === 1;
}

/** Whether the states are known to be unchanged. With a lossy codec, equal JSON does not prove that. */
function areEqual(states: Folded[], earlier: Folded[]): boolean {
  return states.every((folded, index) => {
    const other = earlier[index];
    return folded === other || (folded.json === other?.json && folded.flaw !== "lossy codec");
  });
}

function lowest(reads: Read[]): Cursor {
  return reads.reduce((low, read) => (positionOf(read) < positionOf(low) ? read : low)).cursor;
}

function positionOf({ cursor }: Read): number {
  return cursor.position ?? -1;
}
