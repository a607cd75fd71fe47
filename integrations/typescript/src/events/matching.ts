// The result of `EventStream.matching`: reads and commands whose events have only the types of one query.

import type { TypedQuery } from "../common/narrowing.js";
import type { AnyEvent, Batch, Cursor, Decided, DecideOptions, Decision, FollowOptions } from "../common/types.js";
import type { CatchUpOptions, DirectedOptions, RangeOptions, ReadEvent } from "../common/types.js";
import { isQuery } from "./queries.js";

/**
 * The methods of a client for one query, which matches the events `E`. Each acts as the client's method of that name.
 * A command can append any of the events `In`, and returns them as `Stored`.
 */
export type Matching<
  E extends AnyEvent,
  OnErased extends "deliver" = never,
  In extends AnyEvent = E,
  Stored extends AnyEvent = AnyEvent,
> = {
  read(options?: DirectedOptions): Promise<Batch<E, OnErased>>;
  readBackwards(options?: RangeOptions): Promise<Batch<E, OnErased>>;
  last(options?: Omit<RangeOptions, "limit">): Promise<{ event: ReadEvent<E, OnErased> | undefined; cursor: Cursor }>;
  catchUp(options?: CatchUpOptions): AsyncGenerator<Batch<E, OnErased>, void>;
  follow(options?: FollowOptions): AsyncGenerator<Batch<E, OnErased>, void>;
  decide(
    decision: Decision<ReadEvent<E, OnErased>[], In>,
    options?: DecideOptions,
  ): Promise<Decided<Stored> | undefined>;
};

/** Refuses a query that matches every type. The compiler cannot see that a computed array is empty. */
export function checkTypedQuery(query: TypedQuery): void {
  if (isQuery(query) && query.length > 0 && query.every(({ types }) => types?.length > 0)) return;
  const rule = 'matching needs at least one item, and at least one type in each, as in [{ types: ["paid"] }].';
  throw new TypeError(`${rule} For events of any type, pass the query to read or decide of the client.`);
}
