// Checks the definition of a view, and derives the name of its tables.

import { checkOptions } from "../errors.js";
import { hash } from "../identity.js";
import { isQuery, itemsOf, matchesEverything } from "../models.js";
import { withoutCopiedTag } from "../tags.js";
import type { AnyEvent, Options } from "../types.js";
import type { ViewDefinition } from "../view.js";
import { checkSchema } from "./guards.js";

const FIELDS = ["name", "version", "query", "schema", "apply", "erase", "from", "onProgress"];
/** PostgreSQL cuts names after 63 bytes. */
const READABLE_CHARACTERS_MAX = 20;
/**
 * Leat narrows a query for all events to those that a link or token permits, so shared tables would lack the others.
 * With this redundant item, it refuses such a client instead.
 */
const ALL_EVENTS = { types: ["leat-all-events"] };

export type Definition<Db> = ViewDefinition<AnyEvent, Db>;

/** The tables of a view have a file or schema with the name `place`, which also names its copy. */
export type Identity = {
  place: string;
  /** How the places of all views of this stream begin. */
  prefix: string;
  /** Stands for the name and the version. */
  label: string;
  /** Stands for the text of `apply` and `erase`. */
  code: string;
};

/** Returns a copy that later changes do not reach. `placeField` is the field that says where the tables are. */
export function checkDefinition<E extends AnyEvent, Db>(
  given: ViewDefinition<E, Db>,
  placeField: string,
): Definition<Db> {
  checkOptions("view", given, [...FIELDS, placeField]);
  const definition = given as unknown as Definition<Db>;
  const { name, version, query, schema, apply, erase, from = "start", onProgress } = definition;
  if (typeof name !== "string" || name === "") {
    throw new TypeError(`The name of a view must be a string that is not empty, but is ${JSON.stringify(name)}.`);
  }
  const invalid = (rule: string) => new TypeError(`In the view ${JSON.stringify(name)}, ${rule}.`);
  if (typeof version !== "string" && !Number.isFinite(version)) throw invalid("version must be a number or a string");
  if (!isQuery(query)) throw invalid("query must be an array of items with types and tags");
  if (typeof schema !== "string") throw invalid("schema must be a string with the SQL that creates its tables");
  if (!isPlainFunction(apply)) throw invalid("apply must be a function, and no generator");
  if (erase !== undefined && !isPlainFunction(erase)) throw invalid("erase must be a function, and no generator");
  if (onProgress !== undefined && !isPlainFunction(onProgress)) throw invalid("onProgress must be a function");
  if (!["start", "oldest"].includes(from)) {
    throw invalid(`from must be "start" or "oldest", but is ${JSON.stringify(from)}`);
  }
  checkSchema(schema);
  const items = structuredClone(itemsOf(query).map(withoutCopiedTag));
  if (matchesEverything(items)) items.push(ALL_EVENTS);
  return { name, version, query: items, schema, apply, erase, from, onProgress };
}

export function identify<Db>(definition: Definition<Db>, options: Options<"deliver">): Identity {
  const { name, version, query, schema, apply, erase, from } = definition;
  const { basin, stream, lost = "error", codeVersion = "" } = options;
  const prefix = `leat_${hashOf(basin, stream).slice(0, 12)}_`;
  const label = hashOf(name, String(version));
  const code = hashOf(String(apply), String(erase));
  const readable = `${name}_${version}`.toLowerCase().replace(/[^a-z\d]+/g, "_");
  const whole = hashOf(basin, stream, label, query, schema, code, codeVersion, lost, from);
  return { place: `${prefix}${readable.slice(0, READABLE_CHARACTERS_MAX)}_${whole}`, prefix, label, code };
}

/** How messages begin. */
export function titleOf({ name }: { name: string }): string {
  return `The view ${JSON.stringify(name)}`;
}

function hashOf(...parts: unknown[]): string {
  return hash(JSON.stringify(parts));
}

function isPlainFunction(value: unknown): boolean {
  return typeof value === "function" && !value.constructor.name.endsWith("GeneratorFunction");
}
