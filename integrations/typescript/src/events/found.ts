// An event as Leat returns it, which may lack its content.

import type { AnyEvent, StoredEvent } from "../common/types.js";

export type Found<E extends AnyEvent = AnyEvent> = StoredEvent<E> & { erased?: true; lost?: true; reference?: true };

/** Whether an event lacks the data and the metadata of its writer. */
export function isBare({ erased, lost, reference, metadata }: Found): boolean {
  return erased || lost || reference || metadata?.["leat-type"] === "reference";
}
