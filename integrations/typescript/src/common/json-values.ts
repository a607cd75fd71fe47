// Tells which values JSON keeps, and describes the others.

export function describe(value: unknown): string {
  if (isObject(value)) return `an instance of ${classOf(value) ?? "no class"}`;
  if (value === null) return "null";
  return value === undefined || typeof value === "number" ? String(value) : `a ${typeof value}`;
}

/** A key that JSON would drop, as after `list[id] = …`. Those of the result of `match` do not count. */
export function nameInArray(array: unknown[]): string | undefined {
  // Such keys come after the indexes.
  return Object.hasOwn(array, "input") ? undefined : Object.keys(array)[array.length];
}

/** Whether JSON keeps the value, apart from its fields. */
export function isJson(value: unknown): boolean {
  if (value === null || typeof value === "string" || typeof value === "boolean") return true;
  if (typeof value === "number") return Number.isFinite(value);
  return isObject(value) && classOf(value) === (Array.isArray(value) ? "Array" : "Object");
}

/** Test runners have several copies of `Object`, so classes are compared by their names. */
export function classOf(object: object): string | undefined {
  return Object.getPrototypeOf(object)?.constructor?.name;
}

export function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}

/** Copies parsed JSON. In Jest, the copies of `structuredClone` are no instances of the test's `Array` and `Object`. */
export function copyJson<Value>(value: Value): Value {
  if (!isObject(value)) return value;
  if (Array.isArray(value)) return value.map(copyJson) as Value;
  const copy = { ...value };
  for (const field of Object.keys(copy) as (keyof Value)[]) copy[field] = copyJson(copy[field]);
  return copy;
}
