// Finds the tables that belong to the real stream of a client.
//
// A token can put a prefix before the name of the stream, which only an answer of Leat shows. So a client begins with
// the tables for the plain name, and moves if its first answer has a namespace.

import type { Client } from "../events/client.js";
import type { Limits } from "../http/connection.js";
import type { Copies } from "./copies.js";
import { identify } from "./definition.js";
import type { Definition, Identity } from "./definition.js";
import type { Place } from "./driver.js";
import type { Parts } from "./parts.js";
import { isOutdated, Source } from "./source.js";
import type { Requested } from "./source.js";
import { Tables } from "./tables.js";
import { Upkeep } from "./upkeep.js";

export type Setup<Db> = {
  client: Client;
  definition: Definition<Db>;
  placeFor(identity: Identity): Place<Db>;
  /** Only temporary tables have copies. No other client uses these tables, so they need no namespace. */
  copies?: Copies;
};

type Site<Db> = { identity: Identity; parts: Parts<Db>; upkeep: Upkeep<Db> };

export class Home<Db> {
  readonly #setup: Setup<Db>;
  readonly #source: Source;
  #site: Site<Db>;
  #isSettled: boolean;

  constructor(setup: Setup<Db>) {
    this.#setup = setup;
    this.#source = new Source(setup.client, setup.definition);
    this.#site = this.#siteFor("");
    this.#isSettled = setup.copies !== undefined;
  }

  get identity(): Identity {
    return this.#site.identity;
  }

  get parts(): Parts<Db> {
    return this.#site.parts;
  }

  get upkeep(): Upkeep<Db> {
    return this.#site.upkeep;
  }

  /** Makes the first request, unless that was made. It returns its page if the catch-up can use that. */
  async find({ signal, waitedMs }: Limits): Promise<Requested | undefined> {
    if (this.#isSettled) return undefined;
    const { tables } = this.parts;
    const checkpoint = await tables.load();
    // Tables that somebody has left empty are a sign of tenants, who would read a large page in vain.
    const isProbe = checkpoint.position === null && !tables.isNew;
    const first = this.#source.request(checkpoint, { signal, waitedMs, limit: isProbe ? 1 : undefined });
    await first.page.catch(async (error: unknown) => {
      if (!isOutdated(error)) return this.#throwIfUnanswered(error);
      await this.#source.head({ signal }).catch((other: unknown) => this.#throwIfUnanswered(other));
    });
    this.settle();
    return this.#source.namespace || isProbe ? undefined : first;
  }

  /** Finds the place of the real stream. Unlike `find`, it creates no tables. */
  async locate(limits: Limits): Promise<void> {
    if (!this.#isSettled) await this.#source.head(limits).catch((error: unknown) => this.#throwIfUnanswered(error));
    this.settle();
  }

  /** Whether the real stream has tables. It creates none. */
  async hasTables(limits: Limits): Promise<boolean> {
    await this.locate(limits);
    return this.parts.tables.exist();
  }

  /** Moves to the tables of the tenant, if there is one. Leat must have answered a request. */
  settle(): void {
    const { namespace } = this.#source;
    if (namespace && !this.#isSettled) {
      this.parts.tables.place.close?.();
      this.#site = this.#siteFor(namespace);
    }
    this.#isSettled = true;
  }

  #throwIfUnanswered(error: unknown): void {
    if (this.#source.namespace === undefined) throw error;
  }

  #siteFor(namespace: string): Site<Db> {
    const { client, definition, placeFor, copies } = this.#setup;
    const { warnings } = client;
    const identity = identify(definition, client, namespace);
    const tables = new Tables(placeFor(identity), definition, identity);
    const parts = { definition, source: this.#source, tables, warnings, copies };
    return { identity, parts, upkeep: new Upkeep({ warnings, definition, identity, tables }) };
  }
}
