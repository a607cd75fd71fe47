// What the indexes for full-text search need from views in SQLite.

import type { DatabaseSync } from "node:sqlite";
import { quoted } from "./driver.js";
import type { Row } from "./driver.js";

const SEARCH_TABLE = /^CREATE VIRTUAL TABLE\b.*\bUSING\s+\W?fts([345])\b/is;

/** An index keeps deleted words until its parts are merged. */
export function optimizeSearchTables(connection: DatabaseSync): void {
  for (const name of searchTables(connection).keys()) {
    connection.exec(`INSERT INTO ${quoted(name)} (${quoted(name)}) VALUES ('optimize')`);
  }
}

/**
 * `VACUUM` renumbers the rows of a table that has neither a key nor an index, and a search would then find other rows.
 * So such a table gets an index without entries.
 */
export function keepRowids(connection: DatabaseSync): void {
  const sql = `SELECT name FROM pragma_table_list AS t
    WHERE schema = 'main' AND type = 'table' AND name NOT GLOB 'sqlite_*' AND name != 'leat_view'
      AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name))
      AND NOT EXISTS (SELECT 1 FROM pragma_table_info(t.name) WHERE pk)`;
  for (const { name } of connection.prepare(sql).all()) {
    connection.exec(`CREATE INDEX ${quoted(`leat_rowids_${name}`)} ON ${quoted(String(name))} (0) WHERE 0`);
  }
}

/** The words in the index of a table, if it is one for searches. Its rows can come from another table, or from none. */
export function wordsOf(connection: DatabaseSync, table: string): Row[] {
  const version = searchTables(connection).get(table);
  if (!version) return [];
  const source = version === "5" ? `fts5vocab (main, ${quoted(table)}, row)` : `fts4aux (main, ${quoted(table)})`;
  // A read may not even create a temporary table.
  connection.exec(`PRAGMA query_only = OFF; CREATE VIRTUAL TABLE temp.leat_words USING ${source}`);
  const words = connection.prepare("SELECT * FROM temp.leat_words").all();
  connection.exec("DROP TABLE temp.leat_words; PRAGMA query_only = ON");
  return words;
}

/** The version of FTS for each name. */
function searchTables(connection: DatabaseSync): Map<string, string> {
  const versions = new Map<string, string>();
  for (const { name, sql } of connection.prepare("SELECT name, sql FROM sqlite_schema WHERE rootpage = 0").all()) {
    const version = SEARCH_TABLE.exec(String(sql))?.[1];
    if (version) versions.set(String(name), version);
  }
  return versions;
}
