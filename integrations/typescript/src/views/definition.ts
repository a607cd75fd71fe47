// Checks the definition of a view, and derives the name of its tables.

import { createHash } from "node:crypto";
import { hash, hashCode } from "../common/code-hash.js";
import type { AnyEvent, Query } from "../common/types.js";
import { checkOptions } from "../errors.js";
import type { Client } from "../events/client.js";
import { withoutCopiedTag } from "../events/command-tag.js";
import { isQuery, itemsOf, matchesWholeStream } from "../events/queries.js";
import { DEFAULT_TIMEOUT_MS } from "../http/retries.js";
import { checkSchema } from "./guards.js";
import type { BatchViewDefinition, ViewDefinition } from "./view.js";

const FIELDS = [
  "name",
  "version",
  "query",
  "schema",
  "apply",
  "erase",
  "from",
  "badEvents",
  "hashCode",
  "timeoutMs",
  "onProgress",
];
/** Ten times this time must fit into a timer. */
const TIMEOUT_MS_MAX = 24 * 3_600_000;
const LABEL_CHARACTERS = 6;
/** PostgreSQL cuts names after 63 bytes. */
const READABLE_CHARACTERS_MAX = 20;
/**
 * Leat narrows a query for all events to those that a link or token permits, so shared tables would lack the others.
 * With this redundant item, it refuses such a client instead.
 */
const ALL_EVENTS = { types: ["leat-all-events"] };

export type Checked<Db> =
  (ViewDefinition<AnyEvent, Db> & { applyBatch?: undefined }) | BatchViewDefinition<AnyEvent, Db>;
/** A view as one client runs it. Its query has the stored names. */
export type Definition<Db> = Checked<Db> & { timeoutMs: number };

/** The tables of a view have a file or schema with the name `place`, which also names its copy. */
export type Identity = {
  place: string;
  /** How the places begin that this view looks after: those of all views of its stream. */
  prefixes: string[];
  /** How the places of the real stream begin. */
  prefix: string;
  /** How the places of all versions begin. Those of other views can begin in the same way. */
  viewPrefix: string;
  /** How the places with this name and version begin. */
  family: string;
  /** Stands for the name alone, and begins the id of each build. */
  owner: string;
  /** Stands for the real stream and the name, and is the same in the client for Python. */
  viewId: string;
  /** Stands for the version, and is the same in the client for Python. */
  versionId: string;
  /** Stands for the name and the version. */
  label: string;
  /** Stands for the text of `apply` and `erase`. It is empty if that does not count. */
  code: string;
};

/** Returns a copy that later changes do not reach. `moreFields` are those that only this database has. */
export function checkDefinition<E extends AnyEvent, Db>(
  given: ViewDefinition<E, Db>,
  ...moreFields: string[]
): Checked<Db> {
  checkOptions("view", given, [...FIELDS, ...moreFields]);
  const definition = given as unknown as Checked<Db>;
  const { name, version, query, schema, apply, applyBatch, erase, from = "start", onProgress } = definition;
  const { badEvents = "stop", hashCode = true, timeoutMs } = definition;
  if (typeof name !== "string" || name === "") {
    throw new TypeError(`The name of a view must be a string that is not empty, but is ${JSON.stringify(name)}.`);
  }
  const invalid = (rule: string) => new TypeError(`In the view ${JSON.stringify(name)}, ${rule}.`);
  if (typeof version !== "string" && !Number.isFinite(version)) throw invalid("version must be a number or a string");
  if (!isQuery(query)) throw invalid("query must be an array of items with types and tags");
  if (typeof schema !== "string") throw invalid("schema must be a string with the SQL that creates its tables");
  if (apply !== undefined && applyBatch !== undefined) throw invalid("applyBatch replaces apply, so give only one");
  if (!isPlainFunction(applyBatch ?? apply)) {
    throw invalid(`${applyBatch ? "applyBatch" : "apply"} must be a function, and no generator`);
  }
  if (erase !== undefined && !isPlainFunction(erase)) throw invalid("erase must be a function, and no generator");
  if (onProgress !== undefined && !isPlainFunction(onProgress)) throw invalid("onProgress must be a function");
  if (!["start", "oldest"].includes(from)) {
    throw invalid(`from must be "start" or "oldest", but is ${JSON.stringify(from)}`);
  }
  if (!["stop", "set-aside"].includes(badEvents)) {
    throw invalid(`badEvents must be "stop" or "set-aside", but is ${JSON.stringify(badEvents)}`);
  }
  if (typeof hashCode !== "boolean") {
    throw invalid(`hashCode must be true or false, but is ${JSON.stringify(hashCode)}`);
  }
  if (timeoutMs !== undefined && !(Number.isInteger(timeoutMs) && timeoutMs >= 1 && timeoutMs <= TIMEOUT_MS_MAX)) {
    throw invalid(`timeoutMs must be a whole number from 1 to ${TIMEOUT_MS_MAX}, but is ${JSON.stringify(timeoutMs)}`);
  }
  checkSchema(schema);
  const items = structuredClone(itemsOf(query).map(withoutCopiedTag));
  if (matchesWholeStream(items)) items.push(ALL_EVENTS);
  const common = { name, version, query: items, schema, erase, from, badEvents, hashCode, timeoutMs, onProgress };
  return applyBatch ? { ...common, applyBatch } : { ...common, apply };
}

