// Recognises repeated commands, and reports repeats.

import type { AnyEvent, Appended, NewEvent, StoredEvent } from "./types.js";

type Stored = StoredEvent & { erased?: true };

/** `isRepeat` is not enumerable, so that a repeat has a result that equals the first one, also as JSON. */
export function appended(first: number, last: number, outcome: "new" | "repeat"): Appended {
  return Object.defineProperty({ first, last }, "isRepeat", { value: outcome === "repeat" });
}

/** The events of the first append with this tag. A later one can have the tag too, if it has copied the tags of an event. */
export function eventsOfCommand(events: readonly Stored[], tag: string): Stored[] {
  const tagged = events.filter(({ tags }) => tags.includes(tag));
  const [first] = tagged;
  if (!first) return [];
  return tagged.filter(({ position, timestamp }, index) => position === first.position + index && timestamp === first.timestamp);
}

/** Whether types, tags and data are equal. Ids and metadata can differ between attempts, and an erased event has no data to compare. */
export function areSameEvents(decided: readonly NewEvent[], stored: readonly Stored[]): boolean {
  return decided.length === stored.length && decided.every((event, index) => isSameEvent(event, stored[index]!));
}

function isSameEvent(decided: NewEvent, stored: Stored): boolean {
  if (decided.type !== stored.type || tagsOf(decided) !== tagsOf(stored)) return false;
  return stored.erased === true || dataOf(decided) === dataOf(stored);
}

function tagsOf({ tags }: NewEvent): string {
  return JSON.stringify([...new Set(tags)].sort());
}

/** A text that is equal for equal data. Leat returns bytes that are JSON as `data`, also if they were sent as `data_base64`. */
function dataOf({ data, data_base64 }: AnyEvent): string {
  const json = JSON.stringify(data);
  if (json !== undefined) return sortedJson(json);
  const bytes = Uint8Array.from(atob(data_base64 ?? ""), (char) => char.charCodeAt(0));
  try {
    return sortedJson(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes));
  } catch {
    return `bytes ${bytes.join()}`;
  }
}

function sortedJson(json: string): string {
  const sortFields = (_name: string, value: unknown) => {
    if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
    return Object.fromEntries(Object.entries(value).sort(([one], [other]) => (one < other ? -1 : 1)));
  };
  return JSON.stringify(JSON.parse(json, sortFields));
}
