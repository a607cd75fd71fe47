// The errors that Emmett does not define.

/** The events of an append may or may not be stored, and may still be stored later. */
export class UnknownOutcomeError extends Error {
  override readonly name = "UnknownOutcomeError";

  constructor(
    readonly streamName: string,
    /** Of all appends with this expected version, at most one succeeds. */
    readonly expectedStreamVersion: bigint,
    cause: unknown,
  ) {
    const append = `The append to ${JSON.stringify(streamName)} at version ${expectedStreamVersion}`;
    super(`${append} may or may not be stored.`, { cause });
  }
}

/** Events have expired, were trimmed or are damaged, so a state that is built without them would be wrong. */
export class MissingEventsError extends Error {
  override readonly name = "MissingEventsError";
}

/** The content of an event was erased on request. */
export class ErasedEventError extends Error {
  override readonly name = "ErasedEventError";

  constructor(
    readonly streamName: string,
    readonly streamPosition: bigint,
  ) {
    const remedy =
      'To get its type and tags, give the store the option erased: "deliver", ' +
      "and handle events of the type LeatErased.";
    const fact = `Version ${streamPosition} of ${JSON.stringify(streamName)} was erased`;
    super(`${fact}, and your state may depend on it. ${remedy}`);
  }
}

// A program that uses both `import` and `require` has each class twice. `instanceof` accepts the errors of both.
for (const [name, type] of Object.entries({ UnknownOutcomeError, MissingEventsError, ErasedEventError })) {
  const brand = Symbol.for(`leat-emmett.${name}`);
  function hasInstance(this: unknown, value: unknown): boolean {
    // A subclass inherits this method, and must accept only its own instances.
    return this === type ? brand in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
  }
  Object.defineProperty(type.prototype, brand, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, { value: hasInstance });
}
