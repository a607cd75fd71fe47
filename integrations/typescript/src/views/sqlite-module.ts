// Loads `node:sqlite`, whose absence an import could not explain.

const sqlite = process.getBuiltinModule?.("node:sqlite");

if (!sqlite) {
  const fact = `leat-events/sqlite needs Node 22.13 or later for node:sqlite, but this is ${process.version}.`;
  throw new Error(`${fact} Upgrade Node, or use leat-events/postgres.`);
}

export const { DatabaseSync: Connection } = sqlite;

/** The primary result code of SQLite, if the error has one. */
export function resultCodeOf(error: unknown): number | undefined {
  const code = (error as { errcode?: unknown } | undefined)?.errcode;
  return typeof code === "number" ? code & 0xff : undefined;
}
