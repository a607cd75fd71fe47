// Converts events and queries between the form in the user's code and the stored form.
//
// Stored events never change, while an application renames its types and changes their data. Inside the client,
// everything has the stored form. A new event is validated and converted once on its way in, and a stored event is
// upcast and validated just before the user's code gets it. A query gets all stored names of its types, or an append
// condition would miss the events under a former name.
//
// During a rolling deployment, an old process can read what a new one has written. A version that it cannot convert
// fails with `unknown_version`, and data that breaks its schema with `bad_event`. See "Declared events" in
// docs/design/clients.md.

import { hashCode } from "../common/code-hash.js";
import type { NewEvent, Options, Query, QueryItem } from "../common/types.js";
import type { Warnings } from "../common/warnings.js";
import { hasCode, LeatError, withAdvice } from "../errors.js";
import { declaredJsonOf } from "./base64-json.js";
import { COMMAND_KEYS, COMMAND_PREFIX, commandTagOf, NO_COMMAND, notePresumedTag } from "./command-tag.js";
import { presumedTag, unmark, withClearLastTag } from "./command-tag.js";
import { canonicalData, checkData, checkFields, checkResult, copyOf, isPlainData, pathText } from "./data.js";
import type { DeclaredEvents, EventType, SchemaIssue } from "./define.js";
import { withDueAt, withStoredDueTime } from "./due-time.js";
import { isReference, withOrigin, withUnreadableData } from "./feed.js";
import { isBare } from "./found.js";
import type { Found } from "./found.js";
import { itemsOf } from "./queries.js";
import { hashSchema } from "./schema-hash.js";
import { formOf, parse, varies } from "./schema-output.js";
import { findStrippedField } from "./stripped-fields.js";

/** The key of the metadata that has the version of an event, unless that is 1. */
export const VERSION_KEY = "client-event-version";

const TESTED_FORMS_MAX = 1_000;

/** The declarations of one client. The option `undeclared` says whether types without one are an error. */
export class Declarations {
  readonly #types: readonly EventType[];
  /** Finds a type by its name in the code, or by any of its stored names. */
  readonly #byName = new Map<string, EventType>();
  readonly #warnings: Warnings;
  readonly #undeclared: "error" | "deliver";
  /** The types and fields of the stored events whose output was found not to vary. */
  readonly #testedForms = new Set<string>();

  constructor(
    events: Pick<DeclaredEvents, "declared"> | undefined,
    warnings: Warnings,
    undeclared?: Options["undeclared"],
  ) {
    if (events !== undefined && !Array.isArray(events?.declared)) {
      throw new TypeError("The option events must be the result of defineEvents.");
    }
    if (undeclared !== undefined && undeclared !== "error" && undeclared !== "deliver") {
      throw new TypeError(`undeclared must be "error" or "deliver", but is ${JSON.stringify(undeclared)}.`);
    }
    if (undeclared === "error" && !events) throw new TypeError('undeclared: "error" needs the option events.');
    this.#undeclared = undeclared ?? (events ? "error" : "deliver");
    this.#types = events?.declared.toSorted((one, other) => (one.name < other.name ? -1 : 1)) ?? [];
    this.#warnings = warnings;
    for (const type of this.#types) {
      for (const name of [type.name, ...type.storedAs]) this.#byName.set(name, type);
    }
  }

  has(name: string): boolean {
    return this.#byName.has(name);
  }

  /** Returns the name that the user's code has for a stored type name. */
  nameOf(storedName: string): string {
    return this.#byName.get(storedName)?.name ?? storedName;
  }

  /** Replaces any name of a type with all its stored names. Leat checks a query that is malformed. */
  expand(query: Query): Query {
    return Array.isArray(query) && query.some(this.needsNames) ? query.map(this.expandItem) : query;
  }

