// Recognises instances of built-in classes from any realm.
//
// Jest gives each test file its own `Error`, `Promise` and `Map`, so `instanceof` fails on what Node itself returns.

type BuiltIns = {
  ArrayBuffer: ArrayBuffer;
  Date: Date;
  Error: Error;
  Map: Map<unknown, unknown>;
  Promise: Promise<unknown>;
  Set: Set<unknown>;
};

export function isBuiltIn<Kind extends keyof BuiltIns>(value: unknown, kind: Kind): value is BuiltIns[Kind] {
  // A subclass, such as `DOMException`, can report a kind of its own.
  return value instanceof globalThis[kind] || kindOf(value) === kind;
}

export function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}
