// Clients run random commands on shared models, while answers are lost, calls are aborted, events are erased, and
// clients are replaced by ones with other code, and with older or newer declarations. All results are compared with
// plain folds.
//
// LEAT_TEST_SEEDS=100-200 runs other seeds.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { defineEvents, EventStream, LeatError, UnknownOutcomeError } from "leat-events";
import type { DecideOptions, DeclaredEvents, Model, NewEvent, StoredEvent } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import * as v from "valibot";
import { sendAlone, withShortPages } from "./pages.js";
import { Simulation } from "./simulation.js";
import { range } from "./support.js";

const TIMEOUT_MS = 30_000;
/** A call can wait, meet an outage, and then send a request that is never answered. */
const CALL_MS_MAX = 3 * TIMEOUT_MS;
const PAGE_EVENTS = 6;
const CLIENTS = 3;
const CALLS = 70;
const EARLIER_EVENTS = 24;
const RELEASES = {
  old: { version: 1, readsNext: false },
  prepared: { version: 1, readsNext: true },
  new: { version: 2, readsNext: false },
};
const ADDRESS = { url: "http://memory.invalid", basin: "unit-tests", stream: "events" };

/** `amounts` has the change for each account, or for the stock. An event without them stops all models. */
type Change = { type: "moved" | "ordered" | "restocked"; data: { call: number; amounts?: Record<string, number> } };
type Kind = "undeclared" | "declared";
type Models = Record<string, Model<number, Change>>;
type States = Record<string, number>;

/** A client, the models of its deployment, and the version that it writes. */
type Client = { stream: EventStream<Change>; models: Models; version: number };

/** The stream at one time. */
type Moment = { tail: number; erased: ReadonlySet<number> };

type Plan = {
  models: Models;
  /** The events of a command, and whether some states allow them. */
  events: NewEvent<Change>[];
  allows(states: States): boolean;
};

type Call = Plan & {
  firstMoment: number;
  outcome?: "stored" | "not stored" | "unknown";
};

/** The tag of an account, or of the stock. */
function tagOf(key: string): string {
  return key === "stock" ? key : `account:${key}`;
}

/** Models with the same names in all deployments, but other initial states, functions and captured values. */
function deploy(simulation: Simulation): Models {
  const [initial, fee, isGenerous] = [10 * simulation.below(2), simulation.below(2), simulation.chance(0.3)];
  const account = (key: string): Model<number, Change> => ({
    name: "account",
    version: 1,
    query: [{ tags: [tagOf(key)] }],
    initial,
    apply: isGenerous
      ? (cents, { data }) => cents + data.amounts![key]! + 1
      : (cents, { data }) => cents + data.amounts![key]! - fee,
  });
  const uses = { types: ["ordered" as const] };
  const stock: Model<number, Change> = {
    name: "stock",
    version: 1,
    query: [uses, { types: ["restocked"] }],
    initial: 4,
    apply: (left, { data }) => left + data.amounts!.stock!,
    counts: { uses, left: (left) => left },
  };
  return { a: account("a"), b: account("b"), c: account("c"), stock };
}

function scaled(data: Change["data"], factor: number): Change["data"] {
  const entries = Object.entries(data.amounts ?? {}).map(([key, amount]) => [key, Math.round(factor * amount)]);
  return { ...data, amounts: data.amounts && Object.fromEntries(entries) };
}

/** Version 2 has hundredfold amounts in the same shape, so a reader that takes it for version 1 gets wrong states. */
function declare(release: keyof typeof RELEASES): DeclaredEvents<Change> {
  const { version, readsNext } = RELEASES[release];
  const shape = v.object({ call: v.number(), amounts: v.optional(v.record(v.string(), v.number())) });
  const declarationOf = (name: string) => ({
    schema: v.pipe(
      shape,
      v.transform((data) => scaled(data, version === 2 ? 0.01 : 1)),
    ),
    version,
    upcast: version === 2 ? { 1: (data: Change["data"]) => scaled(data, 100) } : undefined,
    downcast: readsNext ? { 2: (data: Change["data"]) => scaled(data, 0.01) } : undefined,
    storedAs: version === 2 ? [`${name}-anew`, name] : [name, `${name}-anew`],
  });
  return defineEvents({
    moved: declarationOf("moved"),
    ordered: declarationOf("ordered"),
    restocked: declarationOf("restocked"),
  });
}

class World {
  readonly #simulation: Simulation;
  readonly #kind: Kind;
  readonly #store = new MemoryStore();
  readonly #operator = this.#store.open<Change>();
  readonly #log: StoredEvent<Change>[] = [];
  readonly #moments: Moment[] = [];
  readonly #calls: Call[] = [];
  readonly #running = new Set<number>();
  readonly #findings: string[] = [];
  #outageEndMs = 0;

