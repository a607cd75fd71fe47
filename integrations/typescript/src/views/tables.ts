// The tables of a view and their checkpoint, which change only together.

import { randomUUID } from "node:crypto";
import { messageOf } from "../errors.js";
import type { Found } from "../reader.js";
import type { Cursor } from "../types.js";
import { Applier, NotErasable, stopped } from "./applier.js";
import { titleOf } from "./definition.js";
import type { Definition, Identity } from "./definition.js";
import type { Mode, Place, Session } from "./driver.js";

const OWN_SCHEMA = `
  CREATE TABLE leat_view (checkpoint TEXT NOT NULL, label TEXT NOT NULL, code TEXT NOT NULL, behind_since_ms BIGINT);
  CREATE TABLE leat_erased (position BIGINT PRIMARY KEY);`;
/** Tables that are unused and behind the mark for this long are dropped. */
const BEHIND_MS_MAX = 24 * 3_600_000;

/** The tables have the events up to `position`, and the erasures up to `mark`. Each new build has another `id`. */
export type Checkpoint = Cursor & { id: string; mark: string | null };

/** What one page changes. `erasures` are events up to the position of `from` that the tables still have. */
export type Change = { from: Checkpoint; to: Checkpoint; erasures: readonly Found[]; events: readonly Found[] };

type Stored = { checkpoint: Checkpoint; label: string; code: string; behindSinceMs: number | undefined };

export class Tables<Db> {
  readonly place: Place<Db>;
  /** Whether this object has begun a build. */
  hasCreated = false;
  readonly #definition: Definition<Db>;
  readonly #identity: Identity;

  constructor(place: Place<Db>, definition: Definition<Db>, identity: Identity) {
    this.place = place;
    this.#definition = definition;
    this.#identity = identity;
  }

  /** Returns the checkpoint, and creates the tables if they are missing. */
  async load(): Promise<Checkpoint> {
    const stored = await this.#inTables("read", storedIn);
    if (!stored) return this.#replace(() => false);
    if (stored.behindSinceMs !== undefined) {
      await this.#inTables("write", (session) => session.query("UPDATE leat_view SET behind_since_ms = NULL"));
    }
    return stored.checkpoint;
  }

  /** Replaces the tables with empty ones. With a checkpoint, it does so only if they still have that. */
  async reset(outdated?: Checkpoint): Promise<void> {
    await this.#replace((checkpoint) => !outdated || textOf(checkpoint) === textOf(outdated));
    // This is cheap while the tables are empty. After a failure, the end of the catch-up tries again and reports it.
    await this.place.scrub?.().catch(() => undefined);
  }

