// `useWatch`, the hook that shows the state of a model in React.
//
// An effect runs `watch`, so a server renders the loading status and sends no request. Components usually build their
// model in each render, so the hook compares models by their content. Each result is stored with the client and model
// that it belongs to. A render with another model thus never gets the former state, even before the effect has run.
//
// The content does not show the values that `apply` captures. So a render also tries its model on the sample of the
// state, as the method `state` does, and starts a new watch if the result differs. No watch can catch up with a value
// that is new in each render, such as the time, so the hook fails after a few restarts in a row.

"use client";

import { useEffect, useMemo, useRef, useState } from "react";
import type { ModelFor } from "../common/narrowing.js";
import type { AnyEvent, WatchOptions } from "../common/types.js";
import { checkOptions } from "../errors.js";
import { pause } from "../http/retries.js";
import type { Folded } from "../models/fold.js";
import { foldsDifferently } from "../models/identity.js";
import type { AnyModel } from "../models/model.js";
import { FOLD_HOOKS } from "../models/watch.js";
import type { HookedOptions } from "../models/watch.js";
import type { EventStream } from "../stream.js";
import { keyOf, useReplacementWarning } from "./models.js";

/**
 * The result of `useWatch`. While it is `offline`, the watch retries, and `state` is the last one, if there was any.
 * Once it has `failed`, the watch has ended. It then has no state, because no erasure could reach that any more.
 */
export type Watched<State> =
  | { status: "loading"; state?: undefined; error?: undefined }
  | { status: "live"; state: State; error?: undefined }
  | { status: "offline"; state?: State; error: Error }
  | { status: "failed"; state?: undefined; error: Error };

/** The options of `useWatch`. */
export type UseWatchOptions = Pick<WatchOptions, "intervalMs">;

/** Keeps the compiler from inferring a type from the model. `NoInfer` would also keep it from narrowing a union. */
type FromClient<Type> = [Type][Type extends unknown ? 0 : never];

/** What a watch has reported. `sampled` is the fold that has last changed the sample. */
type Result<State> = { watch: unknown; watched: Watched<State>; sampled?: Folded };

const LOADING = { status: "loading" } as const;
/** If this many results in a row belong to a former watch, the render for each result is what replaces the watch. */
const DISCARDED_RESULTS_MAX = 10;
/** The delay of each new watch once renders keep replacing it. Otherwise the page would send requests nonstop. */
const RESTART_PAUSE_MS = 5_000;
/** After this many restarts in a row for other captured values, the hook fails. */
const MISMATCHES_MAX = 3;

/**
 * Returns the current state of a model, and renders the component again when it changes. On Lambda, set `intervalMs`.
 *
 * Another client starts a new watch, so do not create one in each render. Without a client, as before a login, the
 * status is `loading`. The model may be a new object in each render, but its name or query must have the values that
 * its functions capture. To show the user's own write at once, call `refresh` of the client.
 *
 * @example
 * const { status, state, error } = useWatch(bank, wallet(owner), { intervalMs: 5_000 });
 * @throws {TypeError} if the model is malformed, or at an unknown option. Errors of the watch are returned in `error`.
 */
