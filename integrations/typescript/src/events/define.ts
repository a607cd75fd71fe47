// Declares the types of events: their schemas, tags, versions and stored names.

import type { FieldOf } from "../common/narrowing.js";
import type { AnyEvent, DueTime } from "../common/types.js";
import { checkOptions } from "../errors.js";

const FIELDS = ["schema", "tags", "dueAt", "version", "versionSchemas", "upcast", "downcast", "storedAs"];

/** A schema of Zod, Valibot, ArkType or any other library that follows https://standardschema.dev. */
export type StandardSchema<Input = unknown, Output = Input> = {
  readonly "~standard": {
    readonly validate: (value: unknown) => SchemaResult<Output> | Promise<SchemaResult<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
};

type SchemaResult<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly SchemaIssue[] };

export type SchemaIssue = {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
};

// eslint-disable-next-line @typescript-eslint/no-explicit-any -- No schema describes this data, so the user may.
type Unchecked = any;

type DataOf<Schema, Side extends "input" | "output", Otherwise> = Schema extends StandardSchema
  ? NonNullable<Schema["~standard"]["types"]>[Side]
  : Otherwise;

/** For each version, a function that takes its stored data, and returns that of the neighbouring version. */
export type Casts = { readonly [version: number]: (data: Unchecked) => unknown };

/** A tuple of this length, with which the compiler can count. */
type Tuple<Length, Items extends unknown[] = []> = `${Items["length"]}` extends `${Length & (number | string)}`
  ? Items
  : Tuple<Length, [...Items, unknown]>;

type Neighbours<Version> = {
  next: [...Tuple<Version>, unknown]["length"];
  previous: Tuple<Version> extends [unknown, ...infer Rest] ? Rest["length"] : never;
};

/** The stored data of a version. `Versions` has no gap, so a neighbour that it lacks is the version of `Schema`. */
type StoredData<Schema, Versions, Version> = DataOf<
  Version extends keyof Versions ? Versions[Version] : Schema,
  "input",
  unknown
>;

/** Casts whose arguments and results follow from the schemas in `Versions`, as far as there are any. */
type TypedCasts<Schema, Versions, Target extends "next" | "previous"> = undefined extends Versions
  ? Casts
  : Casts & {
      readonly [Version in keyof Versions]?: (
        data: StoredData<Schema, Versions, Version>,
      ) => StoredData<Schema, Versions, Neighbours<Version>[Target]>;
    };

/** What `defineEvents` takes for one type of event. `Versions` is the type of its `versionSchemas`. */
export type EventDeclaration<Schema = unknown, Versions = undefined> = {
  /**
   * Checks the data of each new and stored event. Its input is stored, and your code and `tags` get its output.
   *
   * It must be synchronous, and must accept its input after the way through JSON. The client refuses a new or stored
   * event to which the schema adds the time or a random value, but cannot notice a constant such as
   * `.default(Date.now())`.
   *
   * An error names the field but not its value. The messages of the schema are in its field `issues`, which logs do not
   * show.
   */
  schema?: Schema & StandardSchema;
  /** Returns the tags that each new event of this type gets. */
  tags?: (data: DataOf<Schema, "output", Unchecked>) => readonly string[];
  /** Returns the time at which a new event of this type is due, unless it has its own `dueAt`. */
  dueAt?: (data: DataOf<Schema, "output", Unchecked>) => DueTime | undefined;
  /** The version that the client writes, and that `schema` describes. Default: 1. */
  version?: number;
  /**
   * The schemas of other versions, which must adjoin `version` without a gap. The compiler checks upcasters and
   * downcasters with them, and the client checks the data before each cast. A cast still gets the stored data, without
   * the defaults and transforms of the schema.
   */
  versionSchemas?: Versions & { readonly [version: number]: StandardSchema };
  /** `upcast[n]` turns the stored data of version n into that of version n + 1. */
  upcast?: TypedCasts<Schema, Versions, "next">;
  /** `downcast[n]` turns version n into n - 1, so that this release can read what the next one writes. */
  downcast?: TypedCasts<Schema, Versions, "previous">;
  /** The names in the stream, of which the first is written. Default: the name in the code. */
  storedAs?: readonly string[];
};

type AnyDeclaration = EventDeclaration<unknown, unknown>;

