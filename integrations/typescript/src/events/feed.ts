// What differs for a feed: the stream with a copy of each event in the other streams of its basin.
//
// Leat sends a copy with the time at which the feed has collected it, which can be years after an imported event. The
// original's time and position are in the metadata. See "Feeds" in docs/design/clients.md.

import type { NewEvent } from "../common/types.js";
import { LeatError } from "../errors.js";
import type { Found } from "./found.js";

/** The default name of a feed. An ordinary stream can have it too, and a feed can have another. */
export const FEED_NAME = "$all";
/** The metadata that a feed adds to each copy. */
const FEED_KEYS = ["leat-type", "leat-incarnation", "leat-seq-num", "leat-timestamp"];

/** Gives an event of a feed the time and the position that it has in its own stream. */
export function withOrigin(event: Found): Found {
  const { stream, metadata } = event;
  // A writer of plain records can use the same names in an ordinary stream.
  if (stream === undefined || metadata?.["leat-timestamp"] === undefined) return event;
  const dated = { ...event, timestamp: Number(metadata["leat-timestamp"]) };
  const isCopy = metadata["leat-type"] === "record" || metadata["leat-type"] === "reference";
  if (isCopy) dated.streamPosition = Number(metadata["leat-seq-num"]);
  return dated;
}

/**
 * Whether two events have the same stream, position and time in their own stream. The time alone is not enough, because
 * all events of an append share it. The time of collection does not count, because a resent event no longer has it.
 */
export function haveSameOrigin(one: Found, other: Found): boolean {
  const [first, second] = [withOrigin(one), withOrigin(other)];
  return (["stream", "streamPosition", "timestamp"] as const).every((field) => first[field] === second[field]);
}

/** Lets a new event take over the metadata of a copy. Leat would refuse the feed's own names. */
export function withoutFeedKeys(event: NewEvent): NewEvent {
  const given = Object.entries(event.metadata ?? {});
  const kept = given.filter(([name]) => !FEED_KEYS.includes(name));
  return kept.length === given.length ? event : { ...event, metadata: Object.fromEntries(kept) };
}

/** Whether the feed has only a reference to an event, without its data. */
export function isReference({ stream, metadata, erased, lost }: Found): boolean {
  return stream !== undefined && !erased && !lost && metadata?.["leat-type"] === "reference";
}

/** Makes each access to the data of a reference fail. Code that needs only types and tags can do with it. */
export function withUnreadableData(reference: Found): Found {
  const { position } = reference;
  const get = () => {
    const fact = `The feed has only a reference to the event at position ${position}, without its data`;
    const cause = 'because the record is encrypted or too large, or the feed has "bodies": false.';
    const remedy = "Read it at its streamPosition with forStream(event.stream).";
    throw new LeatError("bad_event", `${fact}, ${cause} ${remedy}`, { position });
  };
  return Object.defineProperties({ ...reference }, { data: { enumerable: true, get }, data_base64: { get } });
}

/** A basin that creates streams on append shows a missing stream as empty, which would hide a missing feed. */
export function missingFeed(namespace: string | undefined): LeatError {
  if (namespace) return noFeedForTenant();
  const remedy = "Call setUp with a token that may enable it.";
  return new LeatError("stream_not_found", `The basin has no feed named "${FEED_NAME}". ${remedy}`);
}

function noFeedForTenant(): LeatError {
  const cause = "This token puts a prefix before the names of streams (auto_prefix_streams)";
  const fact = `"${FEED_NAME}" is not the feed, but a stream that does not exist.`;
  const remedy = "Keep the events of a tenant in one stream, or read the feed with a token for all streams.";
  return new LeatError("stream_not_found", `${cause}, so ${fact} ${remedy}`);
}
