// Releases that differ in one small change take turns on a stream, with queries of several items. Each must get what
// it would compute alone from the events, whatever the others have saved.
//
// LEAT_TEST_SEEDS=100-200 runs other seeds.

import assert from "node:assert/strict";
import { test } from "node:test";
import { defineEvents } from "leat-events";
import type { AnyEvent, DeclaredEvents, EventStream, LeatError, Model, NewEvent, Query } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { z } from "zod";
import { Simulation } from "./simulation.js";
import { range } from "./support.js";

const STEPS = 60;
const TYPES = ["credited", "debited", "refunded"];
const CHANGES = ["field", "choice", "tag", "version", "downcast"];
const CARDS = ["card:1", "card:2"];

type Data = { cents: number; kind: string; note?: string };
/** An event as its writer has meant it. */
type Fact = { type: string; tags: string[]; data?: Data; version: number; commandId?: string };

/** Its state has all that the code can see of each event. */
function journal(query: Query): Model<string[], AnyEvent, "deliver"> {
  return { name: "journal", version: 1, query, initial: [], apply: (lines, event) => [...lines, lineOf(event)] };
}

function lineOf({ type, tags, data, commandId }: NewEvent & { commandId?: string }): string {
  return JSON.stringify([type, tags, commandId, data]);
}

class World {
  readonly #random: Simulation;
  readonly #store = new MemoryStore();
  readonly #facts: Fact[] = [];
  /** What the running release has, such as "field of debited". */
  readonly #changes = new Set(["refunds"]);
  #client = this.#open();

  constructor(random: Simulation) {
    this.#random = random;
  }

