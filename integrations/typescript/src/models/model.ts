// Checks models, and defines that of a capacity.

import { utf8 } from "../common/bytes.js";
import { hashCode } from "../common/code-hash.js";
import type { Fold, Query, QueryItem } from "../common/types.js";
import { hasCopiedTag, withoutCopiedTag } from "../events/command-tag.js";
import { isItem, isQuery, isSameItem, itemsOf } from "../events/queries.js";
import type { Declarations } from "../events/stored-form.js";

/** Leat allows 512 bytes, and the client adds a hash to the name. */
const NAME_BYTES_MAX = 480;
const CAPACITY_NAME = "leat-used-units";
const takeUnit = (left: number) => left - 1;

export type AnyModel = Fold<unknown, string, unknown>;

type Capacity<Type extends string> = Fold<number, Type, unknown>;

/**
 * A model of a resource with a fixed number of units, such as the seats of a show. Each event that matches `uses` takes
 * one unit. The state is the number of units that are left. A decision may only ask whether that is enough.
 *
 * The state is saved without a `version`. An erased event still takes its unit, unless the client skips erased events.
 *
 * @example
 * const seats = capacity({ types: ["booked"], tags: ["show:1"] }, 200);
 * @throws {TypeError} unless `units` is a whole number of at least 0.
 */
export function capacity<const Type extends string = never>(uses: QueryItem<Type>, units: number): Capacity<Type>;
/** Takes the arguments in the other order, as all clients do. */
export function capacity<const Type extends string = never>(units: number, uses: QueryItem<Type>): Capacity<Type>;
export function capacity(one: QueryItem | number, other: QueryItem | number): Capacity<string> {
  const [uses, units] = (typeof one === "number" ? [other, one] : [one, other]) as [QueryItem, number];
  if (!Number.isSafeInteger(units) || units < 0) {
    throw new TypeError(`A capacity must be a whole number of at least 0, but is ${units}.`);
  }
  const decode = (used: unknown) => {
    if (typeof used !== "number") throw new TypeError("The state of a capacity must be a number.");
    return units - used;
  };
  return {
    name: CAPACITY_NAME,
    query: [uses],
    initial: units,
    apply: takeUnit,
    counts: { uses, left: (left) => left },
    // The used units are saved, so a saved state stays right when the capacity changes.
    codec: { encode: (left) => units - left, decode },
  };
}

export function isCapacity({ name }: AnyModel): boolean {
  return name === CAPACITY_NAME;
}

/** Whether the model is a capacity, and not a copy of one with the user's own `apply`. */
export function runsNoUserCode(model: AnyModel): boolean {
  return isCapacity(model) && hashCode(model.apply) === hashCode(takeUnit);
}

export function isModel(value: unknown): boolean {
  return typeof (value as Partial<AnyModel> | undefined)?.apply === "function" && typeof value === "object";
}

/** Returns the model, without the tags of commands that were copied into its queries. */
export function checkModel(value: unknown, what = "A model"): AnyModel {
  if (!isModel(value)) {
    throw new TypeError(`${what} must be an object with name, query, initial and the function apply.`);
  }
  const model = value as AnyModel;
  const { name, version, query, conflictsWith = query, counts, codec, erased, from } = model;
  if (typeof name !== "string" || name === "" || utf8(name).length > NAME_BYTES_MAX) {
    throw new TypeError(`The name of a model must have 1 to ${NAME_BYTES_MAX} bytes, but is ${JSON.stringify(name)}.`);
  }
  const invalid = (rule: string) => new TypeError(`In the model ${JSON.stringify(name)}, ${rule}.`);
  if (version !== undefined && (typeof version === "string" ? version === "" : !Number.isFinite(version))) {
    throw invalid("version must be a number, or a string that is not empty");
  }
  if (!isQuery(query)) throw invalid("query must be an array of items with types and tags");
  if (!isQuery(conflictsWith)) throw invalid("conflictsWith must be an array of items with types and tags");
  if (codec && (typeof codec.encode !== "function" || typeof codec.decode !== "function")) {
    throw invalid("codec must have the functions encode and decode");
  }
  if (![undefined, "error", "deliver", "skip"].includes(erased)) {
    throw invalid(`erased must be "error", "deliver" or "skip", but is ${JSON.stringify(erased)}`);
  }
  if (![undefined, "start", "oldest"].includes(from)) {
    throw invalid(`from must be "start" or "oldest", but is ${JSON.stringify(from)}`);
  }
  if (counts) {
    if (!isItem(counts.uses) || typeof counts.left !== "function") {
      throw invalid("counts must have the item uses and the function left");
    }
    const hasUses = (items: Query) => itemsOf(items).some((item) => isSameItem(item, counts.uses));
    if (!hasUses(query) || !hasUses(conflictsWith)) {
      throw invalid("counts.uses must be an item of query, and of conflictsWith if that is set");
    }
  }
  return [...query, ...conflictsWith].some(hasCopiedTag) ? withItems(model, withoutCopiedTag) : model;
}

/** Returns the model with the stored names of the types in its queries. */
export function withStoredNames(model: AnyModel, { needsNames, expandItem }: Declarations): AnyModel {
  const hasOtherNames = model.query.some(needsNames) || model.conflictsWith?.some(needsNames);
  return hasOtherNames ? withItems(model, expandItem) : model;
}

/** Returns a copy of the model in which each item of a query is changed. */
function withItems(model: AnyModel, change: (item: QueryItem) => QueryItem): AnyModel {
  // The model can be an instance of a class. A spread would lose its methods, and they can use private fields.
  const { name, version, query, initial, conflictsWith, counts, codec, erased, from } = model;
  return {
    name,
    version,
    initial,
    codec,
    erased,
    from,
    query: query.map(change),
    conflictsWith: conflictsWith?.map(change),
    counts: counts && { uses: change(counts.uses), left: (state) => counts.left(state) },
    // The identity of the model needs the text of the user's function.
    apply: Object.assign(model.apply.bind(model), { toString: () => String(model.apply) }),
  };
}

/** The items of a model's condition, which tolerate nothing. */
export function strictItems({ query, conflictsWith = query }: AnyModel): Query {
  return itemsOf(conflictsWith);
}
