// Tells the states of a model from those that other code has made.
//
// A hash of the model's functions cannot see the code that they call. Within a process that code stays the same, but
// a deployment can correct it. So a state leaves the process only if the user vouches for it with a version. The hash
// and the sample catch some of the changes for which the user has forgotten a new version.

import { hash, hashCode } from "../common/code-hash.js";
import type { Options, StoredEvent } from "../common/types.js";
import { VERSION_KEY } from "../events/stored-form.js";
import type { Declarations } from "../events/stored-form.js";
import { isCapacity, runsNoUserCode } from "./model.js";
import type { AnyModel } from "./model.js";
import { decodeState, encodeState } from "./state-json.js";

/** The limits of a sample, which each call folds. */
const FIRST_CHARACTERS_MAX = 2_048;
const LATER_CHARACTERS_MAX = 8_192;
const TYPES_MAX = 32;

/** A model, as one client folds it. */
export type Identity = {
  model: AnyModel;
  declarations: Declarations;
  savedName: string;
  /** Whether the state is saved in Leat, and other processes may begin with it. */
  isSaved: boolean;
  /** Identifies the state among those of all streams of the basin. */
  key: string;
  initialJson: string;
  erased: "error" | "skip" | "deliver";
};

/**
 * Some events of a model as JSON in their stored form, and a hash of their states.
 *
 * The text of a function does not show the values that it has captured, or the code that it calls. Their effect on
 * these events does.
 */
export type Sample = {
  first: readonly string[];
  /** The first event of each type and version that `first` lacks, because most code is for one type. */
  later: readonly string[];
  types: readonly string[];
  /** Whether an event has not fitted into `first`. */
  isFull: boolean;
  result: string;
};

export function identify(model: AnyModel, options: Options<"deliver">, declarations: Declarations): Identity {
  const { name, version, query, apply, codec, from = "start" } = model;
  const { lost = "error", codeVersion = "" } = options;
  const erased = model.erased ?? defaultForErased(model, options);
  const initialJson = encodeState(model, model.initial, "copy");
  const code = [apply, codec?.encode, codec?.decode].map(hashCode);
  const { types, code: casts } = declarations.identityOf(query);
  const parts = [initialJson, code, types, casts, codeVersion, erased, lost, from];
  if (version !== undefined) parts.push(String(version));
  const isSaved = version !== undefined || codeVersion !== "" || runsNoUserCode(model);
  const savedName = `${name};${hash(JSON.stringify(parts))}`;
  const key = keyPrefixOf(options) + JSON.stringify([savedName, query]);
  return { model, declarations, savedName, isSaved, key, initialJson, erased };
}

/** Begins the keys of a stream's states and turns, which the clients of several streams keep in one place. */
export function keyPrefixOf({ stream }: Pick<Options, "stream">): string {
  return JSON.stringify(stream);
}

export const NO_SAMPLE: Sample = { first: [], later: [], types: [], isFull: false, result: "" };

/** Adds the next events of a fold as far as they fit. */
export function extendSample(identity: Identity, sample: Sample, next: readonly StoredEvent[]): Sample {
  const [first, later, types] = [[...sample.first], [...sample.later], new Set(sample.types)];
  let { isFull } = sample;
  for (const event of next) {
    // The type is `null` for a record without one.
    const type = `${event.type} ${event.metadata?.[VERSION_KEY] ?? 1}`;
    const isNewType = !types.has(type) && types.size < TYPES_MAX;
    if (isFull && !isNewType) continue;
    if (isNewType) types.add(type);
    const json = JSON.stringify(event);
    isFull ||= charactersOf(first) + json.length > FIRST_CHARACTERS_MAX;
    if (!isFull) first.push(json);
    else if (isNewType && charactersOf(later) + json.length <= LATER_CHARACTERS_MAX) later.push(json);
  }
  const hasGrown = first.length > sample.first.length || later.length > sample.later.length;
  const result = hasGrown ? resultOf(identity, first, later) : sample.result;
  return { first, later, types: [...types], isFull, result };
}

/** Whether the model gets the same states from these events as the code that has folded them. */
export function reproduces(identity: Identity, { first, later, result }: Sample): boolean {
  return result === NO_SAMPLE.result || resultOf(identity, first, later) === result;
}

/** Whether a model with the same code gets other states from the sample, because it captures other values. */
export function foldsDifferently(
  model: AnyModel,
  { identity, sample }: { identity: Identity; sample: Sample },
): boolean {
  if (model === identity.model || reproduces({ ...identity, model }, sample)) return false;
  // The sample says nothing about a model that uses the clock or random numbers.
  return reproduces(identity, sample);
}

export function charactersOf(texts: readonly string[]): number {
  return texts.reduce((sum, text) => sum + text.length, 0);
}

function resultOf(identity: Identity, first: readonly string[], later: readonly string[]): string {
  const { model, declarations, initialJson } = identity;
  let state = decodeState(model, initialJson);
  const results = [first, ...later.map((event) => [event])].map((events) => {
    try {
      for (const event of events) state = model.apply(state, declarations.decodeForApply(JSON.parse(event)));
      return encodeState(model, state);
    } catch {
      // A later event lacks those before it, and only the last state of a fold must be JSON.
      return "error";
    }
  });
  return hash(results.join());
}

/** A capacity needs no data, so an erased event is no error for it. */
function defaultForErased(model: AnyModel, { erased = "error" }: Options<"deliver">): Identity["erased"] {
  return erased === "error" && isCapacity(model) ? "deliver" : erased;
}
