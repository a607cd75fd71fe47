// Publishes the tables of a view under a stable name, as a schema with an SQL view for each table.
//
// Before the tables are dropped, the SQL views are *detached*: they keep their columns, and fail each query. A
// publication belongs to the name and version of its view, whatever the hash of the code. So after a catch-up, complete
// tables *take over* those publications of their version that are detached, or whose tables nobody keeps current. Each
// step is one transaction. See docs/design/views.md.

import type { Identity } from "./definition.js";
import { quoted } from "./driver.js";
import type { Publication, Publications, Takeovers } from "./driver.js";
import { textsOf } from "./postgres-catalog.js";
import type { Queries } from "./postgres-catalog.js";
import type { LockAttempts } from "./postgres-locks.js";
import * as sql from "./postgres-publications-sql.js";
import { refusal, SqlViews } from "./postgres-sql-views.js";
import type { Occasion, Step } from "./postgres-sql-views.js";

const NAME_BYTES_MAX = 63;
/** A daily job may be two hours late. */
const DEFAULT_MAX_AGE_MS = 26 * 3_600_000;
/** Only published tables have this one beside them. It gets its row when SQL views point to them. */
const CREATE_CAUGHT_UP = `CREATE TABLE leat_caught_up (at TIMESTAMPTZ NOT NULL);
  ALTER TABLE leat_caught_up REPLICA IDENTITY FULL`;

/** A publication of the same version that does not read these tables. It is due if they should take it over. */
type Candidate = Publication & { source: string; isDue: boolean };

/** The publications of one schema. The search path of the session must be that schema. */
export class PostgresPublications implements Publications {
  readonly #session: Queries;
  readonly #source: string;
  readonly #attempts: LockAttempts;

  constructor(session: Queries, source: string, attempts: LockAttempts) {
    this.#session = session;
    this.#source = source;
    this.#attempts = attempts;
  }

  async lock(name: string): Promise<void> {
    await this.#attempts.begin(this.#session, [name, this.#source]);
    await this.#lock(`source ${this.#source}`);
    await this.#lock(`name ${name}`);
  }

