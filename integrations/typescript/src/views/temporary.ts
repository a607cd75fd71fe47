// The temporary folder of this process, and the removal of those of dead ones.

import { randomUUID } from "node:crypto";
import { mkdtempSync, readdirSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";

const PREFIX = "leat-node-views-";

/** The lock shows that the owner lives. An id would not, as containers and restarted functions use the same ones. */
let own: { folder: string; lock: DatabaseSync } | undefined;

/** Returns the path for a new file. */
export function temporaryPath(): string {
  own ??= createFolder();
  return join(own.folder, `${randomUUID()}.sqlite`);
}

function createFolder(): { folder: string; lock: DatabaseSync } {
  removeAbandoned();
  // Other processes must not find the folder before it is locked.
  const unlocked = mkdtempSync(join(tmpdir(), "leat-new-"));
  const lock = lockOf(unlocked);
  const folder = join(tmpdir(), PREFIX + randomUUID());
  renameSync(unlocked, folder);
  process.once("exit", () => rmSync(folder, { recursive: true, force: true }));
  return { folder, lock };
}

function removeAbandoned(): void {
  for (const name of readdirSync(tmpdir())) {
    if (!name.startsWith(PREFIX)) continue;
    const folder = join(tmpdir(), name);
    try {
      lockOf(folder).close();
      rmSync(folder, { recursive: true, force: true });
    } catch {
      // Its process lives, or belongs to another user.
    }
  }
}

function lockOf(folder: string): DatabaseSync {
  const lock = new DatabaseSync(join(folder, "lock"));
  try {
    lock.exec("PRAGMA journal_mode = MEMORY; BEGIN EXCLUSIVE");
    return lock;
  } catch (error) {
    lock.close();
    throw error;
  }
}
