// Selects the events that an append with `skip_stored` stores, as `src/engine/events/selection.rs` does.

import { isSameEvent } from "../commands/repeats.js";
import { dueTimeWarning } from "../events/due-time.js";
import { invalid, Refusal } from "./checks.js";
import type { Event } from "./checks.js";

type Placed = Event & { position: number; timestamp: number; erased?: true };

export type Selection = {
  /** The events to store, from the end of the stream on. */
  fresh: Event[];
  positions: number[];
  skipped: number[];
  warning?: string;
};

/** Throws a `Refusal` if an event has no id, or differs from the earlier event with its id. */
export function selectNew(events: readonly Event[], stored: readonly Placed[], nowMs: number): Selection {
  const lacking = events.findIndex(({ id }) => id === undefined);
  if (lacking >= 0) throw invalid(`with \`skip_stored\`, each event needs an \`id\`, but event ${lacking} has none`);
  // As in Leat, a contradiction within the request is reported before one with the stream.
  const inRequest = new Map<string | undefined, Placed>();
  for (const [index, event] of events.entries()) {
    const first = inRequest.get(event.id) ?? { ...event, position: index, timestamp: nowMs };
    if (!isSameEvent(event, first)) throw idInUse("an earlier event of this request", { index });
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
    if (!isSameEvent(event, earlier)) throw idInUse(`the event at position ${position}`, { index, position });
    selection.skipped.push(index);
    const difference = dueTimeWarning([event], [earlier], nowMs);
    selection.warning ??= difference && `event ${index} was skipped, but has another \`due_at\`: ${difference}`;
  }
  return selection;
}

function idInUse(earlier: string, numbers: { index: number; position?: number }): Refusal {
  const fact = `event ${numbers.index} has the \`id\` of ${earlier}, but another type, other tags or other data`;
  return new Refusal(409, "id_in_use", `${fact}, so nothing was stored`, numbers);
}
