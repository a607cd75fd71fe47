// Views in SQLite, with `node:sqlite`.

import { resolve } from "node:path";
import type { DatabaseSync } from "node:sqlite";
import type { AnyEvent } from "../common/types.js";
import type { Client } from "../events/client.js";
import { Copies } from "./copies.js";
import { checkDefinition, definitionFor, identify } from "./definition.js";
import type { Identity } from "./definition.js";
import { Engine } from "./engine.js";
import { SqliteFile } from "./sqlite-file.js";
import type { View, ViewDefinition } from "./view.js";

/** The handle that `apply`, `erase` and `select` get. Its `prepare` compiles each text once for many events. */
export type Db = DatabaseSync;

/** What `view` needs for tables in SQLite. */
export type SqliteViewDefinition<E extends AnyEvent = AnyEvent> = ViewDefinition<E, Db> & {
  /** A folder on a local disk. Without it, the tables are temporary, and the stream keeps a copy of them. */
  folder?: string;
};

/** A client need not be closed, so its temporary files are also removed when it is gone. */
const temporaryFiles = new FinalizationRegistry<SqliteFile>((file) => file.close());

/**
 * Defines a view. It opens nothing before a client uses it.
 *
 * @example
 * const members = view({
 *   name: "members",
 *   version: 1,
 *   query: [{ types: ["joined"] }],
 *   schema: "CREATE TABLE members (position INTEGER PRIMARY KEY)",
 *   apply: (db, { position }) => db.prepare("INSERT INTO members VALUES (?)").run(position),
 * });
 * @throws {TypeError} if a field is missing, wrong or unknown.
 */
export function view<E extends AnyEvent = AnyEvent>(given: SqliteViewDefinition<E>): View<E, Db> {
  const checked = checkDefinition(given, "folder");
  if (given.folder !== undefined && (typeof given.folder !== "string" || given.folder === "")) {
    throw new TypeError(`The folder of a view must be a path, but is ${JSON.stringify(given.folder)}.`);
  }
  const folder = given.folder && resolve(given.folder);
  const open = (client: Client) => {
    const definition = definitionFor(checked, client);
    const { timeoutMs } = definition;
    if (folder) {
      const placeFor = ({ place }: Identity) => new SqliteFile(timeoutMs, resolve(folder, `${place}.sqlite`));
      return new Engine({ client, definition, placeFor });
    }
    const file = new SqliteFile(timeoutMs);
    const copies = new Copies(client, definition, identify(definition, client, "").place, file);
    const engine = new Engine({ client, definition, placeFor: () => file, copies });
    temporaryFiles.register(engine, file);
    return engine;
  };
  return { name: given.name, version: given.version, query: given.query, open };
}