  /** Runs the work on one snapshot. It returns nothing if the tables are no longer those with this id. */
  async read<Result>(
    id: string,
    work: (session: Session<Db>, checkpoint: Checkpoint) => Promise<Result>,
  ): Promise<{ result: Result } | undefined> {
    return this.place.transaction("read", async (session) => {
      const stored = await storedIn(session).catch((error: unknown) => this.#ignoreMissing(error));
      if (stored?.checkpoint.id !== id) return undefined;
      return { result: await work(session, stored.checkpoint) };
    });
  }

  /** Returns those of these erased events that the tables do not know as erased. They must be in order. */
  async withoutKnown(erased: readonly Found[]): Promise<Found[]> {
    const [first, last] = [erased[0], erased.at(-1)];
    if (!first || !last) return [];
    const sql = "SELECT position FROM leat_erased WHERE position BETWEEN $1 AND $2";
    const rows = await this.#inTables("read", (session) => session.query(sql, first.position, last.position));
    const known = new Set(rows?.map(({ position }) => Number(position)));
    return erased.filter(({ position }) => !known.has(position));
  }

  /**
   * Commits the erasures and the first events, and returns the new checkpoint. It returns nothing, and changes nothing,
   * if the tables are no longer at `from`.
   */
  async commit({ from, to, erasures, events }: Change): Promise<Checkpoint | undefined> {
    let isApplied = false;
    const work = async (session: Session<Db>) => {
      // This comes first, because it also makes other writers wait.
      const hasMoved = await move(session, from, to).catch((error: unknown) => this.#ignoreMissing(error));
      if (!hasMoved) return undefined;
      const applier = new Applier(this.#definition, this.place, session);
      const count = await applier.run(erasures, events);
      const erased = [...erasures, ...events.slice(0, count).filter((event) => event.erased)];
      const values = erased.map(({ position }) => `(${Number(position)})`);
      if (values.length > 0) await session.query(`INSERT INTO leat_erased VALUES ${values.join()}`);
      const next = events[count];
      const reached = next ? { ...to, position: next.position - 1 } : to;
      if (next) await move(session, to, reached);
      isApplied = true;
      await applier.checkIdle();
      return reached;
    };
    try {
      return await this.place.transaction("write", work);
    } catch (cause) {
      // A deferred constraint fails only now, and does not tell which event has broken it.
      const first = events[0] ?? erasures[0];
      if (!isApplied || !first || this.place.isOutage(cause)) throw cause;
      const error = stopped(this.#definition, first, "its transaction has failed", cause);
      throw events.length > 0 ? error : new NotErasable("", { cause: error });
    }
  }

  /**
   * Drops the tables of other views of the stream that no erasure reaches, because nobody uses them. It returns whether
   * some have the name and version of this view, but other code.
   */
  async sweepNeighbours(mark: string): Promise<boolean> {
    const { prefix, label, code } = this.#identity;
    const failures: unknown[] = [];
    let hasOtherCode = false;
    for (const place of await this.place.neighbours(prefix)) {
      try {
        const stored = await new Tables(place, this.#definition, this.#identity).#dropIfAbandoned(mark);
        hasOtherCode ||= stored?.label === label && stored.code !== code;
        await place.scrub?.();
      } catch (error) {
        failures.push(error);
      }
      place.close?.();
    }
    if (failures.length > 0) throw failures[0];
    return hasOtherCode;
  }

  async #dropIfAbandoned(mark: string): Promise<Stored | undefined> {
    const stored = await this.#inTables("read", storedIn);
    if (!stored || stored.checkpoint.mark === mark) return stored;
    if (stored.behindSinceMs === undefined) {
      const sql = "UPDATE leat_view SET behind_since_ms = $1 WHERE checkpoint = $2";
      await this.#inTables("write", (session) => session.query(sql, Date.now(), textOf(stored.checkpoint)));
    } else if (Date.now() - stored.behindSinceMs >= BEHIND_MS_MAX) {
      await this.#inTables("schema", async (session) => {
        const current = await storedIn(session);
        if (current?.behindSinceMs === stored.behindSinceMs) await session.drop();
      });
    }
    return stored;
  }

  /** Creates the tables if they are missing or outdated, and returns their checkpoint. */
  #replace(isOutdated: (checkpoint: Checkpoint) => boolean): Promise<Checkpoint> {
    return this.place.transaction("schema", async (session) => {
      const names = await session.tableNames();
      const stored = names.includes("leat_view") ? await storedIn(session) : undefined;
      if (stored && !isOutdated(stored.checkpoint)) return stored.checkpoint;
      await session.drop();
      await session.create(OWN_SCHEMA);
      await session.create(this.#definition.schema).catch((cause: unknown) => {
        if (this.place.isOutage(cause)) throw cause;
        throw new TypeError(`${titleOf(this.#definition)} has a schema that fails: ${messageOf(cause)}`, { cause });
      });
      const checkpoint = { id: randomUUID(), position: null, history: null, mark: null };
      const { label, code } = this.#identity;
      await session.query("INSERT INTO leat_view VALUES ($1, $2, $3, NULL)", textOf(checkpoint), label, code);
      this.hasCreated = true;
      return checkpoint;
    });
  }

  /** Runs a transaction, unless the tables are missing. */
  #inTables<Result>(mode: Mode, work: (session: Session<Db>) => Promise<Result>): Promise<Result | undefined> {
    return this.place.transaction(mode, work).catch((error: unknown) => this.#ignoreMissing(error));
  }

  #ignoreMissing(error: unknown): undefined {
    if (!this.place.isMissingTable(error)) throw error;
    return undefined;
  }
}

/** Equal checkpoints have the same text. */
export function textOf({ id, position, history, mark }: Checkpoint): string {
  return JSON.stringify({ id, position, history, mark });
}

async function storedIn<Db>(session: Session<Db>): Promise<Stored | undefined> {
  const [row] = await session.query("SELECT checkpoint, label, code, behind_since_ms FROM leat_view");
  if (!row) return undefined;
  return {
    checkpoint: JSON.parse(String(row.checkpoint)),
    label: String(row.label),
    code: String(row.code),
    behindSinceMs: row.behind_since_ms === null ? undefined : Number(row.behind_since_ms),
  };
}

/** Returns whether the tables were at `from`. */
async function move<Db>(session: Session<Db>, from: Checkpoint, to: Checkpoint): Promise<boolean> {
  const sql = "UPDATE leat_view SET checkpoint = $1 WHERE checkpoint = $2 RETURNING 1";
  const rows = await session.query(sql, textOf(to), textOf(from));
  return rows.length > 0;
}
