// What the engine of views needs from a database.

import type { Lease } from "./guards.js";

export type Row = Record<string, unknown>;

/** A read sees one snapshot, and cannot write. Only one transaction at a time changes the schema. */
export type Mode = "read" | "write" | "schema";

/** The file or schema that has the tables of one view. */
export type Place<Db> = {
  /** Commits if the work returns, and rolls back if it throws. */
  transaction<Result>(mode: Mode, work: (session: Session<Db>) => Promise<Result>): Promise<Result>;
  isMissingTable(error: unknown): boolean;
  /** Whether the database has failed, as opposed to a statement that is wrong. */
  isOutage(error: unknown): boolean;
  /** The other places in the same folder or database whose names have this prefix. */
  neighbours(prefix: string): Promise<Place<Db>[]>;
  /** A new place for a comparison. */
  throwaway(): Place<Db>;
  /** Removes erased bytes from the files, if that is due. */
  scrub?(): Promise<void>;
  /** Removes the file if it has no tables, and nobody else has it open. */
  removeIfEmpty?(): void;
  close?(): void;
};

export type Session<Db> = {
  /** Runs one statement, whose values are `$1`, `$2` and so on, in this order. */
  query(sql: string, ...values: (string | number)[]): Promise<Row[]>;
  /** Creates the place, and runs the statements in it. */
  create(schema: string): Promise<void>;
  /** Drops all that is in the place. */
  drop(): Promise<void>;
  tableNames(): Promise<string[]>;
  /** Each row as JSON. */
  rowsOf(table: string): Promise<string[]>;
  /** Returns the handle for the user. */
  lend(lease: Lease): Db;
  /** Waits for the statements of the user, and fails if they have spoilt the transaction. */
  settle(): Promise<void> | undefined;
  /** Notes that the files have erased bytes. */
  noteErasure?(): void;
};

export function quoted(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}
