// The tables of a view and their checkpoint, which change only together.

import { randomUUID } from "node:crypto";
import type { Cursor } from "../common/types.js";
import { messageOf } from "../errors.js";
import type { Found } from "../events/found.js";
import { Applier, maySetAside, NotErasable, Rejection, stopped } from "./applier.js";
import type { Decode } from "./applier.js";
import { BatchSize } from "./batch-size.js";
import { titleOf } from "./definition.js";
import type { Definition, Identity } from "./definition.js";
import type { Mode, Place, Publication, Publications, Session, Takeovers } from "./driver.js";
import { isPassing, Repeatable } from "./failures.js";
import type { ViewStatus } from "./view.js";

const OWN_SCHEMA = `
  CREATE TABLE leat_view (
    checkpoint TEXT NOT NULL, label TEXT NOT NULL, code TEXT NOT NULL, used_at_ms BIGINT NOT NULL,
    built_up_to BIGINT
  );
  CREATE TABLE leat_erased (position BIGINT PRIMARY KEY);
  CREATE TABLE leat_set_aside (position BIGINT PRIMARY KEY, type_json TEXT NOT NULL);`;
const LISTED_EVENTS_MAX = 100;
const NOTE_USE_EVERY_MS = 3_600_000;

/** The tables have the events up to `position`, and the erasures up to `mark`. Each new build has another `id`. */
export type Checkpoint = Cursor & { id: string; mark: string | null };

/** What one page changes. */
export type Change = {
  from: Checkpoint;
  to: Checkpoint;
  /** The erased events up to the position of `from` that the tables do not know as erased. */
  erasures: readonly Found[];
  events: readonly Found[];
  /** Whether `to` is the end of the stream. */
  isLast: boolean;
};

type Status = {
  checkpoint: Checkpoint;
  label: string;
  code: string;
  usedAtMs: number;
  isBuilt: boolean;
  isPublished: boolean;
};

export class Tables<Db> {
  readonly place: Place<Db>;
  /** Whether this object has found no tables, and has created them. */
  isNew = false;
  /** Whether the last call of `status` has found that the view has or had a publication. */
  isPublished = false;
  readonly batchSize: BatchSize;
  readonly #definition: Definition<Db>;
  readonly #identity: Identity;

  constructor(place: Place<Db>, definition: Definition<Db>, identity: Identity, batchSize = new BatchSize()) {
    this.place = place;
    this.batchSize = batchSize;
    this.#definition = definition;
    this.#identity = identity;
  }

