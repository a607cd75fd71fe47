// Tells the states of a model from those that other code has made.

import { decodeState, encodeState } from "./encoding.js";
import { isCapacity } from "./models.js";
import type { AnyModel } from "./models.js";
import type { Options, StoredEvent } from "./types.js";

const SAMPLE_CHARACTERS_MAX = 2_048;
/** Each gives 32 bits of a hash. */
const MULTIPLIERS = [0x9e3779b1, 0x85ebca77, 0xc2b2ae3d];

/** A model, as one client folds it. */
export type Identity = {
  model: AnyModel;
  savedName: string;
  /** Identifies the state among those of the stream. */
  key: string;
  initialJson: string;
  erased: "error" | "skip" | "deliver";
};

/**
 * The first events of a model as JSON, and a hash of their state.
 *
 * The text of a function does not show the values that it has captured, or the code that it calls. Their effect on
 * these events does.
 */
export type Sample = { events: readonly string[]; isFull: boolean; result: string };

export function identify(model: AnyModel, options: Options<"deliver">): Identity {
  const { name, query, apply, codec, from = "start" } = model;
  const { lost = "error", codeVersion = "" } = options;
  const erased = model.erased ?? defaultForErased(model, options);
  const initialJson = encodeState(model, model.initial, "copy");
  const code = [apply, codec?.encode, codec?.decode].map(String);
  const savedName = `${name};${hash(JSON.stringify([initialJson, code, codeVersion, erased, lost, from]))}`;
  return { model, savedName, key: JSON.stringify([savedName, query]), initialJson, erased };
}

export const NO_SAMPLE: Sample = { events: [], isFull: false, result: "" };

/** Adds the next events of a fold as far as they fit. */
export function extendSample(identity: Identity, sample: Sample, next: readonly StoredEvent[]): Sample {
  if (sample.isFull || next.length === 0) return sample;
  const events = [...sample.events];
  let characters = events.join("").length;
  for (const event of next) {
    const json = JSON.stringify(event);
    characters += json.length;
    if (characters > SAMPLE_CHARACTERS_MAX) break;
    events.push(json);
  }
  return { events, isFull: characters > SAMPLE_CHARACTERS_MAX, result: resultOf(identity, events) };
}

/** Whether the model gets the same state from these events as the code that has folded them. */
export function reproduces(identity: Identity, { events, result }: Sample): boolean {
  return events.length === 0 || resultOf(identity, events) === result;
}

function resultOf({ model, initialJson }: Identity, events: readonly string[]): string {
  try {
    let state = decodeState(model, initialJson);
    for (const event of events) state = model.apply(state, JSON.parse(event));
    return hash(encodeState(model, state));
  } catch {
    // Only the last state of a fold must be JSON, and the fold itself reports what `apply` throws.
    return "error";
  }
}

/** A capacity needs no data, so an erased event is no error for it. */
function defaultForErased(model: AnyModel, { erased = "error" }: Options<"deliver">): Identity["erased"] {
  return erased === "error" && isCapacity(model) ? "deliver" : erased;
}

/** 24 hexadecimal digits. Browsers have `crypto.subtle` only on secure pages, and nobody gains by a collision. */
function hash(text: string): string {
  const parts = MULTIPLIERS.map((multiplier) => {
    let part = text.length;
    for (let index = 0; index < text.length; index++) {
      part = Math.imul(part ^ text.charCodeAt(index), multiplier);
      part ^= part >>> 15;
    }
    return (part >>> 0).toString(16).padStart(8, "0");
  });
  return parts.join("");
}
