// Keeps the tag of a command out of the events and decisions of others.
//
// Programs copy `event.tags` into new events and queries, and may have tags that begin with `command:` themselves. So
// an event names the client's tag in its metadata. Reads remove that mark, and remember the tag.

import type { AnyEvent, NewEvent, Query, QueryItem } from "../common/types.js";

export const COMMAND_PREFIX = "command:";
export const MARK = "client-tag";
export const INPUT_HASH = "client-input-hash";
/** The metadata of a command, which reads hide. */
export const COMMAND_KEYS = [MARK, INPUT_HASH];
const REMEMBERED_TAGS_MAX = 10_000;

/** All clients share these, because a program can copy tags from one stream to another. The oldest comes first. */
const remembered = new Set<string>();
/** The `tags` of the events that had a mark. */
const markedLists = new WeakSet<readonly string[]>();

/** Adds the tag of a command after those of the user. */
export function withCommandTag<E extends AnyEvent>(event: NewEvent<E>, tag: string): NewEvent<E> {
  return { ...event, tags: [event.tags ?? [], tag].flat(), metadata: { ...event.metadata, [MARK]: tag } };
}

/** The tag that the mark of an event names. Any writer can set the mark, so it counts only for tags of commands. */
export function markedTag({ tags, metadata }: NewEvent): string | undefined {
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
  markedLists.add(event.tags!);
  remembered.delete(tag);
  remembered.add(tag);
  const [oldest = ""] = remembered;
  if (remembered.size > REMEMBERED_TAGS_MAX) remembered.delete(oldest);
}

/** The event without the tags of other commands. It keeps those by which `query` would find it the next time. */
export function withoutCopiedTags<E extends AnyEvent>(event: NewEvent<E>, query: Query): NewEvent<E> {
  const tags = event?.tags;
  if (!Array.isArray(tags) || !tags.some(isRemembered)) return event;
  const isKept = (tag: string) => !isRemembered(tag) || query.some((item) => item?.tags?.includes(tag));
  return { ...event, tags: tags.filter(isKept) };
}

/** A read can mean the events of one command on one entity, unless its item has the very `tags` of an event. */
export function itemForRead(item: QueryItem): QueryItem {
  return item?.tags && markedLists.has(item.tags) ? withoutCopiedTag(item) : item;
}

/** Whether an item has the tag of a command beside other tags. An item that has it alone asks for that command. */
export function hasCopiedTag(item: QueryItem): boolean {
  const tags = item?.tags;
  return Array.isArray(tags) && tags.some(isRemembered) && !tags.every(isRemembered);
}

export function withoutCopiedTag(item: QueryItem): QueryItem {
  return hasCopiedTag(item) ? { ...item, tags: item.tags?.filter((tag) => !isRemembered(tag)) } : item;
}

function isRemembered(tag: string): boolean {
  return remembered.has(tag);
}
