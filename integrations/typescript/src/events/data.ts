// Checks and compares the data of events, which travels as JSON.

import { kindOf } from "../common/built-ins.js";
import { fromBase64 } from "../common/bytes.js";
import { describe, nameInArray } from "../common/json-values.js";
import type { AnyEvent } from "../common/types.js";

/** Ends the check of an object that contains itself. Leat allows less. */
const DEPTH_MAX = 500;
const PATH_STEPS_MAX = 10;
const EVENT_FIELDS = ["type", "tags", "data", "data_base64", "id", "metadata", "dueAt"];
const HALF_CHARACTER = /\p{Surrogate}/u;
/** In JSON: an escaped backslash, an escaped pair of surrogates, or a surrogate without its partner. */
const ESCAPES = /\\(?:\\|ud[89ab]..\\ud[c-f]..|(ud[89a-f]..))/gi;

type Loss = { path: PropertyKey[]; what: string };

/** Throws if JSON would lose a part of the data. It allows `toJSON`, and fields that are `undefined`. */
export function checkData({ type, data }: AnyEvent): void {
  const loss = data === undefined ? undefined : findLoss(data, 0);
  if (!loss) return;
  const fact = `The new event ${JSON.stringify(type)} has ${loss.what} in ${pathText(loss.path)}`;
  throw new TypeError(`${fact}, which does not survive JSON, so nothing was stored.`);
}

/** Throws if JSON would lose a part of the input of a command. */
export function checkInput(input: unknown): void {
  const loss = findLoss(input, 0);
  if (!loss) return;
  const fact = `The command has ${loss.what} in ${pathText(loss.path, "input")}`;
  throw new TypeError(`${fact}, which does not survive JSON, so nothing was stored.`);
}

/** Throws if JSON would lose a part of what an upcaster or downcaster has returned. */
export function checkResult(data: unknown): void {
  const loss = data === undefined ? undefined : findLoss(data, 0);
  if (loss) throw new TypeError(`Its result has ${loss.what} in ${pathText(loss.path)}, which is no JSON.`);
}

/** Throws if JSON would lose a field of the event itself, such as a getter of its class. */
export function checkFields(event: AnyEvent): void {
  const stored = Object.keys(event);
  const lost = EVENT_FIELDS.find((name) => !stored.includes(name) && Reflect.get(event, name) !== undefined);
  if (lost === undefined) return;
  const fact = `The new event ${JSON.stringify(event.type)} has ${lost} as a getter or an inherited field`;
  throw new TypeError(`${fact}, which does not survive JSON, so nothing was stored.`);
}

/** Names a place in the data. It hides keys that do not look like fields, because those can be personal. */
export function pathText(path: readonly PropertyKey[], root = "data"): string {
  const steps = path.slice(0, PATH_STEPS_MAX).map((key) => {
    if (typeof key === "number") return `[${key}]`;
    return /^[a-z_]\w*$/i.test(String(key)) ? `.${String(key)}` : "[…]";
  });
  return `${root}${steps.join("")}`;
}

/** Replaces each half of a character in a JSON text with U+FFFD. Other writers can store such halves. */
export function withWholeCharacters(json: string): string {
  return json.includes("\\u") ? json.replace(ESCAPES, (escape, half) => (half ? "\\ufffd" : escape)) : json;
}

/** Whether the value comes back from JSON as it is, apart from fields that are `undefined`. */
export function isPlainData(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return value === undefined || !findLoss(value, 0);
  return (Array.isArray(value) || isPlainObject(value)) && Object.values(value).every(isPlainData);
}

/**
 * A text that is equal for equal data. Leat returns bytes that are JSON as `data`, also if they were sent as
 * `data_base64`.
 */
export function canonicalData({ data, data_base64 }: Omit<AnyEvent, "type">): string {
  const json = JSON.stringify(data);
  if (json !== undefined) return sortedJson(json);
  const bytes = fromBase64(data_base64 ?? "");
  try {
    return sortedJson(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes));
  } catch {
    return `bytes ${bytes.join()}`;
  }
}

export function copyOf(data: unknown): unknown {
  return data === undefined ? undefined : JSON.parse(JSON.stringify(data));
}

function sortedJson(json: string): string {
  const sortFields = (_name: string, value: unknown) => {
    if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
    return Object.fromEntries(Object.entries(value).sort(([one], [other]) => (one < other ? -1 : 1)));
  };
  return JSON.stringify(JSON.parse(json, sortFields));
}

function findLoss(given: unknown, depth: number): Loss | undefined {
  const toJSON = (given as { toJSON?: unknown } | undefined)?.toJSON;
  const value: unknown = typeof toJSON === "function" ? toJSON.call(given) : given;
  const what = value === null && isDate(given) ? "an invalid Date" : lostKindOf(value);
  if (what) return { path: [], what };
  if (typeof value !== "object" || value === null) return undefined;
  if (depth > DEPTH_MAX) return { path: [], what: "an object that contains itself, or is nested too deeply," };
  const isList = Array.isArray(value);
  for (const key of isList ? value.keys() : Object.keys(value)) {
    const field: unknown = Reflect.get(value, key);
    const isMethod = typeof field === "function" && !isPlainObject(value);
    if (!isList && (field === undefined || isMethod)) continue;
    const loss = findLoss(key, depth) ?? findLoss(field, depth + 1);
    if (loss) return { ...loss, path: [key, ...loss.path] };
  }
  return undefined;
}

/** Describes a value that JSON would change or drop. It does not look at its fields. */
function lostKindOf(value: unknown): string | undefined {
  if (value === null || typeof value === "boolean" || Number.isFinite(value)) return undefined;
  if (typeof value === "string") return HALF_CHARACTER.test(value) ? "half of an emoji or other character" : undefined;
  if (Array.isArray(value)) return nameInArray(value) === undefined ? undefined : "an array with a named key";
  return typeof value === "object" && !hidesContent(value) ? undefined : describe(value);
}

/** Whether an object has its content elsewhere than in its fields, as a `Map` or a class with private fields does. */
function hidesContent(object: object): boolean {
  if (isPlainObject(object)) return false;
  if (Symbol.iterator in object || kindOf(object) === "Error") return true;
  if (Object.keys(object).length > 0) return false;
  const members = Object.getOwnPropertyNames(Object.getPrototypeOf(object));
  return kindOf(object) !== "Object" || members.some((name) => name !== "constructor");
}

/** It does not compare with `Object.prototype`, because a test runner can have several of those. */
export function isPlainObject(object: object): boolean {
  const prototype: object | null = Object.getPrototypeOf(object);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

function isDate(value: unknown): boolean {
  return kindOf(value) === "Date";
}
