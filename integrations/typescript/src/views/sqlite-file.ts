// The file of SQLite that has the tables of one view.

import { existsSync, mkdirSync, readdirSync, rmSync, statSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { messageOf } from "../errors.js";
import { retry } from "../http/retries.js";
import { COPY_BYTES_MAX } from "./copy-files.js";
import { NEIGHBOUR_LOCK_MS } from "./driver.js";
import type { Mode, Place, Session } from "./driver.js";
import { isPassing, judged } from "./failures.js";
import { Connections } from "./sqlite-connections.js";
import { BUSY, classified, READONLY, resultCodeOf } from "./sqlite-errors.js";
import { keepRowids, optimizeSearchTables } from "./sqlite-search.js";
import { SqliteSession, UNSCRUBBED } from "./sqlite-session.js";
import { textOf } from "./tables.js";
import type { Checkpoint } from "./tables.js";
import { temporaryPath } from "./temporary.js";

/** Up to this size, a file is scrubbed at once. So is a temporary one that can have a copy. */
const SMALL_BYTES_MAX = 32 << 20;
const SCRUB_AFTER_MS = 24 * 3_600_000;
/** A scrub waits this long for readers. After that, it is left to the next catch-up. */
const READERS_WAIT_MS = 250;
const CANTOPEN = 14;
const DAMAGE_CODES = [11, 26];
const BEGIN: Record<Mode, string> = {
  read: "PRAGMA query_only = ON; BEGIN",
  write: "PRAGMA foreign_keys = ON; BEGIN IMMEDIATE",
  brief: "PRAGMA foreign_keys = ON; BEGIN IMMEDIATE",
  // Tables can then be dropped in any order.
  schema: "PRAGMA foreign_keys = OFF; BEGIN IMMEDIATE",
};

/** Each transaction has its own connection. None blocks the process while it waits for a lock. */
export class SqliteFile implements Place<DatabaseSync> {
  #path: string;
  readonly #isTemporary: boolean;
  readonly #lockWaitMs: number;
  #connections = new Connections();
  /** Identifies the file that the idle connections have open. */
  #inode: bigint | undefined;

  /** Without a path, the file is temporary, and `close` removes it. */
  constructor(lockWaitMs: number, path?: string) {
    this.#lockWaitMs = lockWaitMs;
    this.#path = path ?? temporaryPath();
    this.#isTemporary = path === undefined;
  }

  get location(): { file: string } {
    return { file: this.#path };
  }

  transaction<Result>(mode: Mode, work: (session: Session<DatabaseSync>) => Promise<Result>): Promise<Result> {
    const run = async (connection: DatabaseSync) => {
      const session = new SqliteSession(connection);
      connection.exec(BEGIN[mode]);
      const result = await work(session).finally(() => session.end());
      connection.exec("COMMIT; PRAGMA query_only = OFF");
      session.detach();
      return result;
    };
    return this.#withConnection(run, mode);
  }

  isMissingTable(error: unknown): boolean {
    // In the sandbox of a test runner, the errors of Node are no instances of `Error`, and their text has a prefix.
    return resultCodeOf(error) !== undefined && messageOf(error).includes("no such table: leat_");
  }

  isMissingFile(): boolean {
    return statSync(this.#path, { throwIfNoEntry: false }) === undefined;
  }

  async neighbours(prefix: string, purpose: "upkeep" | "erasure"): Promise<SqliteFile[]> {
    const folder = dirname(this.#path);
    if (this.#isTemporary || !existsSync(folder)) return [];
    const names = readdirSync(folder).filter((name) => name.startsWith(prefix) && name.endsWith(".sqlite"));
    const others = names.filter((name) => name !== basename(this.#path));
    const lockWaitMs = purpose === "upkeep" ? NEIGHBOUR_LOCK_MS : this.#lockWaitMs;
    return others.map((name) => new SqliteFile(lockWaitMs, join(folder, name)));
  }

  throwaway(): SqliteFile {
    return new SqliteFile(this.#lockWaitMs);
  }

  scrub(): Promise<"done" | "postponed"> {
    return this.#withConnection(async (connection) => {
      const { last, sinceMs } = unscrubbedIn(connection);
      if (last === null) return "done";
      const isLarge = bytesOf(connection) > (this.#isTemporary ? COPY_BYTES_MAX : SMALL_BYTES_MAX);
      if (isLarge && Date.now() - sinceMs < SCRUB_AFTER_MS) return "postponed";
      // While a reader is in the way, each attempt would add the whole file to the log.
      if (!(await truncateLog(connection))) return "postponed";
      optimizeSearchTables(connection);
      // `apply` can have created tables.
      keepRowids(connection);
      connection.exec("VACUUM");
      if (!(await truncateLog(connection))) return "postponed";
      connection.prepare(`DELETE FROM ${UNSCRUBBED} WHERE id <= ?`).run(last);
      return "done";
    });
  }

  bytes(): Promise<number> {
    return this.#withConnection(async (connection) => bytesOf(connection));
  }

  /** Writes the tables of this temporary file to a new one, and returns their checkpoint. */
  async snapshot(path: string): Promise<Checkpoint | "not scrubbed"> {
    await this.scrub();
    // Nothing is awaited here, so no transaction commits in between.
    return this.#withConnection(async (connection) => {
      if (unscrubbedIn(connection).last !== null) return "not scrubbed";
      connection.prepare("VACUUM INTO ?").run(path);
      return checkpointIn(connection);
    });
  }

  /** Replaces this temporary file with a copy, which gets the checkpoint. It throws if the copy does not fit. */
  async replace(writeCopy: (path: string) => Promise<void>, checkpoint: Checkpoint): Promise<void> {
    const schema = schemaIn(this.#path);
    const path = temporaryPath();
    try {
      await writeCopy(path);
      if (schemaIn(path) !== schema) throw new Error("it has other tables or indexes than the schema creates");
      adopt(path, checkpoint);
    } catch (error) {
      remove(path);
      throw error;
    }
    this.close();
    this.#path = path;
  }

  removeIfEmpty(): void {
    this.#closeIdle();
    const connection = connect(this.#path);
    try {
      // Only the sole connection can leave the write-ahead log, whose files a new database must not find.
      connection.exec("PRAGMA journal_mode = DELETE; BEGIN EXCLUSIVE");
      if (!connection.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'leat_view'").get()) rmSync(this.#path);
    } catch (error) {
      if (resultCodeOf(error) !== BUSY) throw error;
    } finally {
      connection.close();
    }
  }

  close(): void {
    this.#closeIdle();
    if (this.#isTemporary) remove(this.#path);
  }

  #closeIdle(): void {
    this.#connections.close();
    this.#connections = new Connections();
  }

  async #withConnection<Result>(work: (connection: DatabaseSync) => Promise<Result>, mode?: Mode): Promise<Result> {
    const attempt = async () => {
      // Somebody may have removed the file, and another process may have created it again.
      const inode = statSync(this.#path, { bigint: true, throwIfNoEntry: false })?.ino;
      if (inode === undefined || inode !== this.#inode) this.#closeIdle();
      this.#inode = inode;
      return this.#connections.use(() => connect(this.#path), work);
    };
    try {
      return await retry(attempt, { timeoutMs: this.#lockWaitMs, mayRepeat: (error) => resultCodeOf(error) === BUSY });
    } catch (error) {
      const code = resultCodeOf(error);
      if (mode === "read" && code === READONLY) throw judged(error, "lasting");
      throw code !== undefined && isPassing(classified(error)) ? explained(error, this.#path) : error;
    }
  }
}

function connect(path: string): DatabaseSync {
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  const connection = new DatabaseSync(path);
  try {
    // Any writer of the stream can have made a copy. A power cut can lose commits, whose events are then read again.
    connection.exec(`
      PRAGMA trusted_schema = OFF;
      PRAGMA journal_mode = WAL;
      PRAGMA synchronous = NORMAL;
      CREATE TABLE IF NOT EXISTS ${UNSCRUBBED} (id INTEGER PRIMARY KEY AUTOINCREMENT, at_ms INTEGER NOT NULL)`);
    return connection;
  } catch (error) {
    connection.close();
    throw error;
  }
}

/** SQLite does not say which file has failed. */
function explained(cause: unknown, path: string): Error {
  const errcode = resultCodeOf(cause) ?? 0;
  const message = `The file ${path} of a view has failed: ${messageOf(cause)}. ${remedyFor(errcode)}`;
  return Object.assign(new Error(message, { cause }), { errcode });
}

function remedyFor(code: number): string {
  if (DAMAGE_CODES.includes(code)) {
    return "Stop the processes that use it, and delete it. The view is then built again.";
  }
  if (code === CANTOPEN) {
    return "The process needs the right to write to its folder, and must not run out of open files.";
  }
  return "It needs a local disk with free space, and no other program may keep it locked.";
}

function schemaIn(path: string): string {
  const connection = connect(path);
  try {
    const sql = "SELECT sql FROM sqlite_schema WHERE type != 'table' OR name NOT GLOB 'sqlite_*' ORDER BY name";
    return JSON.stringify(connection.prepare(sql).all());
  } finally {
    connection.close();
  }
}

function adopt(path: string, checkpoint: Checkpoint): void {
  const connection = connect(path);
  try {
    const isWhole = connection.prepare("PRAGMA quick_check").get()?.quick_check === "ok";
    // The mark can be an earlier one, because a copy outlives the erasures that do not touch it.
    if (!isWhole || checkpointIn(connection).position !== checkpoint.position) throw new Error("it is damaged");
    connection.prepare("UPDATE leat_view SET checkpoint = ?").run(textOf(checkpoint));
  } finally {
    connection.close();
  }
}

function checkpointIn(connection: DatabaseSync): Checkpoint {
  return JSON.parse(String(connection.prepare("SELECT * FROM leat_view").get()?.checkpoint));
}

function unscrubbedIn(connection: DatabaseSync): { last: number | null; sinceMs: number } {
  const sql = `SELECT max(id) AS last, min(at_ms) AS sinceMs FROM ${UNSCRUBBED}`;
  return connection.prepare(sql).get() as { last: number | null; sinceMs: number };
}

/** The size without free pages. */
function bytesOf(connection: DatabaseSync): number {
  const sql = `SELECT (page_count - freelist_count) * page_size AS bytes
    FROM pragma_page_count, pragma_freelist_count, pragma_page_size`;
  return Number(connection.prepare(sql).get()?.bytes);
}

/** Returns whether the write-ahead log is empty, which readers can prevent. */
async function truncateLog(connection: DatabaseSync): Promise<boolean> {
  const busy = new Error("busy");
  const attempt = async () => {
    if (connection.prepare("PRAGMA wal_checkpoint(TRUNCATE)").get()?.busy) throw busy;
  };
  try {
    await retry(attempt, { timeoutMs: READERS_WAIT_MS, mayRepeat: (error) => error === busy });
    return true;
  } catch (error) {
    if (error !== busy) throw error;
    return false;
  }
}

function remove(path: string): void {
  for (const suffix of ["", "-wal", "-shm"]) rmSync(path + suffix, { force: true });
}
