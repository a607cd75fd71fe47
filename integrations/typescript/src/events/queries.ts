// Matches events with queries, and compares queries.

import type { NewEvent, Query, QueryItem } from "../common/types.js";
import { claimsOf } from "../http/link.js";

/** An item of a condition, which fails if more than `tolerate` events match it. */
export type ConditionItem = QueryItem & { tolerate?: number };

/** Only an event of a feed has a `stream`. */
type Candidate = NewEvent & { stream?: string };

export function matches({ types, tags, stream }: QueryItem, event: Candidate): boolean {
  if (stream && stream !== event.stream) return false;
  const hasType = !types?.length || types.includes(event.type);
  return hasType && (tags ?? []).every((tag) => event.tags?.includes(tag));
}

export function matchesQuery(query: Query, event: Candidate): boolean {
  return itemsOf(query).some((item) => matches(item, event));
}

/** Whether no event can fail to match. */
export function matchesEverything(query: Query): boolean {
  return itemsOf(query).some((item) => lacksTypesAndTags(item) && !item?.stream);
}

/** Whether the query matches all events of at least one stream. */
export function matchesWholeStream(query: Query): boolean {
  return itemsOf(query).some(lacksTypesAndTags);
}

function lacksTypesAndTags(item: QueryItem): boolean {
  return !item?.types?.length && !item?.tags?.length;
}

/** A text that is equal for queries that differ only in order and repeats. */
export function canonicalQuery(query: Query): string {
  return JSON.stringify([...new Set(itemsOf(query).map(canonicalItem))].sort());
}

/** The items of a query, in a form that can be joined with others. A query without items matches every event. */
export function itemsOf(query: Query): Query {
  return query.length > 0 ? query : [{}];
}

export function isQuery(query: unknown): boolean {
  return Array.isArray(query) && query.every(isItem);
}

/** Leat checks the rest. */
export function isItem(item: unknown): boolean {
  if (typeof item !== "object" || item === null || Array.isArray(item) || "tolerate" in item) return false;
  const { types = [], tags = [] } = item as QueryItem;
  return Array.isArray(types) && Array.isArray(tags);
}

export function isSameItem(one: QueryItem, other: QueryItem): boolean {
  return canonicalItem(one) === canonicalItem(other);
}

function canonicalItem({ types, tags, stream }: QueryItem): string {
  return JSON.stringify([[...new Set(types)].sort(), [...new Set(tags)].sort(), stream ?? null]);
}

/** The query in the claims of a link, if it has one. */
export function queryOfLink(link: string): Query | undefined {
  const query = claimsOf(link)?.events?.query;
  return Array.isArray(query) && !matchesWholeStream(query) ? query : undefined;
}