/** The compiler infers one type parameter from each mapped type. */
type WithVersions<Schemas, Versions> = {
  [Name in keyof Schemas]: EventDeclaration<Schemas[Name], FieldOf<Versions, Name>>;
} & { [Name in keyof Versions]: { versionSchemas?: Versions[Name] } };

/** A declaration that has been checked, and has its defaults. */
export type EventType = Required<Omit<AnyDeclaration, "schema" | "tags" | "dueAt" | "versionSchemas">> &
  Pick<AnyDeclaration, "schema" | "tags" | "dueAt" | "versionSchemas"> & { name: string };

/** The option `events` of a client, which then reads events of the type `E`, and writes those of the type `In`. */
export type DeclaredEvents<E extends AnyEvent = AnyEvent, In extends AnyEvent = E, OnErased = never> = {
  readonly declared: readonly EventType[];
  /** Exists only for the compiler. Without `erased`, it would infer `"deliver"` from the option `erased: "skip"`. */
  readonly "~types"?: { read: E; written: In; erased: OnErased };
};

/** The events that a client with these declarations reads, for `Model`, `Reactions` and `view`. */
export type EventOf<Events extends DeclaredEvents> = NonNullable<Events["~types"]>["read"];

/** The events that a client with these declarations writes. */
export type NewEventOf<Events extends DeclaredEvents> = NonNullable<Events["~types"]>["written"];

type WithData<Data> = undefined extends Data ? { data?: Data } : { data: Data };

/** Only a type without a schema can have bytes. */
type WithBytes<Schema> = Schema extends StandardSchema ? unknown : { data_base64?: string };

type Read<Schemas> = {
  [Name in keyof Schemas & string]: {
    type: Name;
    data: DataOf<Schemas[Name], "output", unknown>;
    /** The `commandId` of the command that has stored the event, if it had one. */
    commandId?: string;
  } & WithBytes<Schemas[Name]>;
}[keyof Schemas & string];

type Written<Schemas> = {
  [Name in keyof Schemas & string]: { type: Name } & WithData<DataOf<Schemas[Name], "input", unknown>> &
    WithBytes<Schemas[Name]>;
}[keyof Schemas & string];

/**
 * Declares types of events, for the option `events` of a client. The client checks each new event and gives it its
 * tags. It upcasts and checks each stored event before your code gets it.
 *
 * @example
 * const events = defineEvents({
 *   deposited: {
 *     schema: z.object({ wallet: z.string(), cents: z.int() }),
 *     tags: ({ wallet }) => [`wallet:${wallet}`],
 *     version: 2,
 *     upcast: { 1: ({ wallet, euros }) => ({ wallet, cents: 100 * euros }) },
 *   },
 * });
 * const bank = new EventStream({ url, basin, stream, events });
 * @throws {TypeError} if a declaration has an unknown or wrong field, a gap in its versions, or the name of another.
 */
export function defineEvents<Schemas, Names extends string = never>(
  // If all declarations have only functions, the compiler infers nothing for `Schemas`, not even their names.
  declarations: Record<Names, unknown> & { [Name in keyof Schemas]: EventDeclaration<Schemas[Name]> },
): DeclaredEvents<Read<Schemas & Record<Names, unknown>>, Written<Schemas & Record<Names, unknown>>>;
/**
 * Declares types of events, of which some have `versionSchemas`. The compiler checks their upcasters and downcasters.
 *
 * @example
 * const events = defineEvents({
 *   deposited: {
 *     schema: z.object({ cents: z.int() }),
 *     version: 2,
 *     versionSchemas: { 1: z.object({ euros: z.int() }) },
 *     upcast: { 1: ({ euros }) => ({ cents: 100 * euros }) },
 *   },
 * });
 * @throws {TypeError} if a declaration has an unknown or wrong field, a gap in its versions, or the name of another.
 */
