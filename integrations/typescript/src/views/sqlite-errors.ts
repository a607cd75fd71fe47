// Tells the errors of SQLite apart.

import { judged } from "./failures.js";

export const BUSY = 5;
export const READONLY = 8;
/** ERROR, ABORT, LOCKED, TOOBIG, CONSTRAINT, MISMATCH, MISUSE, AUTH and RANGE. Locks, disks and damage have others. */
const LASTING_CODES = [1, 4, 6, 18, 19, 20, 21, 23, 25];
/** FTS5 reports this kind of damage when it is told to delete words that it does not have. */
const CORRUPT_VTAB = 267;

/** Notes whether an error of SQLite passes, and returns it. Other errors stay as they are. */
export function classified(error: unknown): unknown {
  const code = resultCodeOf(error);
  if (code === undefined || LASTING_CODES.includes(code) || Object(error).errcode === CORRUPT_VTAB) return error;
  return judged(error, "passing");
}

/** The primary result code of SQLite, if the error has one. */
export function resultCodeOf(error: unknown): number | undefined {
  const code = (error as { errcode?: unknown } | undefined)?.errcode;
  return typeof code === "number" ? code & 0xff : undefined;
}
