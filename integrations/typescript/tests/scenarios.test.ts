// Runs the scenarios for models that all clients share. Their README explains the fields.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { capacity, EventStream } from "leat-events";
import type { Fold, LeatError, NewEvent, Options, Query, QueryItem } from "leat-events";
import { sendAlone } from "./pages.js";
import { range, setUp, testOfLeat } from "./support.js";

type Event = { type: string; data: number };
type Carts = { open: { cents: number } | null; all: { cents: number }[] };
type AnyModel = Fold<any, string, Event>; // eslint-disable-line @typescript-eslint/no-explicit-any

type Description = Pick<AnyModel, "name" | "conflictsWith" | "erased" | "from"> & {
  fold: "sum" | "count" | "fragile" | "carts";
  query: Query;
  version?: number | string | null;
  initial?: number;
  factor?: number;
  uses?: QueryItem;
  capacity?: number;
};

type Step = {
  do: "append" | "erase" | "trim" | "dropStates" | "read" | "state" | "decide";
  client?: string;
  events: NewEvent<Event>[];
  times?: number;
  tag: string;
  before: number;
  model: string;
  models: string[];
  commandId?: string;
  input?: object;
  needs?: number;
  meanwhile?: Step[];
  afterFirstPage?: Step[];
  beforeLaterPages?: Step[];
  abortAfterReads?: number;
};

type Scenario = {
  name: string;
  clients?: Record<string, Partial<Options>>;
  models: Record<string, Description>;
  steps: Step[];
};

const EXPECTATIONS = ["is", "outcome", "saw", "error", "requests", "received", "data", "tags"];

function modelOf({
  fold,
  initial = 0,
  version = 1,
  factor = 1,
  uses,
  capacity: units,
  ...rest
}: Description): AnyModel {
  if (units !== undefined) return capacity(uses!, units);
  const folds = {
    sum: (sum: number, { data }: Event) => sum + factor * data,
    count: (count: number) => count + 1,
    fragile: (sum: number, { data }: Event) => (data < 0 ? assert.fail("negative") : data === 0 ? NaN : sum + data),
    carts(carts: Carts, { type, data }: Event) {
      if (type === "opened") carts.all.push((carts.open = { cents: 0 }));
      else carts.open!.cents += data;
      return carts;
    },
  };
  const counts = uses && { uses, left: (left: number) => left };
  return {
    ...rest,
    version: version ?? undefined,
    initial: fold === "carts" ? { open: null, all: [] } : initial,
    apply: folds[fold],
    counts,
  };
}

/** The requests of one step, and what happens between them. */
class Traffic {
  readonly requests = { reads: 0, appends: 0, saves: 0 };
  readonly stop = new AbortController();
  received = 0;
  #firstRead: Promise<unknown> | undefined;

  constructor(
    readonly step: Step,
    readonly run: (steps: Step[] | undefined) => Promise<void>,
  ) {}

  async send(url: string, init: RequestInit): Promise<Response> {
    const alone = sendAlone(init.body);
    if (alone) return alone;
    if (init.method === "PUT") this.requests.saves++;
    if (init.method === "POST") this.requests.appends++;
    const isLookBeforeSave = url.includes("&limit=1&") && url.includes("&state=");
    if (init.method !== "GET" || isLookBeforeSave) return fetch(url, init);
    if (this.requests.reads++ === this.step.abortAfterReads) this.stop.abort();
    if (this.#firstRead) await this.#firstRead;
    const read = this.#read(url, init);
    this.#firstRead ??= read.then(() => this.run(this.step.afterFirstPage));
    return read;
  }

  async #read(url: string, init: RequestInit): Promise<Response> {
    if (new URL(url).searchParams.has("after")) await this.run(this.step.beforeLaterPages?.splice(0, 1));
    const response = await fetch(url, init);
    const { events = [] } = await response.clone().json();
    this.received += events.length;
    return response;
  }
}

