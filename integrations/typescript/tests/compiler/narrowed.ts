// Programs whose events have only the types of their queries.

import { capacity, defineEvents } from "leat-events";
import type { EventDeclaration, EventStream, Model, OfType, Reactions, TypedModel, TypedQuery } from "leat-events";
import { emails, inAmount, inCents, inEuros, seats, shop, typeOf, untyped, withErased } from "./shop.js";
import type { Registered, ShopEvent } from "./shop.js";

// Reads and commands.
const registered = shop.matching([{ types: ["registered"], tags: ["customer:ann"] }]);
typeOf((await registered.last()).event!.data.email).is<string>(true);
typeOf((await registered.read()).events[0]!.data.email).is<string>(true);
typeOf((await registered.readBackwards()).events[0]!.data.email).is<string>(true);
for await (const { events } of registered.catchUp()) typeOf(events[0]!.data.email).is<string>(true);
for await (const { events } of registered.follow()) typeOf(events[0]!.data.email).is<string>(true);
registered.decide((events) => events.map(({ data }) => ({ type: "paid", data: { cents: data.email.length } })));

const two = await shop.matching([{ types: ["paid"] }, { types: ["ordered"], tags: ["a"] }]).last();
typeOf(two.event!.type).is<"paid" | "ordered">(true);
const computed = await shop.matching(["a", "b"].map((tag) => ({ types: ["paid"], tags: [tag] }))).last();
typeOf(computed.event!.type).is<"paid">(true);
typeOf((await untyped.matching([{ types: ["paid"] }]).last()).event!.type).is<"paid">(true);

type Bank = { type: "opened"; data: string } | { type: "deposited" | "withdrawn"; data: number };
declare const bank: EventStream<Bank>;
const deposit = (await bank.matching([{ types: ["deposited"] }]).last()).event!;
typeOf(deposit.type).is<"deposited">(true);
typeOf(deposit.data).is<number>(true);

// Models.
declare const deposits: Model<number, OfType<Bank, "deposited">>;
declare const erasable: Model<number, Registered, "deliver">;
declare const byCustomer: Record<string, typeof emails>;
typeOf(await shop.state(emails)).is<string[]>(true);
typeOf(await shop.state({ ...emails, conflictsWith: [{ types: ["registered"] }] })).is<string[]>(true);
typeOf(await bank.state(deposits)).is<number>(true);
typeOf(await withErased.state(erasable)).is<number>(true);
for await (const state of shop.watch(emails)) typeOf(state).is<string[]>(true);
shop.link(emails);
export const checked: typeof emails = { ...emails, query: [{ types: ["registered"] }] as const satisfies TypedQuery };
bank.decide(deposits, (data) => [{ type: "withdrawn", data }]);
shop.decide(emails, async (all) => [{ type: "paid", data: { cents: all.length } }]);
shop.decide(byCustomer, ({ ann }) => [{ type: "paid", data: { cents: ann!.length } }]);
shop.decide({ emails, seats, free: capacity({ types: ["paid"] }, 1) }, (states) => {
  typeOf(states).is<{ emails: string[]; seats: number; free: number }>(true);
  return [];
});
shop.decide(
  { emails, n: { name: "n", query: [{ tags: ["a"] }], initial: 0, apply: (n, { type }) => n + +(type === "paid") } },
  ({ emails, n }) => [{ type: "paid", data: { cents: emails.length + n } }],
);
export const stateOf = <State>(model: Model<State, Registered>): Promise<State> => shop.state(model);
export const decideOn = <State>(model: Model<State, Registered>) => shop.decide(model, () => []);

declare const typed: TypedModel<string[], Registered>;
declare const typedErasable: TypedModel<number, Registered, "deliver">;
typeOf(await shop.state(typed)).is<string[]>(true);
typeOf(await withErased.state(typedErasable)).is<number>(true);
for await (const state of shop.watch(typed)) typeOf(state).is<string[]>(true);
shop.link(typed);
shop.decide(typed, (all) => [{ type: "paid", data: { cents: all.length } }]);
shop.decide({ typed, seats }, ({ typed, seats }) => [{ type: "paid", data: { cents: typed.length + seats } }]);

// Reactions.
const welcomes = shop.reaction(["registered"], ({ data }, { signal }) => signal.aborted || data.email);
shop.fetchHandler({ welcomes, mails: shop.reaction(["paid"], (_, { signal }) => signal.aborted) });
export const reactions: Reactions<ShopEvent> = {
  mails: shop.reaction(["paid"], ({ data }) => typeOf(data.cents).is<number>(true)),
};

// Versions.
defineEvents({
  paid: {
    schema: inAmount,
    tags: ({ currency }) => [currency],
    version: 3,
    versionSchemas: { 1: inEuros, 2: inCents, 4: inCents, 5: inEuros },
    upcast: { 1: ({ euros }) => ({ cents: 100 * euros }), 2: ({ cents }) => ({ amount: cents, currency: "EUR" }) },
    downcast: { 5: ({ euros }) => ({ cents: 100 * euros }), 4: ({ cents }) => ({ amount: cents, currency: "EUR" }) },
  },
  refunded: {
    schema: inCents,
    version: 3,
    versionSchemas: { 2: inEuros },
    upcast: { 1: ({ anything }) => anything, 2: ({ euros }) => ({ cents: 100 * euros }) },
  },
  annotated: {} as EventDeclaration<typeof inCents>,
  onlyFunctions: { tags: ({ id }) => [id] },
  other: { schema: inCents, version: 2, upcast: { 1: ({ anything }) => anything } },
});
