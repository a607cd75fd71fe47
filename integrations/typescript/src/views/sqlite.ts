// Views in SQLite, with `node:sqlite`.

import { resolve } from "node:path";
import type { DatabaseSync } from "node:sqlite";
import type { Client } from "../folds.js";
import type { AnyEvent } from "../types.js";
import type { View, ViewDefinition } from "../view.js";
import { Copies } from "./copies.js";
import { checkDefinition, identify } from "./definition.js";
import { Engine } from "./engine.js";
import { SqliteFile } from "./sqlite-file.js";

/** The handle that `apply`, `erase` and `select` get. Its `prepare` compiles each text once for many events. */
export type Db = DatabaseSync;

export type SqliteViewDefinition<E extends AnyEvent = AnyEvent> = ViewDefinition<E, Db> & {
  /** A folder on a local disk. Without it, the tables are temporary, and the stream keeps a copy of them. */
  folder?: string;
};

/** A client has nothing to close, so its files are closed when it is gone. */
const openFiles = new FinalizationRegistry<SqliteFile>((file) => file.close());

/** Defines a view. It opens nothing before a client uses it. */
export function view<E extends AnyEvent = AnyEvent>(given: SqliteViewDefinition<E>): View<E, Db> {
  const definition = checkDefinition(given, "folder");
  if (given.folder !== undefined && (typeof given.folder !== "string" || given.folder === "")) {
    throw new TypeError(`The folder of a view must be a path, but is ${JSON.stringify(given.folder)}.`);
  }
  const folder = given.folder && resolve(given.folder);
  const open = (client: Client) => {
    const identity = identify(definition, client.options);
    const place = new SqliteFile(folder && resolve(folder, `${identity.place}.sqlite`));
    const copies = folder ? undefined : new Copies(client, definition, identity.place, place);
    const engine = new Engine({ client, definition, identity, place, copies });
    openFiles.register(engine, place);
    return engine;
  };
  return { name: given.name, version: given.version, query: given.query, open };
}