  constructor(simulation: Simulation, kind: Kind) {
    this.#kind = kind;
    this.#simulation = simulation;
  }

  async run(): Promise<void> {
    const simulation = this.#simulation;
    await this.#fill();
    const clients = range(CLIENTS).map(() => this.#open());
    for (let atMs = 0, calls = 0; calls < CALLS; calls++) {
      atMs += simulation.chance(0.1) ? 1_000 : simulation.below(25);
      simulation.after(atMs, () => {
        const index = simulation.below(CLIENTS);
        if (simulation.chance(0.1)) clients[index] = this.#open();
        if (simulation.chance(0.003)) this.#outageEndMs = simulation.nowMs + simulation.below(2 * TIMEOUT_MS);
        // A large erasure changes the edition with each of its commits.
        const commits = simulation.chance(0.04) ? 12 : simulation.below(8) === 0 ? 1 : 0;
        for (const commit of range(commits)) simulation.after(40 * commit, () => this.#erase());
        void this.#call(clients[index]!);
      });
    }
    await simulation.run();
    for (const [number, { outcome }] of this.#calls.entries()) {
      const copies = this.#log.filter(({ data }) => data.call === number).length;
      const expected = { stored: [1], "not stored": [0], unknown: [0, 1] }[outcome ?? "unknown"];
      this.#check(expected.includes(copies), `call ${number} is ${outcome}, but has ${copies} events`);
    }
    this.#check(this.#running.size === 0, `the calls ${[...this.#running]} never end`);
    assert.deepEqual(this.#findings, []);
    assert.ok(this.#log.length > EARLIER_EVENTS, "no command was stored");
  }

  /** Gives the accounts a history of several pages. */
  async #fill(): Promise<void> {
    for (const position of range(EARLIER_EVENTS)) {
      const cents = this.#simulation.below(41) - 20;
      const data = { call: -1 - position, amounts: { a: cents, b: -cents } };
      const event = { type: "moved" as const, tags: [tagOf("a"), tagOf("b"), `call:${data.call}`], data };
      await this.#operator.append([event]);
      this.#log.push({ ...event, position, timestamp: 0 });
    }
    this.#moments.push({ tail: EARLIER_EVENTS, erased: new Set() });
  }

  #open(): Client {
    const releases = ["old", "prepared", "prepared", "new", "new"] as const;
    const release = this.#kind === "declared" ? releases[this.#simulation.below(releases.length)] : undefined;
    const events = release && declare(release);
    const fetch = (url: string, init: RequestInit) => this.#send(url, init);
    const stream = new EventStream<Change>({ ...ADDRESS, erased: "skip", timeoutMs: TIMEOUT_MS, fetch, events });
    return { stream, models: deploy(this.#simulation), version: RELEASES[release ?? "old"].version };
  }

  /** Chooses the models of a call, its events and its rule. */
  #plan({ a, b, stock }: Models, call: number): Plan {
    const simulation = this.#simulation;
    const isPoison = simulation.chance(0.03);
    const change = (type: Change["type"], amounts: States): NewEvent<Change>[] => {
      const data = { call, amounts: isPoison ? undefined : amounts };
      return [{ type, tags: [...Object.keys(amounts).map(tagOf), `call:${call}`], data }];
    };
    const cents = simulation.below(41) - 20;
    const units = simulation.chance(0.3) ? 3 : 1;
    const accounts = { a: a!, b: b! };
    const plans: Plan[] = [
      { models: accounts, events: change("moved", { a: cents, b: -cents }), allows: (is) => is.a! + is.b! > -5 },
      { models: accounts, events: change("moved", { a: cents }), allows: (is) => is.a! + cents >= is.b! },
      { models: { b: b! }, events: change("moved", { b: cents }), allows: (is) => is.b! + cents >= -20 },
      { models: { stock: stock! }, events: change("restocked", { stock: 4 }), allows: (is) => is.stock! < 2 },
    ];
    const order = { events: change("ordered", { stock: -units }), allows: (is: States) => is.stock! >= units };
    return plans[simulation.below(plans.length + 2)] ?? { ...order, models: { stock: stock! } };
  }

  async #call({ stream, models, version }: Client): Promise<void> {
    const simulation = this.#simulation;
    const number = this.#calls.length;
    const call: Call = { ...this.#plan(models, number), firstMoment: this.#moments.length - 1 };
    this.#calls.push(call);
    const stop = new AbortController();
    if (simulation.chance(0.1)) simulation.after(simulation.below(150), () => stop.abort());
    const startMs = simulation.nowMs;
    this.#running.add(number);
    try {
      if (simulation.chance(0.25)) await this.#ask(stream, number, stop.signal);
      else await this.#decide(stream, number, version, stop.signal);
    } catch (error) {
      call.outcome = error instanceof UnknownOutcomeError ? "unknown" : "not stored";
      const { amounts } = call.events[0]!.data;
      const isRefusable = error instanceof TypeError && (!amounts || amounts.stock === -3);
      const isTemporary =
        (error instanceof LeatError && error.code !== "bad_event") || error instanceof UnknownOutcomeError;
      this.#check(isRefusable || isTemporary || error === stop.signal.reason, `call ${number} fails with ${error}`);
    }
    this.#running.delete(number);
    this.#check(simulation.nowMs - startMs <= CALL_MS_MAX, `call ${number} takes ${simulation.nowMs - startMs} ms`);
  }

  async #ask(stream: EventStream<Change>, number: number, signal: AbortSignal): Promise<void> {
    const call = this.#calls[number]!;
    const [key, model] = Object.entries(call.models)[0]!;
    const state = await stream.state(model, { signal });
    const hasExisted = this.#momentsOf(call).some((moment) => this.#fold(call.models, moment)[key] === state);
    this.#check(hasExisted, `call ${number} gets the state ${state}, which has not existed during it`);
  }

  async #decide(stream: EventStream<Change>, number: number, version: number, signal: AbortSignal): Promise<void> {
    const simulation = this.#simulation;
    const call = this.#calls[number]!;
    const isStuck = simulation.chance(0.02);
    let seen: States | undefined;
    const decision = async (states: States) => {
      if (isStuck && this.#running.delete(number)) await new Promise(() => {});
      seen = states;
      const events = call.events.map((event) => ({ ...event, data: scaled(event.data, version === 2 ? 100 : 1) }));
      return call.allows(states) ? events : [];
    };
    const id = simulation.chance(0.3) ? { commandId: `${number}` } : undefined;
    const withInput = id && simulation.chance(0.6) ? { ...id, commandName: "change", input: call.events } : undefined;
    const appended = await stream.decide(call.models, decision, { ...id, ...withInput, signal });
    call.outcome = appended ? "stored" : "not stored";
    if (appended && withInput) {
      simulation.after(simulation.below(500), () => this.#repeat(call, withInput, appended.first));
      simulation.after(simulation.below(500), () => this.#sendWithOtherEvents(call, withInput, appended.first));
    }
    if (appended) return;
    const hasExisted = this.#momentsOf(call).some((moment) => isDeepStrictEqual(this.#fold(call.models, moment), seen));
    this.#check(hasExisted, `call ${number} is refused on ${JSON.stringify(seen)}, which has not existed during it`);
  }

  /** Another deployment sends the same command, or another one with its id, whose decision has no events. */
  async #repeat(call: Call, options: DecideOptions, position: number): Promise<void> {
    const client = this.#open();
    const change = [{ commandName: "other" }, { input: [] }][this.#simulation.below(4)];
    const models = Object.keys(call.models).map((key) => client.models[key]!);
    const outcome = await this.#sendAgain(client, models, change ? [] : call.events, { ...options, ...change });
    const isRight =
      typeof outcome === "string" ? outcome !== "id_in_use" || change !== undefined : !change && outcome === position;
    this.#check(isRight, `call ${options.commandId} is sent again with ${JSON.stringify(change)}, and gets ${outcome}`);
  }

  /**
   * Sends the same id, name and input with random models. The event has a new id among its tags, other data, and
   * perhaps other accounts. Only those accounts count, and only if the call reads one that the stored event lacks.
   */
  async #sendWithOtherEvents(call: Call, options: DecideOptions, position: number): Promise<void> {
    const simulation = this.#simulation;
    const client = this.#open();
    const someAccounts = () => ["a", "b", "c"].filter(() => simulation.chance(0.5));
    const { type, data } = call.events[0]!;
    const stored = Object.keys(data.amounts!).filter((key) => key !== "stock");
    const read = someAccounts();
    const written = simulation.chance(0.5) ? stored : someAccounts();
    const mustDecide = stored.length > 0 && read.some((key) => !stored.includes(key));
    const event = { type, tags: [...written.map(tagOf), "call:new"], data: { ...data, amounts: {} } };
    const models = ["stock", ...read].map((key) => client.models[key]!);
    const outcome = await this.#sendAgain(client, models, mustDecide ? [event] : [], options);
    const isRetry = !mustDecide || isDeepStrictEqual(written, stored);
    // An erasure removes the hash of the input.
    const mayBeRefused = !isRetry || this.#moments.at(-1)!.erased.has(position);
    const isRight =
      typeof outcome === "string" ? outcome !== "id_in_use" || mayBeRefused : isRetry && outcome === position;
    this.#check(isRight, `call ${options.commandId} gets ${outcome} with ${JSON.stringify({ stored, read, written })}`);
  }

  /** Decides on the models, or on their queries. Returns the first position, or the code of the error. */
  #sendAgain(
    { stream, version }: Client,
    models: Models[string][],
    events: NewEvent<Change>[],
    options: DecideOptions,
  ): Promise<number | string | undefined> {
    const decision = () => events.map((event) => ({ ...event, data: scaled(event.data, version === 2 ? 100 : 1) }));
    const query = models.flatMap((model) => model.query);
    const sent = this.#simulation.chance(0.3)
      ? stream.decide(query, decision, options)
      : stream.decide(Object.fromEntries(models.entries()), decision, options);
    return sent.then(
      (appended) => appended?.first,
      (error: LeatError) => error.code,
    );
  }

  /** Delays a request and its answer, and loses some of both. Pages are short, so that folds need several. */
  async #send(url: string, { method, body, signal }: RequestInit): Promise<Response> {
    const simulation = this.#simulation;
    const exchange = async () => {
      await simulation.sleep(simulation.below(simulation.chance(0.1) ? 150 : 15));
      if (simulation.nowMs < this.#outageEndMs) return Response.json({ code: "unavailable" }, { status: 503 });
      if (simulation.chance(0.02)) throw new TypeError("the request is lost");
      const alone = simulation.chance(0.5) && sendAlone(body);
      if (alone) return alone;
      const response = await this.#store.fetch(...withShortPages(url, { method, body }, PAGE_EVENTS));
      const isAppend = method === "POST" && !url.includes("/events/query");
      if (isAppend && response.ok && !response.headers.has("leat-repeat")) this.#record(String(body));
      await simulation.sleep(simulation.chance(0.002) ? TIMEOUT_MS : simulation.below(15));
      if (simulation.chance(0.03)) throw new TypeError("the answer is lost");
      return response;
    };
    const aborted = new Promise<never>((_, reject) => signal?.addEventListener("abort", () => reject(signal.reason)));
    return Promise.race([exchange(), aborted]);
  }

  /** Notes a stored event, and checks that its rule has allowed it there. No condition notices an erasure. */
  #record(body: string): void {
    const sent: StoredEvent<Change> = JSON.parse(body).events[0];
    const event = { ...sent, data: scaled(sent.data, sent.metadata?.["client-event-version"] === "2" ? 0.01 : 1) };
    const call = this.#calls[event.data.call]!;
    const tail = this.#log.length;
    const states = this.#momentsOf(call).map(({ erased }) => this.#fold(call.models, { tail, erased }));
    const isAllowed = states.some(call.allows);
    this.#check(isAllowed && event.data.amounts !== undefined, `call ${event.data.call} stores a forbidden event`);
    this.#log.push({ ...event, position: tail });
    this.#moments.push({ ...this.#moments.at(-1)!, tail: tail + 1 });
  }

  /** Erases two events at once, which can lie on different pages. */
  #erase(): void {
    const { tail, erased } = this.#moments.at(-1)!;
    const victims = range(2).map(() => this.#log[this.#simulation.below(tail)]!);
    void this.#operator.erase(victims.map(({ data }) => ({ tags: [`call:${data.call}`] })));
    this.#moments.push({ tail, erased: new Set([...erased, ...victims.map(({ position }) => position)]) });
  }

  #momentsOf({ firstMoment }: Call): Moment[] {
    return this.#moments.slice(firstMoment);
  }

