// Views in PostgreSQL, with a pool of the package `pg`.

import type { AnyEvent } from "../common/types.js";
import type { Client } from "../events/client.js";
import { checkDefinition, definitionFor } from "./definition.js";
import type { Identity } from "./definition.js";
import { Engine } from "./engine.js";
import { PostgresSchema } from "./postgres-schema.js";
import type { Db, Pool } from "./postgres-session.js";
import type { BatchViewDefinition, View, ViewDefinition } from "./view.js";

export type { Db, Pool };

/** What `view` needs for tables in PostgreSQL. */
export type PostgresViewDefinition<E extends AnyEvent = AnyEvent, Handle = Db> = ViewDefinition<E, Handle> & {
  /** The pool's role must be allowed to create schemas. A pool without a listener for errors gets one that warns. */
  pool: Pool;
};

/** What `view` needs for tables in PostgreSQL that take their events in batches. */
export type PostgresBatchViewDefinition<E extends AnyEvent = AnyEvent, Handle = Db> = BatchViewDefinition<E, Handle> &
  Pick<PostgresViewDefinition, "pool">;

/**
 * Defines a view. It opens nothing before a client uses it. For all types of `pg`, pass `PoolClient` as `Handle`.
 *
 * A backup of PostgreSQL locks the tables. Until it ends, a view that must be built again fails its reads.
 *
 * @throws {TypeError} if a field is missing, wrong or unknown.
 */
export function view<E extends AnyEvent = AnyEvent, Handle extends { query: unknown } = Db>(
  given: PostgresViewDefinition<E, Handle> | PostgresBatchViewDefinition<E, Handle>,
): View<E, Handle> {
  const checked = checkDefinition(given as unknown as ViewDefinition<E, Db>, "pool", "applyBatch");
  const { pool } = given;
  if (typeof pool?.connect !== "function" || typeof pool.totalCount !== "number") {
    const reason = "On a single connection, its transactions would mix with other statements.";
    throw new TypeError(`The pool of a view must be a Pool of the package pg. ${reason}`);
  }
  // Without a listener, an idle connection that the server closes would end the process.
  if (pool.listenerCount?.("error") === 0) pool.on?.("error", warnOfLostConnection);
  const open = (client: Client) => {
    const definition = definitionFor(checked, client);
    const placeFor = ({ place }: Identity) => new PostgresSchema(pool, place, definition.timeoutMs);
    return new Engine({ client, definition, placeFor });
  };
  const defined: View<E, Db> = { name: given.name, version: given.version, query: given.query, open };
  return defined as unknown as View<E, Handle>;
}

function warnOfLostConnection({ message }: Error): void {
  console.warn(`The pool of a view has lost an idle connection to PostgreSQL, and opens another on demand: ${message}`);
}
