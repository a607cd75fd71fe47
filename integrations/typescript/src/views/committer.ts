// Commits the pages of one catch-up, and finds the events that the tables cannot take.

import { copyJson } from "../common/json-values.js";
import { hasCode, messageOf } from "../errors.js";
import type { Found } from "../events/found.js";
import { Rejection } from "./applier.js";
import { warnOfSplit } from "./batch-size.js";
import { titleOf } from "./definition.js";
import type { Parts } from "./parts.js";
import { firstPartOf, textOf } from "./tables.js";
import type { Change, Checkpoint } from "./tables.js";

export class Committer<Db> {
  readonly #parts: Parts<Db>;
  readonly #signal: AbortSignal | undefined;
  /** `apply` may change its events. Only after a failure does it get copies, which would slow each build down. */
  #copiesEvents = false;
  #setAsideCount = 0;

  constructor(parts: Parts<Db>, signal: AbortSignal | undefined) {
    this.#parts = parts;
    this.#signal = signal;
  }

  /** Returns whether all of the change is in the tables. If it is not, its page must be requested again. */
  async commit(change: Change): Promise<boolean> {
    const { definition, source, tables, warnings } = this.#parts;
    const decode = (event: Found) => source.decode(this.#copiesEvents ? copyJson(event) : event);
    const setAsideCount = this.#setAsideCount;
    let rejection: Rejection | undefined;
    let rest = change;
    for (;;) {
      this.#signal?.throwIfAborted();
      // An event can keep failing with a passing error, which must not hold the erasures up.
      const next = rest.erasures.length > 0 ? firstPartOf(rest, 0) : rest;
      const reached = await tables.commit(next, decode).catch((error: unknown) => {
        if (!(error instanceof Rejection)) throw error;
        rejection ??= error;
        return this.#getPast(error, next);
      });
      if (!reached) return false;
      if (textOf(reached) === textOf(change.to)) break;
      const events = rest.events.filter(({ position }) => position > (reached.position ?? -1));
      rest = { ...rest, from: reached, erasures: [], events };
    }
    if (rejection && definition.applyBatch && this.#setAsideCount === setAsideCount) {
      warnOfSplit(warnings, definition, (rejection.failure as Error).cause);
    }
    return true;
  }

  /** Commits what precedes the event of a rejection. If nothing does, it sets that event aside, or throws. */
  async #getPast(error: Rejection, change: Change): Promise<Checkpoint | undefined> {
    const { from, to, events } = change;
    // A batch or a deferred constraint does not tell which event is bad, so the events are halved until one is left.
    const count = error.index ?? Math.floor(events.length / 2);
    const isFirst = count === 0 && (from.position === null || from.mark === to.mark);
    if (isFirst) return this.#setAside(firstPartOf(change, 1), error);
    if (!this.#copiesEvents) {
      this.#copiesEvents = true;
      return undefined;
    }
    const part = firstPartOf(change, count);
    return (await this.commit(part)) ? part.to : undefined;
  }

  async #setAside(change: Change, { failure, maySetAside }: Rejection): Promise<Checkpoint | undefined> {
    const { definition, source, tables, warnings } = this.#parts;
    const [event] = change.events;
    if (!event || !maySetAside) throw failure;
    const { position } = event;
    if (!(await tables.setAside(change, { position, type: source.typeOf(event) }))) return undefined;
    this.#setAsideCount++;
    const cause = messageOf(hasCode(failure, "bad_event") ? failure : (failure as Error).cause);
    const fact = `${titleOf(definition)} has set the event at position ${position} aside. viewStatus lists all such`;
    warnings.once(`set aside by ${definition.name}`, `${fact} events. The cause: ${cause}`);
    return change.to;
  }
}
