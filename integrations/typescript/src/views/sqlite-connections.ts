// Keeps the connections to files of SQLite, within limits for the whole process.

import type { DatabaseSync } from "node:sqlite";
import { shared } from "../common/shared.js";
import { BUSY } from "./sqlite-errors.js";

/** Each connection has up to three open files, and a function on Lambda may have 1,024. */
const IDLE_MAX = 64;
const IN_USE_MAX = 128;
const IDLE_PER_FILE_MAX = 2;

/** The idle connections of all files and how to discard them, the least recently used first. */
const allIdle = shared("idleConnections", new Map<DatabaseSync, () => void>());
const inUse = shared("connectionsInUse", { count: 0 });

/** The connections to one file. */
export class Connections {
  readonly #idle = new Set<DatabaseSync>();
  #isClosed = false;

  /** Runs the work on an idle connection, or on a new one. It fails like a locked file if too many are in use. */
  async use<Result>(connect: () => DatabaseSync, work: (connection: DatabaseSync) => Promise<Result>): Promise<Result> {
    if (inUse.count >= IN_USE_MAX) {
      throw Object.assign(new Error(`${IN_USE_MAX} transactions of views are open already`), { errcode: BUSY });
    }
    const [idle] = this.#idle;
    const connection = idle ?? connect();
    this.#forget(connection);
    let hasSucceeded = false;
    inUse.count++;
    try {
      const result = await work(connection);
      hasSucceeded = true;
      return result;
    } finally {
      inUse.count--;
      // Closing also rolls back.
      if (hasSucceeded && !this.#isClosed && this.#idle.size < IDLE_PER_FILE_MAX) this.#keep(connection);
      else connection.close();
    }
  }

  /** Connections that are in use close when their work ends. */
  close(): void {
    this.#isClosed = true;
    for (const connection of this.#idle) this.#discard(connection);
  }

  #keep(connection: DatabaseSync): void {
    this.#idle.add(connection);
    allIdle.set(connection, () => this.#discard(connection));
    for (const discardOldest of allIdle.values()) {
      if (allIdle.size <= IDLE_MAX) break;
      discardOldest();
    }
  }

  #discard(connection: DatabaseSync): void {
    this.#forget(connection);
    connection.close();
  }

  #forget(connection: DatabaseSync): void {
    this.#idle.delete(connection);
    allIdle.delete(connection);
  }
}