  /**
   * Fingerprints the types that a query can match, so that states and views are rebuilt when those change. `types`
   * covers names and versions, and `code` covers schemas, upcasters and downcasters.
   */
  identityOf(query: Query): { types: string; code: string } {
    const matched = this.#matching(query);
    const types = matched.map((type) => JSON.stringify(signatureOf(type)));
    const casts = matched.flatMap(({ upcast, downcast }) => Object.values({ ...upcast, ...downcast }));
    const schemas = matched.flatMap(schemasOf).map((schema) => `schema ${hashSchema(schema)}`);
    // The result of a client that delivers undeclared events can contain some.
    const isOpen = itemsOf(query).some((item) => !item.types?.length || !item.types.every((name) => this.has(name)));
    if (isOpen && this.#undeclared === "error") types.push("no others");
    return { types: types.join(), code: [...schemas, ...casts.map(hashCode)].join() };
  }

  /** Describes the types that a query can match. */
  signaturesOf(query: Query): Signature[] {
    return this.#matching(query).map(signatureOf);
  }

  #matching(query: Query): EventType[] {
    const canMatch = (type: EventType, { types }: QueryItem) =>
      !types?.length || types.some((name) => this.#byName.get(name) === type);
    return this.#types.filter((type) => itemsOf(query).some((item) => canMatch(type, item)));
  }

  /** Checks a new event, and returns its stored form. */
  encode(event: NewEvent): NewEvent {
    if (typeof event !== "object" || event === null) throw new TypeError("An event must be an object with a type.");
    checkFields(event);
    checkData(event);
    const type = this.#byName.get(event.type);
    if (!type && this.#undeclared !== "error") return withStoredDueTime(event);
    const refusal = (fault: string) =>
      new TypeError(`The new event ${JSON.stringify(event.type)} ${fault}, so nothing was stored.`);
    if (!type) {
      const { message } = refusal("has a type that the option events does not declare");
      throw new TypeError(`${message} Declare it, or give the client the option undeclared: "deliver".`);
    }
    if (event.type !== type.name) throw refusal(`must have its name in the code, ${JSON.stringify(type.name)}`);
    if (type.schema && event.data_base64 !== undefined) throw refusal("has data_base64, which no schema can check");
    // The schema gets what readers will get, and may change it.
    const parsed = parse(type, copyOf(event.data));
    if (parsed.fault !== undefined) throw withIssues(refusal(parsed.fault), parsed.issues);
    if (varies(type, event.data)) {
      const { message } = refusal("gets a random value or the time from its schema, and each read would get another");
      throw new TypeError(`${message} Put that value into the data, or compute it outside of the schema.`);
    }
    const stripped = findStrippedField(type, event.data, parsed.value);
    if (stripped) {
      const { message } = refusal(`has the field ${pathText(stripped)}, which its schema strips`);
      throw new TypeError(`${message} Leat would keep it, but no read would show it. Leave it out, or declare it.`);
    }
    const tags = type.tags ? type.tags(parsed.value) : [];
    if (!Array.isArray(tags)) throw refusal("gets no array from the function tags of its declaration");
    if (!Array.isArray(event.tags ?? [])) throw refusal("has tags that are no array");
    const metadata = without(event.metadata, VERSION_KEY);
    const timed = withStoredDueTime(event, () => type.dueAt?.(parsed.value));
    return withClearLastTag({
      ...without(timed, "commandId"),
      type: type.storedAs[0]!,
      tags: [...new Set([...tags, ...(event.tags ?? [])])],
      metadata: type.version > 1 ? { ...metadata, [VERSION_KEY]: String(type.version) } : metadata,
    });
  }

  /**
   * Removes the client's command metadata from an event that Leat has sent. A declared event keeps it until `decode`.
   */
  unmark(event: NewEvent): void {
    if (!this.#byName.has(event.type)) unmark(event);
  }

  /** Returns a stored event as the code knows it. It does not change the stored one. */
  decode(found: Found): Found {
    const stored = withDueAt(withOrigin(found));
    const type = this.#typeOf(stored);
    if (!type) return this.#passUndeclared(stored);
    const event: Found & { commandId?: string } = { ...without(stored, "metadata"), type: type.name };
    const commandTag = commandTagOf(stored);
    if (commandTag !== undefined) {
      if (commandTag !== NO_COMMAND) event.commandId = commandTag.slice(COMMAND_PREFIX.length);
      event.tags = stored.tags.filter((tag) => tag !== commandTag);
    } else if (presumedTag(stored) !== undefined) {
      const fact = `${titleOf(stored)} has a last tag that looks like that of a command.`;
      this.#warnings.once("last tag", `${fact} Once the event is erased, it will show that tag as its commandId.`);
    }
    const metadata = without(stored.metadata, VERSION_KEY, ...(commandTag === undefined ? [] : COMMAND_KEYS));
    if (Object.keys(metadata).length > 0) event.metadata = metadata;
    if (isBare(stored)) return event;
    const data = cast(type, stored);
    if (data !== undefined) delete event.data_base64;
    this.#checkTags(type, stored, data);
    this.#checkOutput(type, stored, data);
    const parsed = parse(type, data);
    if (parsed.fault !== undefined) {
      throw withIssues(badEvent(stored, parsed.fault + describeCast(type, stored)), parsed.issues);
    }
    if (parsed.value !== undefined) event.data = parsed.value;
    else delete event.data;
    return event;
  }

  /** Returns a stored event for a model, view or reaction, whose code fails if it reads the data of a reference. */
  decodeForApply(found: Found): Found {
    const event = this.decode(found);
    return isReference(found) ? withUnreadableData(event) : event;
  }

  /**
   * Whether a new event of a declared type repeats a stored one, which another release may have written. Both are in
   * their stored form. The tags of the declaration do not count, because that release may have had others.
   */
  isRepeat(decided: NewEvent, stored: Found): boolean {
    const type = this.#typeOf(stored);
    if (!type || type !== this.#byName.get(decided.type)) return false;
    const output = parse(type, copyOf(decided.data));
    if (output.fault !== undefined) return false;
    const given = type.tags?.(output.value) ?? [];
    const hasTags = (decided.tags ?? []).every((tag) => given.includes(tag) || stored.tags.includes(tag));
    const hasNoOthers = type.tags !== undefined || stored.tags.every((tag) => decided.tags?.includes(tag));
    if (!hasTags || !hasNoOthers) return false;
    if (stored.erased) return mayBeSameEntity(decided.tags ?? [], stored.tags);
    const data = cast(type, stored);
    if (canonicalData({ ...stored, data }) === canonicalData(decided)) return true;
    // A field that has got a default since then is equal only in the output.
    const storedOutput = type.schema && parse(type, data);
    if (!storedOutput || storedOutput.fault !== undefined) return false;
    const outputs = [output.value, storedOutput.value];
    return outputs.every(isPlainData) && new Set(outputs.map((value) => canonicalData({ data: value }))).size === 1;
  }

  /** Adds to a refusal of Leat that a token or link may lack one of the stored names in these queries. */
  explainDenial(error: unknown, query: Query): unknown {
    if (!hasCode(error, "permission_denied") || !Array.isArray(query)) return error;
    const types = query.flatMap((item) => item?.types ?? []).map((name) => this.#byName.get(name));
    const renamed = types.find((type) => type && hasOtherNames(type));
    if (!renamed) return error;
    const fact = `The type ${JSON.stringify(renamed.name)} is stored as ${JSON.stringify(renamed.storedAs)}.`;
    return withAdvice(error as LeatError, `${fact} A token or link that names types needs all these names.`);
  }

  readonly needsNames = (item: QueryItem): boolean =>
    Array.isArray(item?.types) && item.types.some((name) => hasOtherNames(this.#byName.get(name)));

  /** Gives an item all stored names of its types. They are sorted, so that reordering `storedAs` changes no query. */
  readonly expandItem = (item: QueryItem): QueryItem => {
    if (!this.needsNames(item)) return item;
    const names = item.types!.flatMap((name) => this.#byName.get(name)?.storedAs.toSorted() ?? name);
    return { ...item, types: [...new Set(names)] };
  };

  #typeOf(stored: Found): EventType | undefined {
    const type = this.#byName.get(stored.type);
    if (!type || type.storedAs.includes(stored.type)) return type;
    throw badEvent(stored, "has a name that its declaration lacks in storedAs");
  }

  /**
   * Applies the option `undeclared` to an event without a declaration. A record without a type, such as an event of a
   * feed itself, cannot be declared, and always passes.
   */
  #passUndeclared(stored: Found): Found {
    notePresumedTag(stored);
    if (this.#undeclared === "deliver" || !stored.type) return stored;
    const fact = `${titleOf(stored)} has a type that this release does not declare.`;
    const remedy = 'Deploy a release that declares it. If your code expects such events, pass undeclared: "deliver".';
    throw new LeatError("unknown_version", `${fact} ${remedy}`, { position: stored.position });
  }

  /** Throws if the schema gives a stored event a random value or the current time, as for a field that it lacks. */
  #checkOutput(type: EventType, stored: Found, data: unknown): void {
    if (!type.schema) return;
    const form = `${type.name} ${formOf(data)}`;
    if (this.#testedForms.has(form)) return;
    if (varies(type, data)) {
      const fact = "gets a random value or the time from its schema, so each read would get another.";
      throw badEvent(stored, `${fact} Make that field optional, or give it a constant default`);
    }
    if (this.#testedForms.size >= TESTED_FORMS_MAX) this.#testedForms.clear();
    this.#testedForms.add(form);
  }

  /**
   * Warns if a stored event lacks a tag that its declaration would give it now. The user's function `tags` gets a copy
   * of the data, because it may change that, as `sort` does.
   */
  #checkTags(type: EventType, event: Found, data: unknown): void {
    const { name, tags } = type;
    if (!tags) return;
    const output = parse(type, copyOf(data));
    try {
      if (output.fault !== undefined || tags(output.value).every((tag) => event.tags.includes(tag))) return;
    } catch {
      // An older event can lack the field of a newer tag.
    }
    const fact = `The event at position ${event.position} lacks a tag that the type ${JSON.stringify(name)} now gets.`;
    this.#warnings.once(`missing tag of ${name}`, `${fact} Stored tags never change, so queries by that tag miss it.`);
  }
}

/** Returns a copy of the stored data in the version that the declaration writes. */
function cast({ schema, version, versionSchemas, upcast, downcast }: EventType, stored: Found): unknown {
  const text = stored.metadata?.[VERSION_KEY] ?? "1";
  const isNumber = /^[1-9]\d*$/.test(text);
  const storedVersion = Number(text);
  const [casts, step] = storedVersion < version ? [upcast, 1] : [downcast, -1];
  if (!isNumber || (storedVersion !== version && !casts[storedVersion])) {
    const remedy =
      step > 0 ? "Add an upcaster for it." : "A later release has written it: deploy that, or add a downcast.";
    const fact = `has ${isNumber ? `the version ${text}` : "a version"}, which this release does not know`;
    throw new LeatError("unknown_version", `${titleOf(stored)} ${fact}. ${remedy}`, { position: stored.position });
  }
  let data = copyOf(stored.data);
  if (stored.data_base64 && (schema || storedVersion !== version)) {
    data = declaredJsonOf(stored.data_base64);
    if (data === undefined) throw badEvent(stored, "has bytes that are no JSON, which no schema or upcaster can read");
  }
  for (let from = storedVersion; from !== version; from += step) {
    checkVersion(versionSchemas?.[from], from, stored, data);
    try {
      const result = casts[from]!(data);
      if (result === undefined && data !== undefined) throw new TypeError("It has returned nothing.");
      checkResult(result);
      data = copyOf(result);
    } catch (cause) {
      const name = `${step > 0 ? "upcast" : "downcast"}[${from}]`;
      throw badEvent(stored, `fails in ${name}, which has thrown or has returned no JSON`, { cause });
    }
  }
  return data;
}

/** Names the upcast or downcast for an error message, because the fault may lie there and not in the stored event. */
function describeCast({ version }: EventType, stored: Found): string {
  const storedVersion = Number(stored.metadata?.[VERSION_KEY] ?? 1);
  if (storedVersion === version) return "";
  return `, after the ${storedVersion < version ? "upcast" : "downcast"} from version ${storedVersion} to ${version}`;
}

/** Checks the data that a cast will get, if its version has a schema. That gets a copy, because it may change it. */
function checkVersion(schema: EventType["schema"], version: number, stored: Found, data: unknown): void {
  const parsed = schema && parse({ schema }, copyOf(data));
  if (parsed?.fault === undefined) return;
  throw withIssues(badEvent(stored, `in version ${version} ${parsed.fault}`), parsed.issues);
}

function schemasOf({ schema, versionSchemas = {} }: EventType): EventType["schema"][] {
  return [schema, ...Object.values(versionSchemas)];
}

/**
 * Whether one list of tags includes the other. Only its tags say whose an erased event was, and another release of the
 * application can have given it more of them, or fewer.
 */
function mayBeSameEntity(decided: readonly string[], stored: readonly string[]): boolean {
  return decided.every((tag) => stored.includes(tag)) || stored.every((tag) => decided.includes(tag));
}

function hasOtherNames(type: EventType | undefined): boolean {
  return type !== undefined && type.storedAs.some((name) => name !== type.name);
}

function badEvent(stored: Found, fault: string, details: { cause?: unknown } = {}): LeatError {
  return new LeatError("bad_event", `${titleOf(stored)} ${fault}.`, { ...details, position: stored.position });
}

function titleOf({ type, position }: Found): string {
  return `The event ${JSON.stringify(type)} at position ${position}`;
}

/** Attaches the issues that a schema has found to an error. The field is not enumerable, so logs do not show it. */
function withIssues(error: Error, issues: readonly SchemaIssue[] | undefined): Error {
  return Object.defineProperty(error, "issues", { value: issues });
}

function without<Fields extends object>(object: Fields | undefined, ...names: string[]): Fields {
  return Object.fromEntries(Object.entries(object ?? {}).filter(([name]) => !names.includes(name))) as Fields;
}

/** The part of a declaration that is the same in each bundle and language. */
export type Signature = [name: string, version: number, storedAs: string[]];

function signatureOf({ name, version, storedAs }: EventType): Signature {
  return [name, version, storedAs.toSorted()];
}
