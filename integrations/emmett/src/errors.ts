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
