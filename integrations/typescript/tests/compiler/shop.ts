// What the programs in this folder share. compiler.test.ts compiles them, and nothing runs them.

import { defineEvents } from "leat-events";
import type { EventOf, EventStream, Model } from "leat-events";
import * as z from "zod";

export const events = defineEvents({
  registered: { schema: z.object({ email: z.string() }) },
  ordered: { schema: z.object({ show: z.string(), price: z.object({ cents: z.int(), currency: z.string() }) }) },
  paid: { schema: z.object({ cents: z.int() }) },
});
export type ShopEvent = EventOf<typeof events>;
export type Shop = EventStream<ShopEvent>;
export type Registered = Extract<ShopEvent, { type: "registered" }>;

export declare const shop: Shop;
export declare const withErased: EventStream<ShopEvent, "deliver">;
export declare const untyped: EventStream;
export declare const seats: Model<number, ShopEvent>;
export declare const emails: Model<string[], Registered>;

export const inEuros = z.object({ euros: z.number() });
export const inCents = z.object({ cents: z.int() });
export const inAmount = z.object({ amount: z.int(), currency: z.enum(["EUR", "USD"]) });

type IsSame<One, Other> = (<T>() => T extends One ? 1 : 2) extends <T>() => T extends Other ? 1 : 2 ? true : false;

/** `typeOf(value).is<Type>(true)` compiles only for exactly that type, so neither for `any` nor for `never`. */
export declare function typeOf<Actual>(value: Actual): { is<Expected>(isSame: IsSame<Actual, Expected>): void };