export function definitionFor<Db>(checked: Checked<Db>, { connection, declarations }: Client): Definition<Db> {
  const defaultMs = Math.min(Math.max(DEFAULT_TIMEOUT_MS, connection.timeoutMs), TIMEOUT_MS_MAX);
  return { ...checked, query: declarations.expand(checked.query), timeoutMs: checked.timeoutMs ?? defaultMs };
}

/** `namespace` stands for the prefix that a token puts before the name of the stream, and is empty without one. */
export function identify<Db>(definition: Definition<Db>, client: Client, namespace: string): Identity {
  const { name, version, query, schema, apply, applyBatch, erase, from, badEvents } = definition;
  const { basin, stream, lost = "error", codeVersion = "" } = client.options;
  const plainPrefix = `leat_${hashOf(basin, stream).slice(0, 12)}_`;
  const prefix = namespace ? `leat_${hashOf(basin, stream, namespace).slice(0, 12)}_` : plainPrefix;
  const label = hashOf(name, String(version));
  const owner = hashOf(name).slice(0, 12);
  const declared = client.declarations.identityOf(query);
  const code = definition.hashCode ? hashOf(hashCode(applyBatch ?? apply), hashCode(erase)) : "";
  const casts = definition.hashCode ? declared.code : "";
  const settings = [codeVersion, lost, from, badEvents];
  const whole = hashOf(basin, stream, namespace, label, query, schema, code, declared.types, casts, settings);
  const family = familyOf(prefix, name, version);
  // Tables from 0.1.5 lack the namespace in their prefix, and can have the rows of tenants.
  const prefixes = [...new Set([prefix, plainPrefix])];
  const place = family + whole.slice(LABEL_CHARACTERS);
  const viewId = sha256Of([basin, stream, namespace, name].join("\0"));
  const versionId = sha256Of(String(version));
  const viewPrefix = prefix + readable(`${name}_`);
  return { place, prefixes, prefix, viewPrefix, family, owner, viewId, versionId, label, code };
}

/** How the places of a view with this name and version begin. */
export function familyOf(prefix: string, name: string, version: number | string): string {
  return `${prefix}${readable(`${name}_${version}`)}_${hashOf(name, String(version)).slice(0, LABEL_CHARACTERS)}`;
}

/** The form that a text has in the name of a place. */
export function readable(text: string): string {
  return text
    .toLowerCase()
    .replace(/[^a-z\d]+/g, "_")
    .slice(0, READABLE_CHARACTERS_MAX);
}

/** Whether the user's query is one for all events. */
export function asksForAll(query: Query): boolean {
  return query.some(({ types }) => types?.[0] === ALL_EVENTS.types[0]);
}

/** How messages begin. */
export function titleOf({ name }: { name: string }): string {
  return `The view ${JSON.stringify(name)}`;
}

function hashOf(...parts: unknown[]): string {
  return hash(JSON.stringify(parts));
}

function sha256Of(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}

function isPlainFunction(value: unknown): boolean {
  return typeof value === "function" && !value.constructor.name.endsWith("GeneratorFunction");
}
