// Lets several copies of the client in one program act as one.
//
// A program has two if it uses both `import` and `require`, or if each of its bundles contains the client.

/** Returns the value that the first copy has given. Copies can be other releases, so a new shape needs a new name. */
export function shared<Value>(name: string, initial: Value): Value {
  const key = Symbol.for(`leat-events.${name}`);
  if (!(key in globalThis)) Reflect.defineProperty(globalThis, key, { value: initial });
  return Reflect.get(globalThis, key) ?? initial;
}

/** Makes `instanceof` accept the instances of all copies. A minifier changes the name that the class itself has. */
export function shareClass(name: string, type: { prototype: object }): void {
  const brand = Symbol.for(`leat-events.${name}`);
  function hasInstance(this: unknown, value: unknown): boolean {
    // A subclass inherits this method, and must accept only its own instances.
    return this === type ? brand in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
  }
  Object.defineProperty(type.prototype, brand, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, { value: hasInstance });
}
