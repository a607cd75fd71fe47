// What the engine of views needs from a database. A driver marks its passing errors with `judged`.

import type { Identity } from "./definition.js";
import type { Lease } from "./guards.js";
import type { ViewStatus } from "./view.js";

export type Row = Record<string, unknown>;

/**
 * A read sees one snapshot, and cannot write. Only one transaction at a time changes the schema. A brief one serves
 * publications while a read waits, so it hardly waits for locks, and then fails with `timed_out`.
 */
export type Mode = "read" | "write" | "brief" | "schema";

/** A backup locks all tables for hours, and no read must wait for that on behalf of another view. */
export const NEIGHBOUR_LOCK_MS = 1_000;

/** The file or schema that has the tables of one view. */
export type Place<Db> = {
  readonly location: ViewStatus["place"];
  /** Only tables in PostgreSQL can be published. */
  readonly publishing?: {
    /** An expression for whether catch-ups must look after publications, because the view has or had one. */
    isPublishedSql(identity: Identity): string;
    check(publication: Publication): void;
  };
  /** Commits if the work returns, and rolls back if it throws. */
  transaction<Result>(mode: Mode, work: (session: Session<Db>) => Promise<Result>): Promise<Result>;
  isMissingTable(error: unknown): boolean;
  /** Any transaction would create a missing file. */
  isMissingFile?(): boolean;
  /**
   * The other places in the same folder or database whose names have this prefix. For upkeep, they wait only briefly
   * for a lock, and those of other roles are left out.
   */
  neighbours(prefix: string, purpose: "upkeep" | "erasure"): Promise<Place<Db>[]>;
  /** A new place for a comparison. */
  throwaway(): Place<Db>;
  /** Removes erased bytes from the files, if that is due. The result says whether some are left. */
  scrub?(): Promise<"done" | "postponed">;
  /**
   * Looks at other people's objects after an erasure. It fails if one that is not listed can keep erased data, and
   * returns warnings about published schemas that have lost their tables.
   */
  checkDependents?(identity: Identity, materializedViews: readonly string[]): Promise<string[]>;
  /** Removes the file if it has no tables, and nobody else has it open. */
  removeIfEmpty?(): void;
  close?(): void;
};

export type Session<Db> = {
  /** The first passing error of a statement. It spoils the transaction, whatever the user's code makes of it. */
  readonly outage: unknown;
  readonly publications?: Publications;
  /** Runs one statement, whose values are `$1`, `$2` and so on, in this order. */
  query(sql: string, ...values: (string | number)[]): Promise<Row[]>;
  /** Creates the place, and runs the client's own statements in it. */
  create(statements: string): Promise<void>;
  /** Runs the schema of the user, and fails if that makes something that a view cannot have. */
  define(schema: string): Promise<void>;
  /** Drops all that the view has in the place. */
  drop(): Promise<void>;
  tableNames(): Promise<string[]>;
  /** Each row as JSON. */
  rowsOf(table: string): Promise<string[]>;
  /** Returns the handle for the user, for the tables of the build with this id. */
  lend(lease: Lease, build: string): Db;
  /** Waits for the statements of the user, and fails if they have spoilt the transaction. */
  settle(): Promise<void> | undefined;
  /** Fails if the transaction has written outside the place, and notes which tables in it are the view's. */
  checkConfined?(): Promise<void>;
  /** What an error says about the size of a batch: the database has refused it, or the client has given up on it. */
  overloadOf?(error: unknown): "refused" | "abandoned" | undefined;
  /** Notes that the files have erased bytes. */
  noteErasure?(): void;
};

/** The name of a published schema, and how long its queries succeed without a catch-up. */
export type Publication = { name: string; maxAgeMs?: number };

/** The names that tables should take over now, and whether any publication of their version reads other tables. */
export type Takeovers = { due: string[]; areExpected: boolean };

/** The schemas in which the tables of a place are published. */
export type Publications = {
  names(): Promise<string[]>;
  /** Refuses a role that would leave objects in the place which its owner cannot drop. */
  checkRole(name: string): Promise<void>;
  /** Keeps the tables from being dropped. It must be the first statement of a transaction that publishes. */
  lock(name: string): Promise<void>;
  /** Points a schema at the tables, which must be complete. */
  publish(publication: Publication, identity: Identity): Promise<void>;
  /** Like `publish`, for a name that `noteCatchUp` has returned. The publication keeps its maximum age. */
  takeOver(name: string, identity: Identity): Promise<void>;
  /** Stores the time of a catch-up, if the tables are published. */
  noteCatchUp(identity: Identity): Promise<Takeovers>;
};

export function quoted(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}
