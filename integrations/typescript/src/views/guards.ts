// Keeps the functions of the user inside their transaction.

import { AsyncLocalStorage } from "node:async_hooks";
import { shared } from "../common/shared.js";
import { BrokenRule, callbacks } from "./view.js";
import type { Callback } from "./view.js";

/** Comments, quoted names and strings, also those of PostgreSQL with escapes and with dollars. */
const QUOTED = /--[^\n]*|\/\*.*?\*\/|"[^"]*"|`[^`]*`|\bE'(?:[^'\\]|\\.|'')*'|'[^']*'|(\$(?:[a-z_]\w*)?\$).*?\1/gis;
const CONTROL = /(?:^|;)\s*(BEGIN|START|COMMIT|END|ABORT|PREPARE\s+TRANSACTION|ROLLBACK(?!\s+(?:\w+\s+)?TO\b))\b/i;
/** The body of a trigger or function, whose `END` is not that of a transaction. */
const BODY = /\b(?:CREATE\s+(?:TEMP\w*\s+)?TRIGGER\b[^;]*\bBEGIN|BEGIN\s+ATOMIC)\b.*?;\s*END\b/gis;

const leases = shared("leases", new AsyncLocalStorage<Pick<Lease, "callback" | "isOpen">>());

/** Has a value within the calls of `erase`. */
export const erasing = new AsyncLocalStorage<true>();

callbacks.current = () => {
  const lease = leases.getStore();
  return lease?.isOpen ? lease.callback : undefined;
};

/** The right to use the handle of one transaction, which holds only while a function of the user runs. */
export class Lease {
  readonly callback: Callback;
  isOpen = false;
  /** Set if the handle was used at another time. */
  misuse: TypeError | undefined;

  constructor(callback: Callback) {
    this.callback = callback;
  }

  /** Lets the client recognise calls that come from this work. */
  enter<Result>(work: () => Result): Result {
    return leases.run(this, work);
  }

  check(): void {
    if (this.isOpen) return;
    const fact = `The db of a view, or a statement of it, was used after ${this.callback} had returned.`;
    const remedy = "Prepare statements in each call, await each promise, and return rows instead of iterators.";
    this.misuse = new BrokenRule(`${fact} ${remedy}`);
    throw this.misuse;
  }
}

/** A commit would store the checkpoint without all of its rows. */
export function checkStatements(sql: string): void {
  const keyword = controlIn(sql);
  if (!keyword) return;
  throw new BrokenRule(`A view cannot run ${keyword}, because the client owns its transaction. Use a SAVEPOINT.`);
}

/** `pg` binds `undefined` as NULL, so a deletion by the missing data would match no row, and seem to succeed. */
export function checkValuesOfErase(values: unknown): void {
  if (!erasing.getStore() || !Array.isArray(values) || !values.flat().includes(undefined)) return;
  throw new TypeError(
    "A statement of erase has the value undefined. An erased event has no data, so delete by position.",
  );
}

export function checkSchema(sql: string): void {
  const keyword = controlIn(sql);
  if (!keyword) return;
  throw new TypeError(`The schema of a view cannot have ${keyword}, because the client runs it in a transaction.`);
}

function controlIn(sql: string): string | undefined {
  const statements = sql.replace(QUOTED, " ").replace(BODY, "BODY");
  return CONTROL.exec(statements)?.[1]?.toUpperCase();
}
