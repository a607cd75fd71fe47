// Keeps the tag of a command out of the events and decisions of others.
//
// Programs copy `event.tags` into new events and queries, and may have tags that begin with `command:` themselves. So
// an event names the client's tag in its metadata. Reads remove that mark, and remember the tag. An erasure
// removes the mark, too, so only the order of its tags tells which one an erased event has from its command.

import { shared } from "../common/shared.js";
import type { AnyEvent, NewEvent, Query, QueryItem } from "../common/types.js";
import { isBare } from "./found.js";
import type { Found } from "./found.js";

export const COMMAND_PREFIX = "command:";
/** The tag of a command without an id. */
export const NO_COMMAND = COMMAND_PREFIX;
export const MARK = "client-tag";
export const INPUT_HASH = "client-input-hash";
/** The metadata of a command, which reads hide. */
export const COMMAND_KEYS = [MARK, INPUT_HASH];
const REMEMBERED_TAGS_MAX = 10_000;

/** All clients share these, because a program can copy tags from one stream to another. The oldest comes first. */
const remembered = shared("commandTags", new Set<string>());
/** For the `tags` of each event that was read, the one that it has from its command. */
const markedLists = shared("markedTagLists", new WeakMap<readonly string[], string>());

/** Adds the tag of a command after those of the user. */
export function withCommandTag<E extends AnyEvent>(event: NewEvent<E>, tag: string): NewEvent<E> {
  const own = markedTag(event) === NO_COMMAND ? event.tags?.slice(0, -1) : event.tags;
  return { ...event, tags: [own ?? [], tag].flat(), metadata: { ...event.metadata, [MARK]: tag } };
}

/** Keeps the user's last tag from passing for that of a command once the event is erased. */
export function withClearLastTag(event: NewEvent): NewEvent {
  return presumedTag(event) === undefined ? event : withCommandTag(event, NO_COMMAND);
}

/** The tag that a stored event has from its command. */
export function commandTagOf(event: Found): string | undefined {
  return isBare(event) ? presumedTag(event) : markedTag(event);
}

/** The last tag, if it looks like that of a command. */
export function presumedTag({ tags }: NewEvent): string | undefined {
  const tag = tags?.at(-1);
  return typeof tag === "string" && tag.startsWith(COMMAND_PREFIX) ? tag : undefined;
}

/** The presumed tag of an undeclared event can be the user's, so it counts only in this very list. */
export function notePresumedTag(event: Found): void {
  const tag = isBare(event) ? presumedTag(event) : undefined;
  if (tag !== undefined) markedLists.set(event.tags, tag);
}

/** The tag that the mark of an event names. Any writer can set the mark, so it counts only for tags of commands. */
function markedTag({ tags, metadata }: NewEvent): string | undefined {
  const tag = metadata?.[MARK];
  return tag?.startsWith(COMMAND_PREFIX) && tags?.includes(tag) ? tag : undefined;
}

/** Takes the mark out of an event that Leat has sent. */
export function unmark(event: NewEvent): void {
  const tag = markedTag(event);
  if (tag === undefined) return;
  const metadata = { ...event.metadata };
  for (const key of COMMAND_KEYS) delete metadata[key];
  if (Object.keys(metadata).length > 0) event.metadata = metadata;
  else delete event.metadata;
  markedLists.set(event.tags!, tag);
  remembered.delete(tag);
  remembered.add(tag);
  const [oldest = ""] = remembered;
  if (remembered.size > REMEMBERED_TAGS_MAX) remembered.delete(oldest);
}

/** The event without the tags of other commands. It keeps those by which `query` would find it the next time. */
export function withoutCopiedTags<E extends AnyEvent>(event: NewEvent<E>, query: Query): NewEvent<E> {
  const tags = event?.tags;
  if (!Array.isArray(tags) || !tags.some((tag) => isCopied(tag, tags))) return event;
  const isKept = (tag: string) => !isCopied(tag, tags) || query.some((item) => item?.tags?.includes(tag));
  return { ...event, tags: tags.filter(isKept) };
}

/** A read can mean the events of one command on one entity, unless its item has the very `tags` of an event. */
export function itemForRead(item: QueryItem): QueryItem {
  return item?.tags && markedLists.has(item.tags) ? withoutCopiedTag(item) : item;
}

/** Whether an item has the tag of a command beside other tags. An item that has it alone asks for that command. */
export function hasCopiedTag(item: QueryItem): boolean {
  const tags = item?.tags;
  return Array.isArray(tags) && tags.some((tag) => isCopied(tag, tags)) && !tags.every((tag) => isCopied(tag, tags));
}

export function withoutCopiedTag(item: QueryItem): QueryItem {
  return hasCopiedTag(item) ? { ...item, tags: item.tags?.filter((tag) => !isCopied(tag, item.tags!)) } : item;
}

function isCopied(tag: string, list: readonly string[]): boolean {
  return remembered.has(tag) || (markedLists.has(list) && markedLists.get(list) === tag);
}
