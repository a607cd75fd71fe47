// Runs the scenarios for declared events that the clients share. Their README explains the fields.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { defineEvents, EventStream } from "leat-events";
import type { DeclaredEvents, LeatError, Model, NewEvent, Options, Query } from "leat-events";
import { z } from "zod";
import { range, setUp } from "./support.js";

type Step = {
  do: "append" | "read" | "state" | "decide" | "erase";
  client: keyof typeof RELEASES;
  events: NewEvent[];
  times?: number;
  query?: Query;
  asOf?: number;
  commandId?: string;
  meanwhile?: Step[];
};

type Scenario = Pick<Options, "undeclared"> & { name: string; steps: Step[] };

const EXPECTATIONS = ["is", "outcome", "saw", "count", "error"];

const tags = ({ wallet }: { wallet: string }) => [`wallet:${wallet}`];
const First = z.object({ wallet: z.string(), euros: z.int() });
const Second = z.object({ wallet: z.string(), cents: z.int() });
const Third = z.object({ wallet: z.string(), amount: z.object({ cents: z.int(), currency: z.string() }) });
const toSecond = ({ wallet, euros }: z.infer<typeof First>) => ({ wallet, cents: 100 * euros });
const toThird = ({ wallet, cents }: z.infer<typeof Second>) => ({ wallet, amount: { cents, currency: "EUR" } });
const toFirst = ({ wallet, cents }: z.infer<typeof Second>) => ({ wallet, euros: cents / 100 });

const RELEASES = {
  none: undefined,
  v1: defineEvents({ deposited: { schema: First, tags } }),
  "v1-reads-2": defineEvents({ deposited: { schema: First, tags, downcast: { 2: toFirst } } }),
  v2: defineEvents({ deposited: { schema: Second, tags, version: 2, upcast: { 1: toSecond } } }),
  v3: defineEvents({
    credited: {
      schema: Third,
      tags,
      version: 3,
      upcast: { 1: toSecond, 2: toThird },
      storedAs: ["credited", "deposited"],
    },
  }),
};

/** All releases have the same text, so that only the declarations tell their states apart. */
function balanceOf(release: Step["client"]): Model<number> {
  return {
    name: "balance",
    version: 1,
    query: [{ types: [release === "v3" ? "credited" : "deposited"], tags: ["wallet:a"] }],
    initial: 0,
    apply(total, { data }) {
      const {
        euros = 0,
        cents = 100 * euros,
        amount = { cents },
      } = data as Record<"euros" | "cents", number> & z.infer<typeof Third>;
      return total + amount.cents;
    },
  };
}

async function play({ steps, undeclared }: Scenario): Promise<void> {
  const { options } = await setUp();
  const open = (events: DeclaredEvents | undefined) => new EventStream({ ...options, events, undeclared });
  const clients = new Map(Object.entries(RELEASES).map(([name, events]) => [name, open(events)]));

  async function perform(step: Step): Promise<object> {
    const client = clients.get(step.client)!;
    const { query = [], asOf, commandId } = step;
    switch (step.do) {
      case "append":
        return client.append(range(step.times ?? 1).flatMap(() => step.events));
      case "read": {
        const { events } = await client.read(query, { asOf });
        return {
          events: events.map(({ type, tags, data, metadata }) => ({ type, tags, data, ...(metadata && { metadata }) })),
        };
      }
      case "state":
        return { is: await client.state(balanceOf(step.client), { asOf }) };
      case "erase":
        return { count: (await client.erase(query)).events };
      case "decide": {
        const saw: number[] = [];
        const decision = async (balance: number) => {
          if (saw.push(balance) === 1) await run(step.meanwhile ?? []);
          return step.events;
        };
        const result = await client.decide(balanceOf(step.client), decision, { commandId });
        return { saw, outcome: result?.isRepeat ? "repeat" : "stored" };
      }
    }
  }

  async function run(steps: Step[]): Promise<void> {
    for (const step of steps) {
      const seen = await perform(step).catch((error: LeatError) => {
        if (!("error" in step)) throw error;
        return { error: error instanceof TypeError ? "bad_argument" : error.code };
      });
      const expected = [...EXPECTATIONS, ...(step.do === "read" ? ["events"] : [])].filter((field) => field in step);
      const pick = (from: object) => Object.fromEntries(expected.map((field) => [field, Reflect.get(from, field)]));
      assert.deepEqual({ step: step.do, ...pick(seen) }, { step: step.do, ...pick(step) });
    }
  }

  await run(steps);
}

const file = new URL("../../../scenarios/events.json", import.meta.url);
const scenarios: Scenario[] = JSON.parse(readFileSync(file, "utf8"));
for (const scenario of scenarios) test(scenario.name, () => play(scenario));
