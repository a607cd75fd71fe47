// Programs that compile with the client of the last release, and that narrower types could break.

import { capacity, defineEvents, EventStream } from "leat-events";
import type { AnyEvent, Batch, Decided, DecideOptions, Decision, EventDeclaration, Link, Model } from "leat-events";
import type { Models, Query, Reactions, StandardSchema, StoredEvent } from "leat-events";
import { events, inCents, seats, shop, typeOf, untyped, withErased } from "./shop.js";
import type { Shop, ShopEvent } from "./shop.js";

// Comparisons with a type that the query excludes.
(await shop.read([{ types: ["paid"] }])).events.filter(({ type }) => type === "ordered");
shop.decide([{ types: ["paid"] }], (events) => events.filter(({ type }) => type === "ordered"));
shop.state({ name: "n", query: [{ types: ["paid"] }], initial: 0, apply: (n, { type }) => n + +(type === "ordered") });
shop.watch({ name: "n", query: [{ types: ["paid"] }], initial: 0, apply: (n, { type }) => n + +(type === "ordered") });
shop.link({ name: "n", query: [{ types: ["paid"] }], initial: 0, apply: (n, { type }) => n + +(type === "ordered") });
shop.decide(
  { seats, n: { name: "n", query: [{ types: ["paid"] }], initial: 0, apply: (_, { type }) => +(type === "ordered") } },
  ({ seats, n }) => [{ type: "paid", data: { cents: seats + n } }],
);
export const reactions: Reactions<ShopEvent> = { mails: ({ type, data }) => type === "paid" && data.cents };

// Inferred and explicit states.
typeOf(await shop.state(seats)).is<number>(true);
typeOf(await shop.state({ ...seats, from: "oldest" })).is<number>(true);
typeOf(await shop.state({ name: "n", query: [], initial: 0, apply: (n) => n + 1 })).is<number>(true);
typeOf(await shop.state({ name: "n", query: [], initial: false, apply: () => true })).is<boolean>(true);
typeOf(await shop.state({ name: "n", query: [], initial: [], apply: (all: string[]) => all })).is<string[]>(true);
typeOf(await withErased.state(capacity({ types: ["paid"] }, 1))).is<number>(true);
shop.state<string[]>({ name: "n", query: [], initial: [], apply: (all, { type }) => [...all, type] });
shop.decide<number>(seats, () => []);
shop.decide<{ seats: number }>({ seats }, () => []);
untyped.decide(JSON.parse("[]"), () => []);
untyped.state(JSON.parse("{}"));

// Types that are derived from methods.
declare const ofDecide: Parameters<Shop["decide"]>;
declare const ofState: Parameters<Shop["state"]>;
typeOf(ofDecide[0]).is<Query<ShopEvent["type"]>>(true);
typeOf(ofDecide[1]).is<Decision<StoredEvent<ShopEvent>[], ShopEvent>>(true);
typeOf(ofState[0]).is<Model<unknown, ShopEvent>>(true);
shop.decide(...ofDecide);
shop.decide.call(shop, [{ types: ["paid"] }], (events) => events);

// With the option `declaration`, the package must export each type in these signatures.
export const bound = { decide: shop.decide.bind(shop), state: shop.state.bind(shop), link: shop.link.bind(shop) };

// Generic wrappers, test doubles and subclasses.
export async function run<State, E extends AnyEvent>(stream: EventStream<E>, model: Model<State, E>): Promise<State> {
  await stream.decide(model, () => []);
  await stream.decide({ model }, () => []);
  await stream.decide(model.query, (events) => events);
  await stream.link(model);
  await stream.state({ ...model, apply: (state, event) => model.apply(state, event) });
  return stream.state(model);
}

declare const batch: Batch<ShopEvent>;
export const double: Pick<Shop, "read" | "state" | "watch"> = {
  read: async (query) => (query?.length ? batch : shop.read(query)),
  state: async (model) => (model.name === "n" ? model.initial : shop.state(model)),
  watch: (model, options) => shop.watch(model, options),
};
export const folding: Pick<Shop, "state"> = {
  state: async (model) => batch.events.reduce((state, event) => model.apply(state, event), model.initial),
};
export const port: { state<State>(model: Model<State, ShopEvent>): Promise<State> } = shop;

type Result<E extends AnyEvent> = Promise<Decided<E> | undefined>;
export class Traced<E extends AnyEvent> extends EventStream<E> {
  override state<State>(model: Model<State, E>): Promise<State> {
    return super.state(model);
  }

  override link<State>(subject: Query<E["type"]> | Model<State, E>): Promise<Link> {
    return "apply" in subject ? super.link(subject) : super.link(subject, { expiresIn: 60 });
  }

  override decide<State>(model: Model<State, E>, decision: Decision<State, E>): Result<E>;
  override decide<States>(models: Models<States, E>, decision: Decision<States, E>): Result<E>;
  override decide(query: Query<E["type"]>, decision: Decision<StoredEvent<E>[], E>): Result<E>;
  override decide(subject: unknown, decision: unknown, options?: DecideOptions): Result<E> {
    return super.decide(subject as never, decision as never, options);
  }
}

// A client in place of another.
type Paid = { type: "paid"; data: number };
declare const payments: EventStream<Paid>;
export const asEqual: EventStream<{ type: "paid"; data: number; note?: string }> = payments;
export const asShop: Shop = new EventStream({ url: "", basin: "", stream: "", events, erased: "skip" });
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- Programs use it for a client of any stream.
export const asAny: EventStream<any>[] = [shop, payments, untyped];
export const asDelivering: EventStream<ShopEvent, "deliver"> = shop;
run(shop, seats);
withErased.decide(seats, () => []);
withErased.state(seats);

// Declarations without the schemas of other versions.
defineEvents({ paid: { schema: inCents, version: 2, upcast: { 1: ({ euros }) => ({ anything: euros }) } } });
defineEvents({ paid: { tags: ({ id }) => [id], downcast: { 2: (data) => data.old } }, empty: {} });
declare const declaration: EventDeclaration<typeof inCents>;
declare const declarations: Record<string, EventDeclaration>;
defineEvents<{ paid: typeof inCents }>({ paid: declaration });
defineEvents({ paid: { ...declaration, version: 2, upcast: { 1: ({ euros }) => euros } } });
defineEvents(declarations);
export const one = <Schema extends StandardSchema>(paid: EventDeclaration<Schema>) => defineEvents({ paid });
export const all = <Schemas>(given: { [Name in keyof Schemas]: EventDeclaration<Schemas[Name]> }) =>
  defineEvents(given);