export function useWatch<State, E extends AnyEvent, OnErased extends "deliver", In extends AnyEvent, Given = never>(
  stream: EventStream<E, OnErased, In> | null | undefined,
  model: ModelFor<State, FromClient<E>, FromClient<OnErased>, Given>,
  options: UseWatchOptions = {},
): Watched<State> {
  checkOptions("useWatch", options, ["intervalMs"]);
  const { intervalMs } = options;
  const rendered = model as AnyModel;
  const [restarts, setRestarts] = useState(0);
  const key = keyOf(model);
  const mismatches = useMemo(() => ({ inARow: 0 }), [stream, key]);
  const watch = useMemo(
    () => stream && { stream, firstModel: rendered, newestModel: rendered },
    [stream, key, restarts],
  );
  const [latest, setLatest] = useState<Result<State>>();
  const discardedResults = useRef(0);

  useEffect(() => {
    if (watch) watch.newestModel = rendered;
  });

  useEffect(() => {
    if (!watch) return undefined;
    const ending = new AbortController();
    const { signal } = ending;
    const update = (change: (earlier: Result<State>) => Result<State>) => {
      if (signal.aborted) return;
      setLatest((earlier) => change(earlier?.watch === watch ? earlier : { watch, watched: LOADING }));
    };
    const show = (change: Change<State>) => update((earlier) => ({ ...earlier, watched: change(earlier.watched) }));
    const onFold = (folded: Folded) => update((earlier) => withSampleOf(folded, earlier));
    if (mismatches.inARow >= MISMATCHES_MAX) {
      show(() => ({ status: "failed", error: changingValue(model.name) }));
      return undefined;
    }
    const hooked: HookedOptions = {
      intervalMs,
      signal,
      [FOLD_HOOKS]: { newestModel: () => watch.newestModel, onFold },
    };
    const isRestarting = discardedResults.current >= DISCARDED_RESULTS_MAX;
    // Strict mode ends the first effect at once, which then has sent no request.
    const ready = isRestarting ? pause(RESTART_PAUSE_MS, signal) : Promise.resolve();
    void ready.then(() =>
      report((listeners) => watch.stream.watch<State, Given>(model, { ...listeners, ...hooked }), show),
    );
    return () => ending.abort();
  }, [watch, intervalMs]);

  const isOfWatch = latest !== undefined && latest.watch === watch;
  const sampled = isOfWatch ? latest.sampled : undefined;
  const isOfOtherModel = useMemo(() => sampled && foldsDifferently(rendered, sampled), [rendered, sampled]);
  useEffect(() => {
    if (!sampled) return;
    mismatches.inARow = isOfOtherModel ? mismatches.inARow + 1 : 0;
    if (isOfOtherModel) setRestarts((count) => count + 1);
  }, [sampled, isOfOtherModel]);

  const isCurrent = isOfWatch && !isOfOtherModel;
  useReplacementWarning(rendered, watch?.firstModel, isCurrent ? sampled : undefined);
  useEffect(() => {
    discardedResults.current = isCurrent ? 0 : discardedResults.current + 1;
    if (discardedResults.current === DISCARDED_RESULTS_MAX) warnAboutRestarts(model.name);
  }, [latest]);

  return isCurrent ? latest.watched : LOADING;
}

type Change<State> = (earlier: Watched<State>) => Watched<State>;

/** Returns the same result if the fold has the same sample, which spares a render. */
function withSampleOf<State>(folded: Folded, result: Result<State>): Result<State> {
  const isSame = JSON.stringify(folded.sample) === JSON.stringify(result.sampled?.sample);
  return isSame ? result : { ...result, sampled: folded };
}

/** Runs a watch to its end, and reports its states, its outages and its failure. */
async function report<State>(
  watch: (listeners: WatchOptions) => AsyncIterable<State>,
  show: (change: Change<State>) => void,
): Promise<void> {
  let showLastState = () => {};
  const onOffline = (error: Error) => show(({ state }) => ({ status: "offline", state, error }));
  // After an outage, the watch yields only if the state has changed.
  const onOnline = () => showLastState();
  try {
    for await (const state of watch({ onOffline, onOnline })) {
      showLastState = () => show(() => ({ status: "live", state }));
      showLastState();
    }
  } catch (error) {
    show(() => ({ status: "failed", error: error as Error }));
  }
}

function warnAboutRestarts(name: string): void {
  const fact = `useWatch keeps loading the model ${JSON.stringify(name)}, because each render starts a new watch.`;
  console.warn(`${fact} Create the client in useMemo or outside the component, and keep query and initial constant.`);
}

function changingValue(name: string): TypeError {
  const fact = `The model ${JSON.stringify(name)} captures a value that keeps changing, such as the time`;
  const remedy = "Use that value outside apply, or put it into the name.";
  return new TypeError(`${fact}, so useWatch cannot show its state. ${remedy}`);
}