export function defineEvents<Schemas, Names extends string = never, Versions = unknown>(
  declarations: Record<Names, unknown> & WithVersions<Schemas, Versions>,
): DeclaredEvents<Read<Schemas & Record<Names, unknown>>, Written<Schemas & Record<Names, unknown>>>;
export function defineEvents(declarations: object): Pick<DeclaredEvents, "declared"> {
  if (typeof declarations !== "object" || declarations === null || Array.isArray(declarations)) {
    throw new TypeError("defineEvents needs an object with a declaration for the name of each type.");
  }
  const entries = Object.entries(declarations) as [string, AnyDeclaration][];
  const declared = entries.map(([name, declaration]) => checkDeclaration(name, declaration));
  const names = declared.flatMap(({ name, storedAs }) => [...new Set([name, ...storedAs])]);
  const shared = names.find((name, index) => names.indexOf(name) < index);
  if (shared !== undefined) {
    throw new TypeError(`The name ${JSON.stringify(shared)} belongs to two types, in the code or in storedAs.`);
  }
  return { declared };
}

function checkDeclaration(name: string, declaration: AnyDeclaration): EventType {
  const title = `The declaration of ${JSON.stringify(name)}`;
  if (isSchema(declaration)) throw new TypeError(`${title} is a schema. Write { schema: … }.`);
  checkOptions(title, declaration, FIELDS);
  const { schema, tags, dueAt, version = 1, upcast = {}, downcast = {}, storedAs = [name] } = declaration;
  const invalid = (rule: string) => new TypeError(`${title} is wrong: ${rule}.`);
  // An import that has not been initialised yet would otherwise switch the check off.
  if ("schema" in declaration && !isSchema(schema)) throw invalid("schema must be a Standard Schema");
  if (schema && isAsynchronous(schema)) throw invalid("schema must not be asynchronous");
  if (tags !== undefined && !isSynchronous(tags)) throw invalid("tags must be a function that returns an array");
  if (dueAt !== undefined && !isSynchronous(dueAt)) throw invalid("dueAt must be a function that returns a time");
  if (!Number.isSafeInteger(version) || version < 1) throw invalid("version must be a whole number of at least 1");
  if (!Array.isArray(storedAs) || storedAs.length === 0 || ![name, ...storedAs].every(isName)) {
    throw invalid("its name and those in the array storedAs must be strings that are not empty");
  }
  if (version === 1 && "1" in Object(upcast)) throw invalid("upcast needs a version above 1, which it leads to");
  if (version in Object(upcast)) {
    throw invalid(`upcast needs the version that a function reads as its key, so the last key is ${version - 1}`);
  }
  if (!isChain(upcast, version, -1)) {
    throw invalid(`upcast needs a synchronous function for each version from its first one to ${version - 1}`);
  }
  if (!isChain(downcast, version, 1)) {
    throw invalid(`downcast needs a synchronous function for each version from ${version + 1} to its last one`);
  }
  const { versionSchemas = {} } = declaration;
  if (typeof versionSchemas !== "object" || versionSchemas === null || isSchema(versionSchemas)) {
    throw invalid("versionSchemas must be an object with a schema for each version, such as { 1: schema }");
  }
  for (const [key, other] of Object.entries(versionSchemas)) {
    const field = `versionSchemas[${key}]`;
    if (!isSchema(other) || isAsynchronous(other)) throw invalid(`${field} must be a synchronous Standard Schema`);
    if (!(key in upcast || key in downcast)) throw invalid(`${field} needs an upcast or downcast for that version`);
    const target = Number(key) + (key in upcast ? 1 : -1);
    if (target !== version && !versionSchemas[target]) throw invalid(`${field} needs versionSchemas[${target}], too`);
  }
  return {
    name,
    schema,
    tags,
    dueAt,
    version,
    versionSchemas: { ...versionSchemas },
    upcast: { ...upcast },
    downcast: { ...downcast },
    storedAs: [...storedAs],
  };
}

/** Whether the versions of the casts lead away from the written one without a gap. */
function isChain(casts: Casts, version: number, step: 1 | -1): boolean {
  if (typeof casts !== "object" || casts === null) return false;
  const versions = Object.keys(casts).map((_key, index) => version + step * (index + 1));
  return versions.every((other) => other >= 1 && isSynchronous(casts[other]));
}

function isSchema(value: unknown): boolean {
  return typeof (value as StandardSchema | undefined)?.["~standard"]?.validate === "function";
}

function isAsynchronous(schema: StandardSchema): boolean {
  return "async" in schema && schema.async === true;
}

function isSynchronous(value: unknown): boolean {
  return Object.prototype.toString.call(value) === "[object Function]";
}

function isName(value: unknown): boolean {
  return typeof value === "string" && value !== "";
}