  async status(): Promise<Status | undefined> {
    const isPublishedSql = this.place.publishing?.isPublishedSql(this.#identity);
    const status = await this.#inTables("read", (session) => statusIn(session, isPublishedSql));
    this.isPublished = status?.isPublished ?? false;
    return status;
  }

  /** Unlike `status`, it leaves no empty file behind. */
  async exist(): Promise<boolean> {
    return !this.place.isMissingFile?.() && (await this.status()) !== undefined;
  }

  summary(): Promise<(Status & Pick<ViewStatus, "setAside">) | undefined> {
    return this.#inTables("read", async (session) => {
      const status = await statusIn(session);
      const sql = "SELECT *, count(*) OVER () AS total FROM leat_set_aside ORDER BY position LIMIT $1";
      const rows = await session.query(sql, LISTED_EVENTS_MAX);
      const events = rows.map((row) => ({ position: Number(row.position), type: JSON.parse(String(row.type_json)) }));
      return status && { ...status, setAside: { count: Number(rows[0]?.total ?? 0), events } };
    });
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
    const reading = this.place.transaction("read", async (session) => {
      const status = await statusIn(session).catch((error: unknown) => this.#ignoreMissing(error));
      if (!status || !continues(status.checkpoint, reached)) return undefined;
      return { result: await work(session, status.checkpoint) };
    });
    return reading.catch((error: unknown) => {
      if (!(error instanceof Repeatable)) throw error;
      return this.read(reached, work);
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
   * if the page must be requested again, as when the tables are no longer at `from`.
   */
  async commit(change: Change, decode: Decode): Promise<Checkpoint | undefined> {
    const { from, erasures, events } = change;
    let isApplied = false;
    const work = async (session: Session<Db>) => {
      // This comes first, because it also makes other writers wait.
      if (!(await this.#move(session, from, change))) return undefined;
      const applier = new Applier(this.#definition, session, { build: from.id, decode, batchSize: this.batchSize });
      const count = await applier.run(await withoutSetAside(session, erasures), events);
      await noteErased(session, [...erasures, ...events.slice(0, count).filter((event) => event.erased)]);
      const part = firstPartOf(change, count);
      if (part !== change) await this.#move(session, change.to, part);
      isApplied = true;
      await applier.checkIdle();
      await session.checkConfined?.();
      return part.to;
    };
    try {
      return await this.place.transaction("write", work);
    } catch (cause) {
      if (cause instanceof Repeatable) return undefined;
      // A lock has no queue, so the long build of another process can outlast the wait for it.
      if (isPassing(cause) && (await this.#hasLeft(from))) return undefined;
      // A deferred constraint fails only now.
      const first = events[0] ?? erasures[0];
      if (!isApplied || !first || isPassing(cause)) throw cause;
      const error = stopped(this.#definition, first, "its transaction has failed", cause);
      if (events.length === 0) throw new NotErasable("", { cause: error });
      throw new Rejection(error, undefined, maySetAside(this.#definition, first, cause));
    }
  }

  /** Commits the checkpoint of a change without its one event. It returns whether the tables were at `from`. */
  setAside(change: Change, event: { position: number; type: string }): Promise<boolean> {
    return this.place.transaction("write", async (session) => {
      if (!(await this.#move(session, change.from, change))) return false;
      // A type can contain a NUL, which PostgreSQL refuses.
      await session.query("INSERT INTO leat_set_aside VALUES ($1, $2)", event.position, JSON.stringify(event.type));
      return true;
    });
  }

  /** Each commit notes this, too. */
  async noteUse(): Promise<void> {
    const status = await this.status();
    if (!status || Date.now() - status.usedAtMs < NOTE_USE_EVERY_MS) return;
    await this.#inTables("write", (session) => session.query("UPDATE leat_view SET used_at_ms = $1", Date.now()));
  }

  /** It must precede the catch-up, in which another role could rebuild the tables, and so become their owner. */
  async checkRole({ name }: Publication): Promise<void> {
    await this.place.transaction("read", async (session) => session.publications?.checkRole(name));
  }

  /** Points a published schema at the tables. It returns false, and changes nothing, unless they continue `reached`. */
  publish(reached: Checkpoint, publication: Publication, signal: AbortSignal | undefined): Promise<boolean> {
    return this.#changePublication("write", reached, publication.name, (publications) => {
      signal?.throwIfAborted();
      return publications.publish(publication, this.#identity);
    });
  }

  /** Stores the time of a catch-up for the readers of published tables. It returns nothing after a rebuild. */
  noteCatchUp(reached: Checkpoint): Promise<Takeovers | undefined> {
    return this.place.transaction("brief", async (session) => {
      return (await this.#continues(session, reached)) ? session.publications?.noteCatchUp(this.#identity) : undefined;
    });
  }

  async takeOver(reached: Checkpoint, name: string): Promise<void> {
    await this.#changePublication("brief", reached, name, (publications) =>
      publications.takeOver(name, this.#identity),
    );
  }

  async publishedNames(): Promise<string[]> {
    if (!this.isPublished) return [];
    return this.place.transaction("read", async (session) => (await session.publications?.names()) ?? []);
  }

  /** Returns the id of the build. Unlike `status`, it fails if the tables exist, and the role may not read them. */
  async buildId(): Promise<string | undefined> {
    const read = async (session: Session<Db>) => {
      const names = await session.tableNames();
      return names.includes("leat_view") ? (await statusIn(session))?.checkpoint.id : undefined;
    };
    // Another process can drop the tables between the two statements, but not during a change of the schema.
    return this.place.transaction("read", read).catch((error: unknown) => {
      this.#ignoreMissing(error);
      return this.place.transaction("schema", read);
    });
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

  /** Returns whether the tables were at `from`. `built_up_to` keeps the position at which they first met the end. */
  async #move(session: Session<Db>, from: Checkpoint, { to, isLast }: Change): Promise<boolean> {
    const end = isLast ? Number(to.position) : "NULL";
    const sql = `UPDATE leat_view SET checkpoint = $1, used_at_ms = $2, built_up_to = coalesce(built_up_to, ${end})
      WHERE checkpoint = $3 RETURNING 1`;
    const moving = session.query(sql, textOf(to), Date.now(), textOf(from));
    const rows = await moving.catch((error: unknown) => this.#ignoreMissing(error));
    return rows?.length === 1;
  }

  #changePublication(
    mode: Mode,
    reached: Checkpoint,
    name: string,
    change: (publications: Publications) => Promise<void>,
  ): Promise<boolean> {
    return this.place.transaction(mode, async (session) => {
      const { publications } = session;
      await publications?.lock(name);
      if (!publications || !(await this.#continues(session, reached))) return false;
      await change(publications);
      return true;
    });
  }

  async #continues(session: Session<Db>, reached: Checkpoint): Promise<boolean> {
    const status = await statusIn(session).catch((error: unknown) => this.#ignoreMissing(error));
    return status !== undefined && continues(status.checkpoint, reached);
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
      await session.define(this.#definition.schema).catch((cause: unknown) => {
        if (isPassing(cause)) throw cause;
        throw new TypeError(`${titleOf(this.#definition)} has a schema that fails: ${messageOf(cause)}`, { cause });
      });
      const checkpoint = { id: `${this.#identity.owner}-${randomUUID()}`, position: null, history: null, mark: null };
      const { label, code } = this.#identity;
      const sql = "INSERT INTO leat_view VALUES ($1, $2, $3, $4, NULL)";
      await session.query(sql, textOf(checkpoint), label, code, Date.now());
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

/** The erasures of a change, and this many of its events. */
export function firstPartOf(change: Change, count: number): Change {
  const next = change.events[count];
  if (!next) return change;
  const to = { ...change.to, position: next.position - 1 };
  return { ...change, to, events: change.events.slice(0, count), isLast: false };
}

async function statusIn<Db>(session: Session<Db>, isPublishedSql = "false"): Promise<Status | undefined> {
  // Tables from 0.1.5 lack some columns, and must be dropped, too.
  const [row] = await session.query(`SELECT *, CAST(${isPublishedSql} AS INTEGER) AS is_published FROM leat_view`);
  if (!row) return undefined;
  const checkpoint: Checkpoint = JSON.parse(String(row.checkpoint));
  return {
    checkpoint,
    label: String(row.label),
    code: String(row.code),
    usedAtMs: Number(row.used_at_ms),
    isBuilt: Number(row.built_up_to ?? Infinity) <= (checkpoint.position ?? -1),
    isPublished: Number(row.is_published) === 1,
  };
}

/** Takes erased events off the list of those set aside, and returns the others, which the tables have. */
async function withoutSetAside<Db>(session: Session<Db>, erased: readonly Found[]): Promise<readonly Found[]> {
  if (erased.length === 0) return erased;
  const positions = erased.map(({ position }) => Number(position));
  const rows = await session.query(`DELETE FROM leat_set_aside WHERE position IN (${positions}) RETURNING position`);
  const setAside = new Set(rows.map(({ position }) => Number(position)));
  return erased.filter(({ position }) => !setAside.has(position));
}

async function noteErased<Db>(session: Session<Db>, erased: readonly Found[]): Promise<void> {
  if (erased.length === 0) return;
  await session.query(`INSERT INTO leat_erased VALUES ${erased.map(({ position }) => `(${Number(position)})`)}`);
  // A transaction that was rolled back can have left the bytes of an event that the tables have never had.
  session.noteErasure?.();
}
