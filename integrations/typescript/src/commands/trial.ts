// Tries the events of a command on its states, and derives its condition.

import { describe } from "../common/json-values.js";
import type { NewEvent, StoredEvent } from "../common/types.js";
import { asStored } from "../events/decided.js";
import { isSameItem, matches, matchesQuery } from "../events/queries.js";
import type { ConditionItem } from "../events/queries.js";
import type { Declarations } from "../events/stored-form.js";
import type { Folded } from "../models/fold.js";
import { strictItems } from "../models/model.js";
import type { AnyModel } from "../models/model.js";
import { decodeState, encodeState } from "../models/state-json.js";

/** The sum of all tolerances that Leat allows in a condition. */
const TOLERATED_MAX = 1_000;
/** `counts.left` may divide, so a difference of one unit can be slightly larger. */
const ROUNDING_UNITS = 1e-6;

/**
 * Returns the items of the condition. A counted item tolerates the units that the events leave.
 *
 * It throws if a model could not go on after these events, or if they take more units than other commands expect.
 */
export function tryEvents(
  states: readonly Folded[],
  events: readonly NewEvent[],
  declarations: Declarations,
): ConditionItem[] {
  const first = Math.max(...states.map(({ cursor }) => cursor.position ?? -1)) + 1;
  // The clock of this process can be behind that of Leat.
  const timestamp = Math.max(Date.now(), ...states.map((folded) => folded.timestamp));
  const spares = states.flatMap(({ identity: { model }, json, flaw }) => {
    // Each model gets its own copy, because `apply` may change an event.
    const stored = events.map((event, index) => asStored(event, first + index, timestamp));
    for (const event of stored) declarations.unmark(event);
    const spare = spareAfter(model, json, stored, declarations);
    // What a codec loses can be a part of the count.
    const counts = flaw === "lossy codec" ? undefined : model.counts;
    return strictItems(model).map((item) => ({ item, spare: counts && isSameItem(item, counts.uses) ? spare : 0 }));
  });
  const share = Math.floor(TOLERATED_MAX / spares.filter(({ spare }) => spare > 0).length);
  return spares.map(({ item, spare }) => (spare > 0 ? { ...item, tolerate: Math.min(spare, share) } : item));
}

/** Applies the events to a state, and returns the units that others may take before them. */
function spareAfter(model: AnyModel, json: string, events: readonly StoredEvent[], declarations: Declarations): number {
  const own = events.filter((event) => matchesQuery(model.query, event));
  if (own.length === 0) return 0;
  const { counts } = model;
  const taken = own.filter((event) => counts && matches(counts.uses, event)).length;
  let state = decodeState(model, json);
  const leftBefore = unitsLeft(model, state);
  let left = leftBefore;
  for (const event of own) {
    const fewestLeft = left - unitsAllowed(model, event);
    state = applyOnTrial(model, state, declarations.decode(event));
    const leftAfter = unitsLeft(model, state);
    if (leftAfter < fewestLeft - ROUNDING_UNITS) throw takesTooMuch(model, event, left - leftAfter);
    left = leftAfter;
  }
  const encoded = encodeState(model, state);
  if (model.codec) decodeState(model, encoded);
  // Events that take no unit may depend on the exact count, so they leave none.
  return taken === 0 ? 0 : Math.floor(Math.min(leftBefore - taken, left));
}

/** An event that is not counted may take any number of units if it fails the conditions of other commands. */
function unitsAllowed(model: AnyModel, event: NewEvent): number {
  if (model.counts && matches(model.counts.uses, event)) return 1;
  return strictItems(model).some((item) => matches(item, event)) ? Infinity : 0;
}

function unitsLeft({ name, counts }: AnyModel, state: unknown): number {
  const left: unknown = counts ? counts.left(state) : 0;
  if (typeof left === "number" && !Number.isNaN(left)) return left;
  const rule = `counts.left must return a number, but has returned ${describe(left)}`;
  throw new TypeError(`In the model ${JSON.stringify(name)}, ${rule}.`);
}

function applyOnTrial(model: AnyModel, state: unknown, event: StoredEvent): unknown {
  try {
    return model.apply(state, event);
  } catch (cause) {
    const fact = `The model ${JSON.stringify(model.name)} cannot apply the new event ${JSON.stringify(event.type)}`;
    throw new TypeError(`${fact}, so nothing was stored: ${cause}`, { cause });
  }
}

function takesTooMuch(model: AnyModel, event: NewEvent, units: number): TypeError {
  const fact = `The new event ${JSON.stringify(event.type)} takes ${units} of the units that the model`;
  const rule =
    unitsAllowed(model, event) === 1
      ? "Other commands expect one for each event. Append an event for each unit, or remove counts."
      : "Other commands would not notice that. Add the event to conflictsWith.";
  return new TypeError(`${fact} ${JSON.stringify(model.name)} counts, so nothing was stored. ${rule}`);
}
