// Compares the tables of a view with those of a new build.

import type { Session } from "./driver.js";
import type { Checkpoint } from "./tables.js";

/** The sorted rows of each table of the user. */
export type Contents = { checkpoint: Checkpoint; tables: Map<string, string[]> };

export async function contentsOf<Db>(session: Session<Db>, checkpoint: Checkpoint): Promise<Contents> {
  const tables = new Map<string, string[]>();
  for (const name of await session.tableNames()) {
    if (name.startsWith("leat_")) continue;
    const rows = await session.rowsOf(name);
    tables.set(name, rows.sort());
  }
  return { checkpoint, tables };
}

export function firstDifference(present: Contents, built: Contents): string | undefined {
  const names = new Set([...present.tables.keys(), ...built.tables.keys()]);
  for (const name of [...names].sort()) {
    const rows = present.tables.get(name) ?? [];
    const builtRows = built.tables.get(name) ?? [];
    const surplus = firstSurplus(rows, builtRows);
    const missing = firstSurplus(builtRows, rows);
    const facts = [surplus && `has the row ${surplus}`, missing && `lacks the row ${missing}`].filter(Boolean);
    if (facts.length > 0) return `its table ${name} ${facts.join(", and ")}`;
  }
  return undefined;
}

/** The first row that `rows` has more often than `others`. Both are sorted. */
function firstSurplus(rows: readonly string[], others: readonly string[]): string | undefined {
  let index = 0;
  for (const row of rows) {
    while (index < others.length && others[index]! < row) index++;
    if (others[index] !== row) return row;
    index++;
  }
  return undefined;
}
