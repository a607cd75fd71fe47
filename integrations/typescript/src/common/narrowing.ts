// Types that narrow the events of a stream to those that a query can match.
//
// Narrowing can break a program, because the compiler refuses a comparison with a type that cannot arrive. So a plain
// query, and a model that is written inside a call, keep the union of all events. The types here only let further
// programs compile. tests/compiler has the programs that must compile, and the messages for those that must not.
//
// The package exports all that this file exports, because a user's declaration files must be able to name these types.

import type { AnyEvent, Fold, Model, Query, ReadEvent } from "./types.js";

/**
 * The events among `E` that have one of these types. Unlike `Extract`, it also splits a member with several types.
 *
 * @example
 * type Sale = OfType<ShopEvent, "ordered" | "paid">;
 */
export type OfType<E extends AnyEvent, Type extends E["type"]> = E extends { type: Type }
  ? E
  : [E["type"] & Type] extends [never]
    ? never
    : E & { type: Type };

/** A query in which each item names its types. */
export type TypedQuery<Type extends string = string> = readonly {
  types: readonly Type[];
  tags?: readonly string[];
  stream?: string;
}[];

/**
 * A model that applies only some of the events of a stream. Unlike `Model`, it refuses a query item without `types`,
 * which would also match the other events.
 *
 * @example
 * const emails: TypedModel<string[], OfType<ShopEvent, "registered">> = { query: [{ types: ["registered"] }], … };
 */
export interface TypedModel<State, E extends AnyEvent, OnErased extends "deliver" = never> extends Model<
  State,
  E,
  OnErased
> {
  query: TypedQuery<E["type"]>;
}

/** The type names that an item of a query can match. An item without `types` matches all. */
type TypesOfItem<Item> = "types" extends keyof Item
  ? [NonNullable<Item["types"]>] extends [readonly never[]]
    ? string
    : Extract<Item["types"], readonly unknown[]>[number]
  : string;

/** The type names that a query can match. A query without items matches all. */
type TypesOf<Items> = Items extends readonly never[]
  ? string
  : Items extends readonly (infer Item)[]
    ? Item extends unknown
      ? TypesOfItem<Item>
      : never
    : string;

/** A model that can apply each of the events `E` that a query of the type `Items` matches. */
type ModelOfQuery<State, Items, E extends AnyEvent, OnErased extends "deliver"> = Fold<
  State,
  E["type"],
  ReadEvent<OfType<E, E["type"] & TypesOf<Items>>, OnErased>
>;

/**
 * A model for a client of the events `E`. It applies either all of them, or the types that its query names. The
 * compiler infers `Given`, which is the type of the argument.
 */
export type ModelFor<State, E extends AnyEvent, OnErased extends "deliver", Given> =
  Model<State, E, OnErased> | (NarrowModel<State, E, OnErased, Given> & Infers<Given>);

/** It is `never` unless `Given` applies only some events, so that `Model` alone gives `apply` its parameter types. */
type NarrowModel<State, E extends AnyEvent, OnErased extends "deliver", Given> =
  Given extends Model<State, E, OnErased>
    ? never
    : Given extends ModelOfQuery<State, FieldOf<Given, "query">, E, OnErased>
      ? // eslint-disable-next-line @typescript-eslint/no-explicit-any -- The condition has checked the events.
        Fold<State, E["type"], any>
      : never;

/** Accepts any value, and lets the compiler infer its type as `Given`. A bare `Given` would hide misspelt fields. */
type Infers<Given> = [Given] extends [never] ? Given : unknown;

/** The type of a field, or `unknown` if there is no such field. */
export type FieldOf<Fields, Key> = Key extends keyof Fields ? Fields[Key] : unknown;

/**
 * Chooses a type by the first argument of `decide`. The compiler infers `Items` only from the query of one model, and
 * `Queries` only from those in an object of models.
 */
export type BySubject<Items, Queries, ForModel, ForModels, ForQuery> = unknown extends Items
  ? unknown extends Queries[keyof Queries]
    ? ForQuery
    : ForModels
  : ForModel;

/** The first argument of `decide`: a model, an object of models, or a query. */
export type Subject<State, States, Items, Queries, E extends AnyEvent, OnErased extends "deliver"> = BySubject<
  Items,
  Queries,
  ModelOfQuery<State, Items, E, OnErased> & { query: Infers<Items> },
  { [Key in keyof States]: ModelOfQuery<States[Key], FieldOf<Queries, Key>, E, OnErased> } & {
    [Key in keyof Queries]: { query: Infers<Queries[Key]> };
  },
  Query<E["type"]>
>;