  async run(): Promise<void> {
    // All releases agree on the first events, so that no sample tells them apart.
    for (const type of [...TYPES, ...TYPES]) {
      this.#deploy(`version of ${type}`);
      for (const card of [...CARDS, ...CARDS]) {
        await this.#write(type, [card, "x".repeat(200)], { cents: 0, kind: "cash" });
      }
    }
    for (const step of range(STEPS)) {
      const query = range(2 + this.#random.below(2)).map(() => this.#item());
      await this.#command(step);
      await this.#compare(query);
      const isOfTypes = !this.#changes.has("refunds") || this.#random.chance(0.1);
      this.#deploy(isOfTypes ? "refunds" : `${this.#pick(CHANGES)} of ${this.#pick(TYPES)}`);
      await this.#compare(query);
      if (this.#random.chance(0.2)) await this.#erase(query);
    }
  }

  /** Makes a change, or rolls it back. */
  #deploy(change: string): void {
    if (!this.#changes.delete(change)) this.#changes.add(change);
    this.#client = this.#open();
  }

  #open(): EventStream<AnyEvent, "deliver"> {
    const declarations = this.#types().map((type) => [type, this.#declare(type)] as const);
    const events = defineEvents(Object.fromEntries(declarations)) as DeclaredEvents;
    return this.#store.open<AnyEvent, "deliver">({ events, undeclared: "error", erased: "deliver" });
  }

  #declare(type: string): object {
    const kind = z.enum(this.#has("choice", type) ? ["cash", "voucher"] : ["cash"]);
    const schema = z.object({ cents: z.int(), kind, ...(this.#has("field", type) && { note: z.string().optional() }) });
    const tags = this.#tagsOf(type);
    const common = { schema, tags: () => tags, storedAs: type === "debited" ? ["charged"] : [type] };
    const upcast = (data: Data) => ({ ...data, cents: 10 * data.cents });
    const roundUp = (data: Data) => ({ ...data, cents: Math.ceil(data.cents / 10) });
    const roundDown = (data: Data) => ({ ...data, cents: Math.floor(data.cents / 10) });
    if (this.#has("version", type)) return { ...common, version: 2, upcast: { 1: upcast } };
    return { ...common, downcast: { 2: this.#has("downcast", type) ? roundUp : roundDown } };
  }

  async #command(step: number): Promise<void> {
    const type = this.#pick(this.#types());
    const kind = this.#has("choice", type) && this.#random.chance(0.1) ? "voucher" : "cash";
    const data = { cents: this.#random.below(99), kind, ...(this.#has("field", type) && { note: `note ${step}` }) };
    const tags = [this.#pick(CARDS), "erasable", ...(this.#random.chance(0.2) ? ["command:block"] : [])];
    const commandId = this.#random.chance(0.5) ? `c${step}` : undefined;
    await this.#write(type, tags, data, commandId);
    if (!commandId || kind !== "cash") return;
    const again = this.#pick(this.#types());
    const repeat = this.#decide({ type: again, tags, data }, commandId);
    if (again === type) assert.equal((await repeat)?.isRepeat, true);
    else await assert.rejects(repeat, { code: "id_in_use" });
  }

  async #write(type: string, tags: string[], data: Data, commandId?: string): Promise<void> {
    await this.#decide({ type, tags, data }, commandId);
    const version = this.#has("version", type) ? 2 : 1;
    this.#facts.push({ type, tags: [...this.#tagsOf(type), ...tags], data, version, commandId });
  }

  #decide(event: NewEvent, commandId: string | undefined) {
    return this.#client.decide([{ tags: ["nothing"] }], () => [event], { commandId });
  }

  async #erase(query: Query): Promise<void> {
    const narrowed = query.map((item) => ({ ...item, tags: [...(item.tags ?? []), "erasable"] }));
    const victims = this.#matching(narrowed).filter(({ data }) => data);
    assert.equal((await this.#client.erase(narrowed)).events, victims.length);
    for (const victim of victims) delete victim.data;
  }

  async #compare(query: Query): Promise<void> {
    const facts = this.#matching(query);
    const failure = facts.map((fact) => this.#failureAt(fact)).find(Boolean);
    const expected = failure ?? facts.map((fact) => lineOf({ ...fact, data: this.#dataOf(fact) }));
    const codeOf = (error: LeatError) => error.code ?? error;
    assert.deepEqual(await this.#client.read(query).then(({ events }) => events.map(lineOf), codeOf), expected);
    assert.deepEqual(await this.#client.state(journal(query)).catch(codeOf), expected);
  }

  #failureAt({ type, data }: Fact): string | undefined {
    if (!this.#types().includes(type)) return "unknown_version";
    return data?.kind === "voucher" && !this.#has("choice", type) ? "bad_event" : undefined;
  }

  /** The data that the running release must see. */
  #dataOf({ type, data, version }: Fact): Data | undefined {
    if (!data) return undefined;
    const tenfold = version === 2 ? data.cents : 10 * data.cents;
    const round = this.#has("downcast", type) ? Math.ceil : Math.floor;
    const cents = this.#has("version", type) ? tenfold : round(tenfold / 10);
    return { cents, kind: data.kind, note: this.#has("field", type) ? data.note : undefined };
  }

  #matching(query: Query): Fact[] {
    return this.#facts.filter((fact) =>
      query.some(
        ({ types = TYPES, tags = [] }) => types.includes(fact.type) && tags.every((tag) => fact.tags.includes(tag)),
      ),
    );
  }

  #item(): Query[number] {
    const types = [this.#pick(TYPES)];
    const tags = [this.#pick([...CARDS, "audited"])];
    return this.#pick([{ types }, { types, tags }, { tags }]);
  }

  #types(): string[] {
    return TYPES.filter((type) => type !== "refunded" || this.#changes.has("refunds"));
  }

  #tagsOf(type: string): string[] {
    return this.#has("tag", type) ? ["bank", "audited"] : ["bank"];
  }

  #has(change: string, type: string): boolean {
    return this.#changes.has(`${change} of ${type}`);
  }

  #pick<Choice>(choices: Choice[]): Choice {
    return choices[this.#random.below(choices.length)]!;
  }
}

const [firstSeed = 1, lastSeed = firstSeed] = (process.env.LEAT_TEST_SEEDS ?? "1-3").split("-").map(Number);
for (let seed = firstSeed; seed <= lastSeed; seed++) {
  test(`each of many releases gets the results of its own declarations, with the seed ${seed}`, async (context) => {
    context.mock.method(console, "warn", () => {});
    await new World(new Simulation(context, seed)).run();
  });
}
