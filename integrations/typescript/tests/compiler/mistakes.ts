// Programs that must not compile. Each comment `error:` has a pattern for the message about the statement below it.

import { defineEvents } from "leat-events";
import type { Model, OfType, StoredEvent, TypedModel, TypedQuery } from "leat-events";
import { emails, inAmount, inCents, inEuros, seats, shop, withErased } from "./shop.js";
import type { Registered, ShopEvent } from "./shop.js";

declare const apply: (count: number, event: StoredEvent<Registered>) => number;
declare const phones: Model<number, { type: "registered"; data: { email: string; phone: string } }>;
declare const foreign: Model<number, { type: "shipped" }>;
const counter = { name: "counter", initial: 0 };
const version2 = { schema: inCents, version: 2, versionSchemas: { 1: inEuros } };

// error: 'price' is missing
shop.decide(seats, () => [{ type: "ordered", data: { show: "jazz" } }]);
// error: '"orderd"' is not assignable
shop.decide(seats, () => [{ type: "orderd", data: { cents: 1 } }]);
// error: 'currency' is missing
shop.decide({ seats, emails }, () => [{ type: "ordered", data: { show: "jazz", price: { cents: 1 } } }]);
// error: 'price' is missing
shop.decide(emails, async (all) => [{ type: "ordered", data: { show: all.join() } }]);
// error: 'price' is missing
shop.decide({ ...counter, query: [], apply: (n) => n + 1 }, (n) => [{ type: "ordered", data: { show: `${n}` } }]);
// error: 'price' is missing
shop.decide([{ types: ["paid"] }], () => [{ type: "ordered", data: { show: "jazz" } }]);
// error: 'price' is missing
shop.matching([{ types: ["paid"] }]).decide(() => [{ type: "ordered", data: { show: "jazz" } }]);
// error: '"payd"' is not assignable
shop.decide([{ types: ["payd"] }], () => []);
// error: '"payd"' is not assignable
shop.decide({ ...counter, query: [{ types: ["payd"] }], apply: (n) => n + 1 }, () => []);
// error: 'seat' does not exist
shop.decide({ seats, emails }, ({ seat }) => (seat ? [] : []));
// error: 'number' is not assignable to type 'string'
shop.decide(seats, (free: string) => (free ? [] : []));
// error: 'conflictWith' does not exist
shop.decide({ ...seats, conflictWith: [] }, () => []);
// error: 'conflictWith' does not exist
shop.decide({ seats: { ...seats, conflictWith: [] } }, () => []);
// error: 'form' does not exist
shop.state({ ...seats, form: "oldest" });
// error: 'form' does not exist
shop.state({ ...emails, form: "oldest" });

// error: '"payd"' is not assignable
shop.matching([{ types: ["payd"] }]);
// error: 'types' is missing
shop.matching([{ types: ["paid"] }, { tags: ["a"] }]);
// error: 'email' does not exist
(await shop.matching([{ types: ["paid"] }]).read()).events.map(({ data }) => data.email);
// error: 'data' is possibly 'undefined'
(await withErased.matching([{ types: ["paid"] }]).read()).events.map(({ data }) => data.cents);
// error: '"payd"' is not assignable
shop.reaction(["payd"], () => {});
// error: 'email' does not exist
shop.reaction(["registered", "paid"], ({ data }) => data.email);
// error: '"paid"' is not assignable to type '"registered"'
shop.reaction(["paid"], (event: StoredEvent<Registered>) => event);
// error: '"payd"' does not satisfy
export type Misspelt = OfType<ShopEvent, "payd">;

// error: is not assignable to type '"registered"'
shop.state({ ...counter, query: [{ types: ["paid"] }], apply });
// error: is not assignable to type '"registered"'
shop.state({ ...counter, query: [{ types: ["registered"] }, { tags: ["a"] }], apply });
// error: is not assignable to type '"registered"'
shop.state({ ...counter, query: [], apply });
// error: is not assignable to type '"registered"'
shop.decide({ emails: { ...emails, query: [{ tags: ["a"] }] } }, () => []);
// error: phone: string
shop.state(phones);
// error: 'phone' is missing
shop.decide({ phones }, () => []);
// error: 'types' is missing
export const byTag: typeof emails = { ...emails, query: [{ tags: ["a"] }] as const satisfies TypedQuery };
// error: 'types' is missing
export const open: TypedModel<number, Registered> = { ...counter, query: [{ tags: ["a"] }], apply };
// error: '"paid"' is not assignable to type '"registered"'
export const wider: TypedModel<number, Registered> = { ...counter, query: [{ types: ["paid"] }], apply };
// error: "shipped"
shop.state(foreign);
// error: erased|deliver
withErased.state(emails);
// error: erased|deliver
withErased.decide(emails, () => []);

// error: 'tag' does not exist
defineEvents({ paid: { schema: inCents, tag: [] } });
// error: 'euro' does not exist
defineEvents({ paid: { ...version2, upcast: { 1: ({ euro }) => ({ cents: 100 * euro }) } } });
// error: 'cents' is missing
defineEvents({ paid: { ...version2, upcast: { 1: ({ euros }) => ({ cent: 100 * euros }) } } });
// error: 'euros' is missing
defineEvents({ paid: { schema: inEuros, versionSchemas: { 2: inCents }, downcast: { 2: (data) => data } } });
// error: 'cents' is missing
defineEvents({
  paid: {
    schema: inAmount,
    version: 3,
    versionSchemas: { 1: inEuros, 2: inCents },
    upcast: { 1: (data) => data, 2: ({ cents }) => ({ amount: cents, currency: "EUR" }) },
  },
});