  names(): Promise<string[]> {
    return textsOf(this.#session, sql.NAMES, this.#source);
  }

  async checkRole(name: string): Promise<void> {
    const [owner] = await textsOf(this.#session, sql.OTHER_OWNER, this.#source);
    if (owner === undefined) return;
    const reason = `its tables belong to the role ${owner}, which could no longer rebuild them`;
    throw refusal(name, reason, "Give the pool that role.");
  }

  async publish(publication: Publication, identity: Identity): Promise<void> {
    const { name } = publication;
    await this.checkRole(name);
    const [content] = await textsOf(this.#session, sql.OTHER_CONTENT, name, identity.viewId);
    if (content !== undefined) {
      throw refusal(name, `it has ${content}`, "Choose another name, or move that out of the schema.");
    }
    await this.#attach(publication, identity, "call");
  }

  async noteCatchUp(identity: Identity): Promise<Takeovers> {
    if (await this.#hasCaughtUp(this.#source)) await this.#noteTime();
    const candidates = await this.#candidates(identity);
    return { due: candidates.filter(({ isDue }) => isDue).map(({ name }) => name), areExpected: candidates.length > 0 };
  }

  async takeOver(name: string, identity: Identity): Promise<void> {
    // Another process can have changed the publication during the wait for its lock.
    const candidate = (await this.#candidates(identity)).find((other) => other.name === name);
    if (!candidate?.isDue) return;
    if (candidate.source === this.#source) return this.#attach(candidate, identity, "rebuild");
    await this.checkRole(name);
    await this.#attach(candidate, identity, "takeover");
  }

  /** Gives the new tables of a published view `leat_caught_up`, so that it has the same owner. */
  async prepare(): Promise<void> {
    if ((await this.names()).length > 0) await this.#session.query(CREATE_CAUGHT_UP);
  }

  /** Readers lock an SQL view before its tables, so this must come before the locks of a drop. */
  async detach(): Promise<void> {
    await this.#lock(`source ${this.#source}`);
    const former = await this.names();
    if (former.length === 0) return;
    await this.#attempts.begin(this.#session, [...former, this.#source]);
    for (const name of former) await this.#lock(`name ${name}`);
    // Other tables can have taken a name during the wait for its lock.
    const steps: Step[] = [];
    for (const name of await this.names()) steps.push(...(await this.#viewsIn(name).detaching()));
    await this.#lockViews(steps);
    for (const step of steps) await step.run();
  }

  async #attach(publication: Publication, { viewId, versionId }: Identity, occasion: Occasion): Promise<void> {
    const { name, maxAgeMs = DEFAULT_MAX_AGE_MS } = publication;
    const views = this.#viewsIn(name);
    let steps = await views.attaching(occasion);
    // Until the SQL views are locked, others can create objects that depend on them.
    if (await this.#lockViews(steps)) steps = await views.attaching(occasion);
    if (!(await this.#hasCaughtUp(this.#source))) await this.#session.query(CREATE_CAUGHT_UP);
    const values = [name, viewId, this.#source, versionId, String(maxAgeMs)];
    for (const statement of await textsOf(this.#session, sql.DEFINING_GATE, ...values)) {
      await this.#session.query(statement);
    }
    for (const step of steps) await step.run();
    if (!(await this.#noteTime())) await this.#session.query("INSERT INTO leat_caught_up VALUES (now())");
  }

  async #candidates({ viewId, versionId, family }: Identity): Promise<Candidate[]> {
    const candidates: Candidate[] = [];
    for (const text of await textsOf(this.#session, sql.CANDIDATES, this.#source, viewId, versionId, family)) {
      const [name, source, maxAge, isDetached] = JSON.parse(text);
      const isDue = isDetached || !(await this.#isKeptCurrent(source));
      candidates.push({ name, source, maxAgeMs: maxAge === null ? undefined : Number(maxAge), isDue });
    }
    return candidates;
  }

  async #isKeptCurrent(schema: string): Promise<boolean> {
    const recent = `SELECT FROM ${quoted(schema)}.leat_caught_up WHERE at > now() - interval '1 minute'`;
    return (await this.#hasCaughtUp(schema)) && (await this.#session.query(recent)).length > 0;
  }

  async #hasCaughtUp(schema: string): Promise<boolean> {
    return (await textsOf(this.#session, sql.HAS_CAUGHT_UP, schema)).length > 0;
  }

  /** Returns false if no SQL view has pointed to these tables yet. */
  async #noteTime(): Promise<boolean> {
    const rows = await this.#session.query("UPDATE leat_caught_up SET at = greatest(at, now()) RETURNING 1");
    return rows.length > 0;
  }

  /** Returns whether the steps need a lock. */
  async #lockViews(steps: readonly Step[]): Promise<boolean> {
    const views = steps.flatMap(({ locks }) => locks ?? []);
    if (views.length > 0) await this.#attempts.lockViews(this.#session, views);
    return views.length > 0;
  }

  async #lock(subject: string): Promise<void> {
    await this.#session.query("SELECT pg_advisory_xact_lock(hashtext($1))", `leat publication ${subject}`);
  }

  #viewsIn(name: string): SqlViews {
    return new SqlViews(this.#session, name, this.#source);
  }
}

/** It is part of the query for the checkpoint, so that a view without publications needs no further round trip. */
export function isPublishedSql({ viewId }: Identity): string {
  return `to_regclass('leat_caught_up') IS NOT NULL
    OR EXISTS (SELECT FROM pg_proc WHERE proname = 'leat_require_tables' AND strpos(prosrc, '${viewId}') > 0)`;
}

export function checkPublication({ name, maxAgeMs = DEFAULT_MAX_AGE_MS }: Publication): void {
  if (maxAgeMs !== Infinity && !(Number.isSafeInteger(maxAgeMs) && maxAgeMs >= 1)) {
    throw new TypeError(`maxAgeMs must be a whole number of at least 1, or Infinity, but is ${maxAgeMs}.`);
  }
  const hasLength = typeof name === "string" && name !== "" && Buffer.byteLength(name) <= NAME_BYTES_MAX;
  if (hasLength && !name.includes("\0") && !/^(pg|leat|retired)_/.test(name)) return;
  const rule = `must have 1 to ${NAME_BYTES_MAX} bytes, and not begin with pg_, leat_ or retired_`;
  throw new TypeError(`The name of a published schema ${rule}, but is ${JSON.stringify(name)}.`);
}
