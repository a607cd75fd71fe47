// Binds the values of the user to statements of SQLite, in the same way in each version of Node.
//
// Node 26 binds `undefined` as NULL, so an `erase` that deletes by a field of the missing data would match no row, and
// seem to succeed. Node 24 refuses `undefined`, but also booleans and an `ArrayBuffer`.

import { types } from "node:util";
import { kindOf } from "../common/built-ins.js";
import { messageOf } from "../errors.js";

/** Each version refuses to bind a symbol. Only the driver knows which named values a statement uses. */
const UNBINDABLE = Symbol("unbindable");

/** Calls a method of a statement. Its first value can be an object with named values. */
export function callWithValues(method: (...values: unknown[]) => unknown, values: readonly unknown[]): unknown {
  try {
    return method(...values.map((value, index) => (index === 0 ? bindableFirst(value) : bindable(value))));
  } catch (cause) {
    if (Object(cause).code !== "ERR_INVALID_ARG_TYPE") throw cause;
    const rule = "A view takes null, numbers, booleans, strings and bytes, but not undefined.";
    const remedy = "Write `value ?? null` for an optional field. An erased event has no data, so delete by position.";
    throw new TypeError(`${messageOf(cause)} ${rule} ${remedy}`, { cause });
  }
}

function bindableFirst(value: unknown): unknown {
  const hasNames = typeof value === "object" && ["Object", "Array"].includes(kindOf(value));
  if (!hasNames) return bindable(value);
  return Object.fromEntries(Object.entries(value as object).map(([name, named]) => [name, bindable(named)]));
}

function bindable(value: unknown): unknown {
  if (typeof value === "boolean") return Number(value);
  if (value === null || ["string", "number", "bigint"].includes(typeof value)) return value;
  if (types.isAnyArrayBuffer(value)) return new Uint8Array(value);
  // As the first value, a `Date` would count as an object without named values, and leave its parameter NULL.
  return ArrayBuffer.isView(value) ? value : UNBINDABLE;
}
