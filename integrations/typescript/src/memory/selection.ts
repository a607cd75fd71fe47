// Selects the events that an append with `skip_stored` stores, as `src/engine/events/selection.rs` does.

import { isSameEvent } from "../commands/repeats.js";
import type { Warned } from "../common/warnings.js";
import { ADVICE_FOR_RETRY, otherDueTime } from "../events/due-time.js";
import { invalid, Refusal } from "./checks.js";
import type { Event } from "./checks.js";

type Placed = Event & { position: number; timestamp: number; erased?: true };

export type Selection = Warned & {
  /** The events to store, from the end of the stream on. */
  fresh: Event[];
  positions: number[];
  skipped: number[];
};

/** Throws a `Refusal` if an event has no id, or differs from the earlier event with its id. */
export function selectNew(events: readonly Event[], stored: readonly Placed[], nowMs: number): Selection {
  const lacking = events.findIndex(({ id }) => id === undefined);
  if (lacking >= 0) throw invalid(`with \`skip_stored\`, each event needs an \`id\`, but event ${lacking} has none`);
  // As in Leat, a contradiction within the request is reported before one with the stream.
  const inRequest = new Map<string | undefined, Placed>();
  for (const [index, event] of events.entries()) {
    const first = inRequest.get(event.id) ?? { ...event, position: index, timestamp: nowMs };
    if (!isDuplicate(event, first, nowMs)) throw idInUse("an earlier event of this request", { index });
    inRequest.set(event.id, first);
  }

  // The oldest event with an id counts.
  const byId = new Map([...stored].reverse().map((event) => [event.id, event]));
  const selection: Selection = { fresh: [], positions: [], skipped: [] };
  for (const [index, event] of events.entries()) {
    const earlier = byId.get(event.id);
    const position = earlier?.position ?? stored.length + selection.fresh.length;
    selection.positions.push(position);
    if (!earlier) {
      selection.fresh.push(event);
      byId.set(event.id, { ...event, position, timestamp: nowMs });
      continue;
    }
    if (!isDuplicate(event, earlier, nowMs)) throw idInUse(`the event at position ${position}`, { index, position });
    selection.skipped.push(index);
    const difference = otherDueTime([event], [earlier], nowMs);
    if (!difference || selection.warning) continue;
    selection.warning = `event ${index} was skipped, but has another \`due_at\`: ${difference.text}`;
    selection.warning_details = [{ code: "other_due_time", position, index }];
  }
  return selection;
}

function isDuplicate(event: Event, earlier: Placed, nowMs: number): boolean {
  return isSameEvent(event, earlier) && otherDueTime([event], [earlier], nowMs)?.kind !== "moved";
}

function idInUse(earlier: string, numbers: { index: number; position?: number }): Refusal {
  const fact = `event ${numbers.index} has the \`id\` of ${earlier}, but another type, other tags, other data`;
  const remedy = `${ADVICE_FOR_RETRY}. Otherwise give it a new id, or leave it out`;
  const message = `${fact} or another \`due_at\`, so nothing was stored. ${remedy}`;
  return new Refusal(409, "id_in_use", message, numbers);
}
