// Converts between the events of Emmett and records.

import { JSONParser } from "@event-driven-io/emmett";
import type {
  Event,
  ReadEvent,
  ReadEventMetadataWithGlobalPosition,
  ReadEventMetadataWithoutGlobalPosition,
} from "@event-driven-io/emmett";
import { AppendRecord } from "@s2-dev/streamstore";
import type { ReadRecord } from "@s2-dev/streamstore";
import { ErasedEventError } from "./errors.js";
import { headerOf, ID, isErased } from "./stream.js";

/** Metadata of an event that was read from its stream. */
export type LeatEventMetadata = ReadEventMetadataWithoutGlobalPosition;
/** Metadata of an event that was read from the feed. `globalPosition` is its sequence number there. */
export type LeatFeedMetadata = ReadEventMetadataWithGlobalPosition;

/** What a reader does at an erased event. */
export type OnErased = "error" | "deliver" | "skip";

/** What an erasure leaves of an event. It has a type of its own, so that no handler gets an event without its data. */
export type ErasedEvent = Event<"LeatErased", { type: string; tags: string[] }>;

/** The type of a record that has none. */
const UNTYPED = "LeatRecord";

type Written = Event & { metadata?: object };
export type Recorded = ReadEvent<Event, LeatEventMetadata>;

export function encode({ type, data, metadata }: Written, messageId: string): AppendRecord {
  return AppendRecord.string({
    headers: [
      ["type", type],
      [ID, messageId],
    ],
    body: JSONParser.stringify({ data, metadata }),
  });
}

/** Returns nothing for an erased event that is skipped. */
export function decode(record: ReadRecord, streamName: string, seqNum: number, erased: OnErased): Recorded | undefined {
  const type = headerOf(record, "type") ?? UNTYPED;
  const fallbackId = headerOf(record, "id") ?? `${streamName}:${seqNum}`;
  if (isErased(record)) {
    if (erased === "skip") return undefined;
    if (erased === "error") throw new ErasedEventError(streamName, BigInt(seqNum + 1));
    const event: ErasedEvent = { type: "LeatErased", data: { type, tags: tagsOf(record) } };
    return recorded(event, fallbackId, streamName, seqNum);
  }
  const messageId = headerOf(record, ID);
  if (messageId !== undefined) return recorded({ ...JSON.parse(record.body), type }, messageId, streamName, seqNum);
  const event = { type, data: foreignData(record.body), metadata: foreignMetadata(record) };
  return recorded(event, fallbackId, streamName, seqNum);
}

/** The data of an event of Emmett is an object, so any other body becomes its field `body`. */
function foreignData(body: string): Event["data"] {
  try {
    const data = JSON.parse(body || "{}");
    return typeof data === "object" && data !== null && !Array.isArray(data) ? data : { body };
  } catch {
    return { body };
  }
}

function tagsOf({ headers }: ReadRecord): string[] {
  return headers.filter(([name]) => name === "tag").map(([, value]) => value);
}

function foreignMetadata(record: ReadRecord): object {
  const tags = tagsOf(record);
  const others = record.headers.filter(([name]) => !/^(type|tag|id|leat-.*)$/.test(name));
  // The first header of a name counts.
  return { ...Object.fromEntries(others.reverse()), ...(tags.length > 0 && { tags }) };
}

export function recorded(
  { type, data, metadata }: Written,
  messageId: string,
  streamName: string,
  seqNum: number,
): Recorded {
  return {
    kind: "Event",
    type,
    data,
    metadata: { ...metadata, messageId, streamName, streamPosition: BigInt(seqNum + 1) },
  };
}