  #fold(models: Models, { tail, erased }: Moment): States {
    const events = this.#log.slice(0, tail).filter(({ position, data }) => !erased.has(position) && data.amounts);
    const stateOf = (key: string, { initial, apply }: Models[string]) =>
      events.filter(({ tags }) => tags.includes(tagOf(key))).reduce(apply, initial);
    return Object.fromEntries(Object.entries(models).map(([key, model]) => [key, stateOf(key, model)]));
  }

  #check(isRight: boolean, finding: string): void {
    if (!isRight) this.#findings.push(finding);
  }
}

for (const [kind, seeds] of [
  ["undeclared", "1-15"],
  ["declared", "1-5"],
] as const) {
  const [firstSeed = 1, lastSeed = firstSeed] = (process.env.LEAT_TEST_SEEDS ?? seeds).split("-").map(Number);
  for (let seed = firstSeed; seed <= lastSeed; seed++) {
    test(`random commands on ${kind} events give results of plain folds, with the seed ${seed}`, async (context) => {
      context.mock.method(console, "warn", () => {});
      // The real one ends in another thread, for which simulated time would not wait.
      context.mock.method(crypto.subtle, "digest", async (_: string, bytes: Uint8Array) =>
        createHash("sha256").update(bytes).digest(),
      );
      await new World(new Simulation(context, seed), kind).run();
    });
  }
}
