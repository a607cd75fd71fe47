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
  CREATE TABLE leat_view (
    checkpoint TEXT NOT NULL, label TEXT NOT NULL, code TEXT NOT NULL, used_at_ms BIGINT NOT NULL
  );
  CREATE TABLE leat_erased (position BIGINT PRIMARY KEY);`;
const NOTE_USE_EVERY_MS = 3_600_000;

/** The tables have the events up to `position`, and the erasures up to `mark`. Each new build has another `id`. */
export type Checkpoint = Cursor & { id: string; mark: string | null };

/** What one page changes. `erasures` are events up to the position of `from` that the tables still have. */
export type Change = { from: Checkpoint; to: Checkpoint; erasures: readonly Found[]; events: readonly Found[] };

type Status = { checkpoint: Checkpoint; label: string; code: string; usedAtMs: number };

export class Tables<Db> {
  readonly place: Place<Db>;
  /** Whether this object has found no tables, and has created them. */
  isNew = false;
  readonly #definition: Definition<Db>;
  readonly #identity: Identity;

  constructor(place: Place<Db>, definition: Definition<Db>, identity: Identity) {
    this.place = place;
    this.#definition = definition;
    this.#identity = identity;
  }

  status(): Promise<Status | undefined> {
    return this.#inTables("read", statusIn);
  }

  /** Returns the checkpoint, and creates the tables if they are missing. */
  async load(): Promise<Checkpoint> {
    const status = await this.status();
    return status?.checkpoint ?? this.#replace(() => false);
  }

  /** Replaces the tables with empty ones. With a checkpoint, it does so only if they still have that. */
  async reset(outdated?: Checkpoint): Promise<void> {
    await this.#replace((checkpoint) => !outdated || textOf(checkpoint) === textOf(outdated));
    // This is cheap while the tables are empty. After a failure, the end of the catch-up tries again and reports it.
    await this.place.scrub?.().catch(() => undefined);
  }

  /** Runs the work on one snapshot. It returns nothing unless the tables continue this checkpoint. */
  async read<Result>(
    reached: Checkpoint,
    work: (session: Session<Db>, checkpoint: Checkpoint) => Promise<Result>,
  ): Promise<{ result: Result } | undefined> {
    return this.place.transaction("read", async (session) => {
      const status = await statusIn(session).catch((error: unknown) => this.#ignoreMissing(error));
      if (!status || !continues(status.checkpoint, reached)) return undefined;
      return { result: await work(session, status.checkpoint) };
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
      if (values.length > 0) {
        await session.query(`INSERT INTO leat_erased VALUES ${values.join()}`);
        // A transaction that was rolled back can have left the bytes of an event that the tables have never had.
        session.noteErasure?.();
      }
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
      // A lock has no queue, so the long build of another process can outlast the wait for it.
      if (this.place.isOutage(cause) && (await this.#hasLeft(from))) return undefined;
      // A deferred constraint fails only now, and does not tell which event has broken it.
      const first = events[0] ?? erasures[0];
      if (!isApplied || !first || this.place.isOutage(cause)) throw cause;
      const error = stopped(this.#definition, first, "its transaction has failed", cause);
      throw events.length > 0 ? error : new NotErasable("", { cause: error });
    }
  }

  /** Each commit notes this, too. */
  async noteUse(): Promise<void> {
    const status = await this.status();
    if (!status || Date.now() - status.usedAtMs < NOTE_USE_EVERY_MS) return;
    await this.#inTables("write", (session) => session.query("UPDATE leat_view SET used_at_ms = $1", Date.now()));
  }

  /** Returns whether it has dropped the tables. */
  async dropIfUnusedSince(usedAtMs: number): Promise<boolean> {
    const isDropped = await this.#inTables("schema", async (session) => {
      const status = await statusIn(session);
      if (status?.usedAtMs !== usedAtMs) return false;
      await session.drop();
      return true;
    });
    return isDropped ?? false;
  }

  async #hasLeft(checkpoint: Checkpoint): Promise<boolean> {
    const status = await this.status().catch(() => undefined);
    return status !== undefined && textOf(status.checkpoint) !== textOf(checkpoint);
  }

  /** Creates the tables if they are missing or outdated, and returns their checkpoint. */
  #replace(isOutdated: (checkpoint: Checkpoint) => boolean): Promise<Checkpoint> {
    return this.place.transaction("schema", async (session) => {
      const names = await session.tableNames();
      const status = names.includes("leat_view") ? await statusIn(session) : undefined;
      if (status && !isOutdated(status.checkpoint)) return status.checkpoint;
      await session.drop();
      await session.create(OWN_SCHEMA);
      await session.create(this.#definition.schema).catch((cause: unknown) => {
        if (this.place.isOutage(cause)) throw cause;
        throw new TypeError(`${titleOf(this.#definition)} has a schema that fails: ${messageOf(cause)}`, { cause });
      });
      const checkpoint = { id: randomUUID(), position: null, history: null, mark: null };
      const { label, code } = this.#identity;
      await session.query("INSERT INTO leat_view VALUES ($1, $2, $3, $4)", textOf(checkpoint), label, code, Date.now());
      this.isNew ||= !status;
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

/** Empty tables have no history yet, so another process can still fill them from one that has ended. */
export function continues(checkpoint: Checkpoint, earlier: Checkpoint): boolean {
  return checkpoint.id === earlier.id && (earlier.position !== null || checkpoint.position === null);
}

async function statusIn<Db>(session: Session<Db>): Promise<Status | undefined> {
  const [row] = await session.query("SELECT checkpoint, label, code, used_at_ms FROM leat_view");
  if (!row) return undefined;
  return {
    checkpoint: JSON.parse(String(row.checkpoint)),
    label: String(row.label),
    code: String(row.code),
    usedAtMs: Number(row.used_at_ms),
  };
}

/** Returns whether the tables were at `from`. */
async function move<Db>(session: Session<Db>, from: Checkpoint, to: Checkpoint): Promise<boolean> {
  const sql = "UPDATE leat_view SET checkpoint = $1, used_at_ms = $2 WHERE checkpoint = $3 RETURNING 1";
  const rows = await session.query(sql, textOf(to), Date.now(), textOf(from));
  return rows.length > 0;
}
