// `useWatch`, the hook that shows the state of a model in React.
//
// An effect runs `watch`, so a server renders the loading status and sends no request. Components usually build their
// model in each render, so the hook compares models by their content. Each result is stored with the client and model
// that it belongs to. A render with another model thus never gets the former state, even before the effect has run.

"use client";

import { useEffect, useMemo, useRef, useState } from "react";
import { isObject } from "../common/json-values.js";
import type { ModelFor } from "../common/narrowing.js";
import type { AnyEvent, WatchOptions } from "../common/types.js";
import { checkOptions } from "../errors.js";
import { pause } from "../http/retries.js";
import { checkModel } from "../models/model.js";
import { encodeState } from "../models/state-json.js";
import type { EventStream } from "../stream.js";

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

const LOADING = { status: "loading" } as const;
/** If this many results in a row belong to a former watch, the render for each result is what replaces the watch. */
const DISCARDED_RESULTS_MAX = 10;
/** The delay of each new watch once renders keep replacing it. Otherwise the page would send requests nonstop. */
const RESTART_PAUSE_MS = 5_000;

/**
 * Returns the current state of a model, and renders the component again when it changes. On Lambda, set `intervalMs`.
 *
 * Another client starts a new watch, so do not create one in each render. Without a client, as while its link is being
 * fetched, the status is `loading`. The model may be a new object in each render, but its name or query must have the
 * values that its functions capture.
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
  const watch = useMemo(
    () => stream && ((all: WatchOptions) => stream.watch<State, Given>(model, all)),
    [stream, keyOf(model)],
  );
  const [latest, setLatest] = useState<{ watch: unknown; watched: Watched<State> }>();
  const discardedResults = useRef(0);

  useEffect(() => {
    if (!watch) return undefined;
    const ending = new AbortController();
    const { signal } = ending;
    const show = (change: Change<State>) => {
      if (signal.aborted) return;
      setLatest((earlier) => ({ watch, watched: change(earlier?.watch === watch ? earlier.watched : LOADING) }));
    };
    const isRestarting = discardedResults.current >= DISCARDED_RESULTS_MAX;
    // Strict mode ends the first effect at once, which then has sent no request.
    const ready = isRestarting ? pause(RESTART_PAUSE_MS, signal) : Promise.resolve();
    void ready.then(() => report((listeners) => watch({ ...listeners, intervalMs, signal }), show));
    return () => ending.abort();
  }, [watch, intervalMs]);

  const isCurrent = latest !== undefined && latest.watch === watch;
  useEffect(() => {
    discardedResults.current = isCurrent ? 0 : discardedResults.current + 1;
    if (discardedResults.current === DISCARDED_RESULTS_MAX) warnAboutRestarts(model.name);
  }, [latest]);

  return isCurrent ? latest.watched : LOADING;
}

type Change<State> = (earlier: Watched<State>) => Watched<State>;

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

/** A text that is equal for models with the same content. */
function keyOf(given: unknown): string {
  const model = checkModel(given);
  const { name, query, initial, apply, codec, erased, from } = model;
  // A capacity encodes its used units, so only `initial` itself shows how many it has.
  const start = [encodeState(model, initial, "copy"), isObject(initial) ? null : String(initial)];
  const code = [apply, codec?.encode, codec?.decode].map(String);
  return JSON.stringify([name, query, start, code, erased, from]);
}
