// Checks models, converts their states to JSON, and derives their conditions.

import type { Fold, NewEvent, Query, QueryItem } from "./types.js";

/** Leat allows 512 bytes, and the client adds its options to the name. */
const NAME_BYTES_MAX = 480;
/** The sum of all tolerances that Leat allows in a condition. */
const TOLERATED_MAX = 1_000;

export type AnyModel = Fold<unknown, string, unknown>;
/** An item of a condition, which fails if more than `tolerate` events match it. */
export type ConditionItem = QueryItem & { tolerate?: number };

/**
 * A model of a resource with a fixed number of units, such as the seats of a show. Each event that matches `uses` takes one unit.
 * The state is the number of units that are left. A decision may only ask whether that is enough.
 */
export function capacity<const Type extends string = never>(uses: QueryItem<Type>, units: number): Fold<number, Type, unknown> {
  if (!Number.isSafeInteger(units) || units < 0) throw new TypeError(`A capacity must be a whole number of at least 0, but is ${units}.`);
  const decode = (used: unknown) => {
    if (typeof used !== "number") throw new TypeError("The state of a capacity must be a number.");
    return units - used;
  };
  return {
    name: "leat-used-units",
    query: [uses],
    initial: units,
    apply: (left) => left - 1,
    counts: { uses, left: (left) => left },
    // The used units are saved, so a saved state stays right when the capacity changes.
    codec: { encode: (left) => units - left, decode },
  };
}

export function isModel(value: unknown): boolean {
  return typeof (value as Partial<AnyModel> | undefined)?.apply === "function" && typeof value === "object";
}

export function checkModel(value: unknown, what = "A model"): AnyModel {
  if (!isModel(value)) throw new TypeError(`${what} must be an object with name, query, initial and the function apply.`);
  const model = value as AnyModel;
  const { name, query, conflictsWith = query, counts, codec } = model;
  if (typeof name !== "string" || name === "" || new Blob([name]).size > NAME_BYTES_MAX) {
    throw new TypeError(`The name of a model must have 1 to ${NAME_BYTES_MAX} bytes, but is ${JSON.stringify(name)}.`);
  }
  const invalid = (rule: string) => new TypeError(`In the model ${JSON.stringify(name)}, ${rule}.`);
  if (!isQuery(query)) throw invalid("query must be an array of items with types and tags");
  if (!isQuery(conflictsWith)) throw invalid("conflictsWith must be an array of items with types and tags");
  if (codec && (typeof codec.encode !== "function" || typeof codec.decode !== "function")) throw invalid("codec must have the functions encode and decode");
  if (counts) {
    if (!isItem(counts.uses) || typeof counts.left !== "function") throw invalid("counts must have the item uses and the function left");
    const hasUses = (items: Query) => itemsOf(items).some((item) => isSameItem(item, counts.uses));
    if (!hasUses(query) || !hasUses(conflictsWith)) throw invalid("counts.uses must be an item of query, and of conflictsWith if that is set");
  }
  return model;
}

/** Throws unless the state is the same after the way through JSON. */
export function encodeState({ name, codec }: AnyModel, state: unknown): string {
  function check(this: Record<string, unknown>, field: string, value: unknown): unknown {
    // `value` is the result of `toJSON`, which hides a `Date`.
    const original = this[field];
    if (original === value && isJson(value)) return value;
    const kind = typeof original === "object" ? `an instance of ${original?.constructor?.name ?? "no class"}` : describe(original);
    const place = field === "" ? `is ${kind}` : `has ${kind} in the field ${JSON.stringify(field)}`;
    const remedy = codec ? "codec.encode must return plain JSON." : "initial and the result of apply must be plain JSON, unless the model has a codec.";
    throw new TypeError(`The state of the model ${JSON.stringify(name)} ${place}, which does not survive JSON. ${remedy}`);
  }
  return JSON.stringify(codec ? codec.encode(state) : state, check);
}

export function decodeState({ codec }: AnyModel, json: string): unknown {
  const value: unknown = JSON.parse(json);
  return codec ? codec.decode(value) : value;
}

/** The items of a model's condition, which tolerate nothing. */
export function strictItems({ query, conflictsWith = query }: AnyModel): Query {
  return itemsOf(conflictsWith);
}

/** The items of the condition for events that were decided on these states. A counted item tolerates the units that the events leave. */
export function tolerantItems(states: readonly { model: AnyModel; state(): unknown }[], events: readonly NewEvent[]): ConditionItem[] {
  const spares = states.flatMap((folded) => {
    const { model } = folded;
    const spare = spareUnits(model, () => folded.state(), events);
    return strictItems(model).map((item) => ({ item, spare: model.counts && isSameItem(item, model.counts.uses) ? spare : 0 }));
  });
  const share = Math.floor(TOLERATED_MAX / spares.filter(({ spare }) => spare > 0).length);
  return spares.map(({ item, spare }) => (spare > 0 ? { ...item, tolerate: Math.min(spare, share) } : item));
}

export function matches({ types, tags }: QueryItem, event: NewEvent): boolean {
  const hasType = !types?.length || types.includes(event.type);
  return hasType && (tags ?? []).every((tag) => event.tags?.includes(tag));
}

/** Whether no event can fail to match. */
export function matchesEverything(query: Query): boolean {
  return itemsOf(query).some((item) => !item?.types?.length && !item?.tags?.length);
}

/** A text that is equal for queries that differ only in order and repeats. */
export function canonicalQuery(query: Query): string {
  return JSON.stringify([...new Set(itemsOf(query).map(canonicalItem))].sort());
}

/** The units that others may take before these events. Events that take none may depend on the exact count, so they leave none. */
function spareUnits({ name, counts }: AnyModel, state: () => unknown, events: readonly NewEvent[]): number {
  if (!counts) return 0;
  const taken = events.filter((event) => matches(counts.uses, event)).length;
  if (taken === 0) return 0;
  const left = counts.left(state());
  if (typeof left !== "number" || Number.isNaN(left)) {
    throw new TypeError(`In the model ${JSON.stringify(name)}, counts.left must return a number, but has returned ${describe(left)}.`);
  }
  return Math.max(Math.floor(left) - taken, 0);
}

/** The items of a query, in a form that can be joined with others. A query without items matches every event. */
function itemsOf(query: Query): Query {
  return query.length > 0 ? query : [{}];
}

function isQuery(query: unknown): boolean {
  return Array.isArray(query) && query.every(isItem);
}

/** Leat checks the rest. */
function isItem(item: unknown): boolean {
  if (typeof item !== "object" || item === null || Array.isArray(item) || "tolerate" in item) return false;
  const { types = [], tags = [] } = item as QueryItem;
  return Array.isArray(types) && Array.isArray(tags);
}

function isSameItem(one: QueryItem, other: QueryItem): boolean {
  return canonicalItem(one) === canonicalItem(other);
}

function canonicalItem({ types, tags }: QueryItem): string {
  return JSON.stringify([types, tags].map((terms) => [...new Set(terms)].sort()));
}

/** Whether JSON keeps the value, apart from its fields. */
function isJson(value: unknown): boolean {
  if (value === null || typeof value === "string" || typeof value === "boolean") return true;
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value !== "object") return false;
  // Test runners have several copies of `Object`, so the name of the class is compared.
  const className: unknown = Object.getPrototypeOf(value)?.constructor?.name;
  return className === (Array.isArray(value) ? "Array" : "Object");
}

function describe(value: unknown): string {
  return value === undefined || typeof value === "number" ? String(value) : `a ${typeof value}`;
}
