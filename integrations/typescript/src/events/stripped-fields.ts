// Finds a field of a new event that its schema strips.
//
// The client stores the input of a schema, and reads show its output. So a stripped field, such as the password of a
// form, would be stored for ever without anybody seeing it. A Standard Schema does not list its fields, and the output
// also lacks a field that a transform has renamed. So each field that the output lacks is *probed*: it counts as
// stripped only if values of other types are valid, and give the same output, as its absence does if that is valid.

import { copyOf } from "./data.js";
import type { EventType } from "./define.js";
import { parse, textOf } from "./schema-output.js";

/** Each probe runs the schema on all of the data, so large data with many renamed fields gets only a sample. */
const PROBED_CHARS_MAX = 4 << 20;
const PROBED_FIELDS_MIN = 16;
/** `undefined` stands for a missing field. */
const PROBES = [null, true, 0, "text", [], {}, undefined];

type Path = (string | number)[];

/** Returns the place of a field that has no effect on `output`, which the schema has made of `data`. */
export function findStrippedField(type: EventType, data: unknown, output: unknown): Path | undefined {
  if (!type.schema) return undefined;
  const lacking = [...lackingFields(copyOf(data), output, [])];
  const expected = lacking.length > 0 ? textOf([output]) : undefined;
  if (expected === undefined) return undefined;
  const changesNothing = (path: Path, probe: unknown) => {
    const parsed = parse(type, withField(data, path, probe));
    return parsed.fault === undefined ? textOf([parsed.value]) === expected : probe === undefined;
  };
  const count = Math.max(PROBED_FIELDS_MIN, PROBED_CHARS_MAX / JSON.stringify(data).length);
  const sample = withRepeatsLast(lacking).slice(0, count);
  return sample.find((path) => PROBES.every((probe) => changesNothing(path, probe)));
}

/** Yields the fields and array elements of `input`, at all depths, that `output` does not have in the same place. */
function* lackingFields(input: unknown, output: unknown, path: Path): Generator<Path> {
  if (typeof input !== "object" || input === null) return;
  const fields = typeof output === "object" && output !== null ? output : {};
  for (const key of Array.isArray(input) ? input.keys() : Object.keys(input)) {
    const shown: unknown = Object.getOwnPropertyDescriptor(fields, key)?.value;
    if (shown === undefined) yield [...path, key];
    yield* lackingFields(Reflect.get(input, key), shown, [...path, key]);
  }
}

/** Puts outer fields first, and last those that an earlier element of their array has, too. */
function withRepeatsLast(paths: Path[]): Path[] {
  const counts = new Map<string, number>();
  const ranked = paths.map((path) => {
    const pattern = JSON.stringify(path.map((key) => (typeof key === "number" ? 0 : key)));
    const rank = counts.get(pattern) ?? 0;
    counts.set(pattern, rank + 1);
    return { path, rank };
  });
  return ranked
    .sort((one, other) => one.rank - other.rank || one.path.length - other.path.length)
    .map(({ path }) => path);
}

/** Returns a copy of the data in which one field has another value, or is missing. */
function withField(data: unknown, path: Path, value: unknown): unknown {
  const copy = copyOf(data) as object;
  const parent = path.slice(0, -1).reduce<object>((outer, key) => Reflect.get(outer, key), copy);
  const key = path.at(-1)!;
  if (value !== undefined) Reflect.set(parent, key, copyOf(value));
  else if (Array.isArray(parent)) parent.splice(Number(key), 1);
  else Reflect.deleteProperty(parent, key);
  return copy;
}
