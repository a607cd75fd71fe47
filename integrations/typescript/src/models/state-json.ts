// Converts the states of models to JSON and back.

import { isBuiltIn } from "../common/built-ins.js";
import { classOf, describe, isJson, isObject, nameInArray } from "../common/json-values.js";
import type { AnyModel } from "./model.js";

type Path = string[];
/** Says that the first path leads to the same object as the second. */
type Alias = [Path, Path];
type Place = { holder: object; field: string };

/**
 * Returns the JSON of `[value, aliases]`, and throws unless the value is plain JSON.
 *
 * JSON would make two objects of one that a state has twice, and `apply` would then change only one of them. So each
 * further place of an object gets `null` and an alias, unless `shared` asks for copies.
 */
export function encodeState(model: AnyModel, state: unknown, shared: "alias" | "copy" = "alias"): string {
  const places = new Map<object, Place>();
  const aliases: Alias[] = [];
  function pathOf(place: Place): Path {
    const outer = places.get(place.holder);
    // Only the holder of the whole value has no place.
    return outer ? [...pathOf(outer), place.field] : [];
  }
  function replace(this: Record<string, unknown>, field: string, value: unknown): unknown {
    // `value` is the result of `toJSON`, which hides a `Date`.
    if (this[field] !== value || !isJson(value)) throw notJson(model, field, describe(this[field]));
    const name = Array.isArray(value) ? nameInArray(value) : undefined;
    if (name !== undefined) throw notJson(model, field, `an array with the key ${JSON.stringify(name)}`);
    if (!isObject(value) || shared === "copy") return value;
    const place = { holder: this, field };
    const first = places.get(value);
    if (first) aliases.push([pathOf(place), pathOf(first)]);
    else places.set(value, place);
    return first ? null : value;
  }
  const json = JSON.stringify(model.codec ? model.codec.encode(state) : state, replace);
  return `[${json},${JSON.stringify(aliases)}]`;
}

export function decodeState({ codec }: AnyModel, json: string): unknown {
  const [value, aliases] = JSON.parse(json) as [unknown, Alias[]];
  for (const [place, first] of aliases) {
    const holder = place.slice(0, -1).reduce(ownField, value);
    Object.defineProperty(holder, place.at(-1)!, { value: first.reduce(ownField, value) });
  }
  return codec ? codec.decode(value) : value;
}

/** Whether the JSON of a state has all of it. Only a codec can lose something. */
export function survives(model: AnyModel, state: unknown, json: string): boolean {
  if (!model.codec) return true;
  const copies = new Map<object, unknown>();
  const isSame = (original: unknown, copy: unknown): boolean => {
    if (typeof original === "function") return typeof copy === "function";
    if (!isObject(original) || !isObject(copy)) return original === copy || Object.is(original, copy);
    if (isBuiltIn(original, "Date")) return isBuiltIn(copy, "Date") && Object.is(original.getTime(), copy.getTime());
    if (copies.has(original)) return copies.get(original) === copy;
    copies.set(original, copy);
    const [parts, copiedParts] = [partsOf(original), partsOf(copy)];
    return parts.length === copiedParts.length && parts.every((part, index) => isSame(part, copiedParts[index]));
  };
  return isSame(state, decodeState(model, json));
}

/** Whether a fold can begin with a copy of the initial state. JSON turns a getter into the value that it has now. */
export function initialSurvives(model: AnyModel): boolean {
  const { initial, codec } = model;
  if (codec) return survives(model, initial, encodeState(model, initial));
  return !isObject(initial) || Object.values(Object.getOwnPropertyDescriptors(initial)).every((field) => !field.get);
}

/** The class and the content of an object. The order of fields does not count, but that of a `Map` or `Set` does. */
function partsOf(object: object): unknown[] {
  const fields = Object.entries(object).filter(([, value]) => value !== undefined);
  fields.sort(([one], [other]) => (one < other ? -1 : 1));
  const entries = isBuiltIn(object, "Map") || isBuiltIn(object, "Set") ? [...object.entries()] : [];
  return [classOf(object), ...fields.flat(), ...entries.flat()];
}

/** A saved state comes from outside, so its paths must not reach a prototype. */
function ownField(holder: unknown, field: string): unknown {
  if (!isObject(holder) || !Object.hasOwn(holder, field)) throw new TypeError("An alias of a state leads nowhere.");
  return Reflect.get(holder, field);
}

function notJson({ name, codec }: AnyModel, field: string, kind: string): TypeError {
  const place = field === "" ? `is ${kind}` : `has ${kind} in the field ${JSON.stringify(field)}`;
  const remedy = codec
    ? "codec.encode must return plain JSON."
    : "initial and the result of apply must be plain JSON, unless the model has a codec.";
  const fact = `The state of the model ${JSON.stringify(name)} ${place}, which does not survive JSON.`;
  return new TypeError(`${fact} ${remedy}`);
}