async function play(scenario: Scenario): Promise<void> {
  const { options, call } = await setUp();
  const clients = new Map<string, EventStream<Event>>();
  /** The last entry is that of the innermost step of a client. */
  const running: { name: string; traffic: Traffic }[] = [];

  function clientOf(name: string): EventStream<Event> {
    const traffic = () => running.findLast((step) => step.name === name)!.traffic;
    const fetch = (url: string, init: RequestInit) => traffic().send(url, init);
    // The steps happen between pages, so those must come one after the other.
    const settings = { ...options, ...scenario.clients?.[name], extraReads: 0, fetch };
    if (!clients.has(name)) clients.set(name, new EventStream(settings));
    return clients.get(name)!;
  }

  async function perform(step: Step, client: EventStream<Event>, signal: AbortSignal): Promise<object | void> {
    switch (step.do) {
      case "append": {
        const events = range(step.times ?? 1).flatMap(() => step.events);
        while (events.length > 0) await client.append(events.splice(0, 1_000));
        return;
      }
      case "erase":
        return void (await client.erase([{ tags: [step.tag] }]));
      case "trim": {
        const body = Buffer.alloc(8);
        body.writeBigUInt64BE(BigInt(step.before));
        await call("POST", "/records", { records: [{ headers: [["", "trim"]], body: body.toString() }] });
        while (
          await client.read().then(
            () => true,
            () => false,
          )
        ) {
          await sleep(200);
        }
        return;
      }
      case "dropStates":
        return client.dropStates();
      case "read": {
        const { events } = await client.read([{ tags: [step.tag] }]);
        assert.deepEqual(
          events.filter((event) => "metadata" in event),
          [],
        );
        return { data: events.map(({ data }) => data), tags: events.map(({ tags }) => tags) };
      }
      case "state": {
        const state = await client.state(modelOf(scenario.models[step.model]!), { signal });
        return { is: typeof state === "number" ? state : state.all[0].cents };
      }
      case "decide": {
        const saw: number[][] = [];
        const models = Object.fromEntries(step.models.map((key) => [key, modelOf(scenario.models[key]!)]));
        const decision = async (states: Record<string, number>) => {
          if (saw.push(Object.values(states)) === 1) await run(step.meanwhile);
          const sum = Object.values(states).reduce((one, other) => one + other);
          return sum >= (step.needs ?? -Infinity) ? step.events : [];
        };
        const input = step.input && { commandName: "command", input: step.input };
        const result = await client.decide(models, decision, { commandId: step.commandId, ...input, signal });
        return { saw, outcome: !result ? "refused" : result.isRepeat ? "repeat" : "stored" };
      }
    }
  }

  async function run(steps: Step[] = []): Promise<void> {
    for (const step of steps) {
      const name = step.client ?? (["append", "erase", "trim"].includes(step.do) ? "other" : "main");
      const traffic = new Traffic(step, run);
      running.push({ name, traffic });
      const result = await perform(step, clientOf(name), traffic.stop.signal).catch((error: LeatError) => {
        if (!("error" in step)) throw error;
        if (traffic.stop.signal.aborted) return { error: "aborted" };
        return { error: error instanceof TypeError ? "bad_model" : error.code };
      });
      running.splice(
        running.findIndex((entry) => entry.traffic === traffic),
        1,
      );
      const seen = { ...result, requests: traffic.requests, received: traffic.received };
      const expected = EXPECTATIONS.filter((field) => field in step);
      const pick = (from: object) => Object.fromEntries(expected.map((field) => [field, Reflect.get(from, field)]));
      assert.deepEqual({ step: step.do, ...pick(seen) }, { step: step.do, ...pick(step) });
    }
  }

  await run(scenario.steps);
}

const scenarios = ["models", "retries"].flatMap((name): Scenario[] => {
  const file = new URL(`../../../scenarios/${name}.json`, import.meta.url);
  return JSON.parse(readFileSync(file, "utf8"));
});
for (const scenario of scenarios) {
  const needsLeat = scenario.steps.some((step) => step.do === "trim");
  (needsLeat ? testOfLeat : test)(scenario.name, (context) => {
    context.mock.method(console, "warn", () => {});
    return play(scenario);
  });
}
