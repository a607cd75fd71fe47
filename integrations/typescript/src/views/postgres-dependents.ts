// Drops the schema of a view without harming other people's objects.
//
// `DROP SCHEMA … CASCADE` would also drop an analyst's SQL view on the tables, and without `CASCADE` that SQL view
// would block every rebuild. So a schema on which others depend is *retired* instead: its tables are emptied, and it
// gets another name. Both happen in the caller's transaction. See docs/design/views.md.

import { randomBytes } from "node:crypto";
import { quoted } from "./driver.js";
import { textsOf } from "./postgres-catalog.js";
import type { Queries } from "./postgres-catalog.js";
import * as sql from "./postgres-dependents-sql.js";

/** No release looks for tables under this prefix, so none drops a retired schema with `CASCADE`. */
const RETIRED = "retired_";
/** A retired schema has this much of its former name, which leaves room for a random end. */
const KEPT_CHARACTERS = 52;

export class Dependents {
  readonly #session: Queries;
  readonly #schema: string;

  constructor(session: Queries, schema: string) {
    this.#session = session;
    this.#schema = schema;
  }

  /** Notes which objects the view has created. */
  listOwn(): Promise<void> {
    return this.#runResultOf(sql.LISTING);
  }

  /** Notes the tables that `apply` has created. */
  extendList(): Promise<void> {
    return this.#runResultOf(sql.EXTENDING_LIST);
  }

  /** Drops the schema, or retires it and returns a warning. */
  async dropOrRetire(): Promise<string | undefined> {
    const foreign = await this.#dropOrEmpty();
    if (foreign.length === 0) return undefined;
    const isEmptied = (await this.#ask(sql.FILLED_TABLES)).length === 0;
    const retired = retiredName(this.#schema.slice(0, KEPT_CHARACTERS)) + randomBytes(4).toString("hex");
    await this.#session.query(`ALTER SCHEMA ${quoted(this.#schema)} RENAME TO ${quoted(retired)}`);
    const fact = `The schema ${this.#schema} of a view was not dropped, because of: ${foreign.join(", ")}.`;
    const rows = isEmptied ? "the view's tables stay empty" : "a foreign key keeps its rows, also erased ones";
    const remedy = "Let those objects read a schema from publishView instead, and then drop this one.";
    return `${fact} It is now called ${retired}, and ${rows}. ${remedy}`;
  }

  /** Drops a retired schema that nobody needs any more. It fails if its tables keep their rows. */
  async clearRetired(): Promise<void> {
    const isNeeded = (await this.#ask(sql.FOREIGN_OBJECTS)).length > 0;
    const hasRows = (await this.#ask(sql.FILLED_TABLES)).length > 0;
    const foreign = isNeeded && !hasRows ? [] : await this.#dropOrEmpty();
    if ((await this.#ask(sql.FILLED_TABLES)).length > 0) {
      const fact = `The former tables in the schema ${this.#schema} cannot be emptied`;
      throw new Error(`${fact} until you drop the foreign key among these: ${foreign.join(", ")}.`);
    }
  }

  /** The materialized views of others that can have erased data, apart from the listed ones. */
  async unlistedCopies(listed: readonly string[]): Promise<string[]> {
    const copies = (await this.#ask(sql.COPIES)).map((text): [string, string] => JSON.parse(text));
    return copies.filter((spellings) => !spellings.some((name) => listed.includes(name))).map(([name]) => name);
  }

  /** Lets the client write to its own tables although logical replication covers them. */
  setReplicaIdentity(): Promise<void> {
    return this.#runResultOf(sql.SETTING_REPLICA_IDENTITY);
  }

  /** Returns the objects because of which the schema was only emptied. */
  async #dropOrEmpty(): Promise<string[]> {
    // With these locks, nobody can create an object on the tables between the check and the drop.
    await this.#runResultOf(sql.LOCKING);
    const foreign = await this.#ask(sql.FOREIGN_OBJECTS);
    if (foreign.length === 0) {
      await this.#session.query(`DROP SCHEMA IF EXISTS ${quoted(this.#schema)} CASCADE`);
      return [];
    }
    if ((await this.#ask(sql.FILLED_TABLES)).includes("leat_view")) await this.#runResultOf(sql.NOTING_OWNER);
    await this.#runResultOf(sql.EMPTYING);
    return foreign;
  }

  async #runResultOf(query: string): Promise<void> {
    for (const statement of await this.#ask(query)) await this.#session.query(statement);
  }

  #ask(query: string): Promise<string[]> {
    return textsOf(this.#session, query, this.#schema);
  }
}

/** The retired schemas of the view with this owner, whose former names began with the prefix. */
export function retiredSchemas(session: Queries, prefix: string, owner: string): Promise<string[]> {
  return textsOf(session, sql.RETIRED_SCHEMAS, retiredName(prefix), owner);
}

function retiredName(name: string): string {
  return name.replace(/^leat_/, RETIRED);
}
