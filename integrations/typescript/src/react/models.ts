// Compares the models of two renders, as far as that is possible without events.

import { useEffect, useRef } from "react";
import { isObject } from "../common/json-values.js";
import type { Folded } from "../models/fold.js";
import { checkModel, isCapacity } from "../models/model.js";
import type { AnyModel } from "../models/model.js";
import { encodeState } from "../models/state-json.js";

/** A text that is equal for models with the same content. It cannot show the values that their functions capture. */
export function keyOf(given: unknown): string {
  const model = checkModel(given);
  const { name, version, query, initial, apply, codec, erased, from } = model;
  // A capacity encodes its used units, so only `initial` itself shows how many it has.
  const start = [encodeState(model, initial, "copy"), isObject(initial) ? null : String(initial)];
  const code = [apply, codec?.encode, codec?.decode].map(String);
  return JSON.stringify([name, version, query, start, code, erased, from]);
}

/**
 * Warns once if a watch continues with another `apply` than its first one, and the sample lacks some events. That is a
 * sign of other values only if `apply` outlasts renders, as with `useMemo`. A new fold would be too costly, because a
 * parent may also pass an equal model in each of its own renders.
 */
export function useReplacementWarning(model: AnyModel, first: AnyModel | undefined, shown: Folded | undefined): void {
  const previous = useRef<{ apply: unknown } | undefined>(undefined);
  const isMemoized = useRef(false);
  const hasWarned = useRef(false);
  const render = { apply: model.apply };
  useEffect(() => {
    // React can run the effects of one render twice.
    isMemoized.current ||= previous.current !== render && previous.current?.apply === model.apply;
    previous.current = render;
    const isReplaced = isMemoized.current && model.apply !== first?.apply;
    if (!isReplaced || !shown?.sample.isFull || isCapacity(model) || hasWarned.current) return;
    hasWarned.current = true;
    const fact = `useWatch got a new model ${JSON.stringify(model.name)} with the same name and query`;
    const remedy = "Put the values that apply captures into the name. If none has changed, pass the same object.";
    console.warn(`${fact}, and keeps the state of the former one. ${remedy}`);
  });
}
