// The event store. The version of a stream is the number of its records.

import { randomUUID } from "node:crypto";
import {
  assertExpectedVersionMatchesCurrent,
  downcastRecordedMessage,
  ExpectedVersionConflictError,
  STREAM_DOES_NOT_EXIST,
  tryPublishMessagesAfterCommit,
  upcastRecordedMessage,
} from "@event-driven-io/emmett";
import type {
  DefaultEventStoreOptions,
  Event,
  EventStore,
  ExpectedStreamVersion,
  ReadEvent,
  ReadStreamOptions,
} from "@event-driven-io/emmett";
import type { AppendRecord } from "@s2-dev/streamstore";
import { Checkpoint } from "./checkpoint.js";
import { Client } from "./client.js";
import type { ClientOptions } from "./client.js";
import { LeatConsumer } from "./consumer.js";
import { MissingEventsError } from "./errors.js";
import { decode, encode, recorded } from "./events.js";
import type { LeatEventMetadata, OnErased } from "./events.js";
import { Feed } from "./feed.js";
import { headerOf, isLost, Stream } from "./stream.js";

const OPTIONS = ["url", "accessToken", "timeoutMs", "basin", "checkpointBasin", "feed", "erased", "hooks"];

export type LeatEventStoreOptions = ClientOptions &
  DefaultEventStoreOptions<LeatEventStore> & {
    /** The basin of the events. */
    basin: string;
    /** The basin for the checkpoints of consumers. Default: `{basin}-checkpoints`. */
    checkpointBasin?: string;
    /** The name of the feed. Default: `$all`. */
    feed?: string;
    /**
     * Whether reads and consumers throw at an erased event, deliver it as an `ErasedEvent`, or skip it.
     * Default: `error`.
     */
    erased?: OnErased;
  };

export interface LeatEventStore extends EventStore<LeatEventMetadata> {
  /** Creates both basins and the feed, as far as they are missing. Warns if the feed has a finite retention. */
  setUp(): Promise<void>;
  /** Creates a consumer of the events of all streams. It takes no options, and throws if it gets any. */
  consumer<EventType extends Event = Event>(): LeatConsumer<EventType>;
}

/** Returns an event store. It sends no request yet, and has nothing to close. It throws at an unknown option. */
export function getLeatEventStore(options: LeatEventStoreOptions): LeatEventStore {
  const unknown = Object.keys(options).find((name) => !OPTIONS.includes(name));
  if (unknown !== undefined) {
    throw new TypeError(`getLeatEventStore has no option ${JSON.stringify(unknown)}, only ${OPTIONS.join(", ")}.`);
  }
  const { basin, checkpointBasin = `${basin}-checkpoints`, feed = "$all", erased = "error", hooks } = options;
  if (!["error", "deliver", "skip"].includes(erased)) {
    throw new TypeError(`erased must be "error", "deliver" or "skip", but is ${JSON.stringify(erased)}.`);
  }
  if (checkpointBasin === basin) {
    throw new TypeError("checkpointBasin must differ from basin: each checkpoint would be a new event in the feed.");
  }
  const client = new Client(options);
  const open = (name: string) => new Stream(client, basin, name);

  return {
    async setUp() {
      await client.createBasin(basin);
      await client.createBasin(checkpointBasin);
      const { age } = (await client.enableFeed(basin, feed)).retention_policy;
      if (age === undefined) return;
      const remedy = `To keep them, send {"retention_policy":{"infinite":{}}} with PUT /v1/basins/${basin}/feed.`;
      const warning =
        `The feed of ${basin} deletes events after ${age} seconds. ` +
        `After that, no projection can be rebuilt. ${remedy}`;
      process.emitWarning(warning, { code: "LEAT_FEED_RETENTION" });
    },

    consumer(unsupported?: object) {
      checkNoConsumerOptions(unsupported);
      const openCheckpoint = (name: string) => new Checkpoint(new Stream(client, checkpointBasin, name), basin);
      return new LeatConsumer(new Feed(open, feed, erased), openCheckpoint);
    },

    streamExists: async (name) => (await open(name).tail()) > 0,

    async readStream<Read extends Event, Stored extends Event>(
      name: string,
      options?: ReadStreamOptions<bigint, Read, Stored>,
    ) {
      const events: ReadEvent<Read, LeatEventMetadata>[] = [];
      const { tail } = await scan(open(name), erased, options ?? {}, (event) => events.push(event));
      return { events, currentStreamVersion: BigInt(tail), streamExists: tail > 0 };
    },

    async aggregateStream(name, { evolve, initialState, read }) {
      let state = initialState();
      const { next, tail } = await scan(open(name), erased, read ?? {}, (event) => (state = evolve(state, event)));
      // The version of the state, so that a decision on a part of the stream cannot be appended.
      return { state, currentStreamVersion: BigInt(Math.min(next, tail)), streamExists: tail > 0 };
    },

    async appendToStream(name, events, { expectedStreamVersion, schema } = {}) {
      const batch = events.map((event) => ({ event, id: randomUUID() }));
      const [first] = batch;
      if (!first) {
        const version = BigInt(await open(name).tail());
        assertExpectedVersionMatchesCurrent(version, expectedStreamVersion, 0n);
        return { nextExpectedStreamVersion: version, createdNewStream: false };
      }
      const records = batch.map(({ event, id }) => encode(downcastRecordedMessage(event, schema?.versioning), id));
      const start = await append(open(name), first.id, records, expectedStreamVersion, client.timeoutMs);
      const stored = batch.map(({ event, id }, index) => recorded(event, id, name, start + index));
      await tryPublishMessagesAfterCommit<LeatEventStore>(stored, hooks);
      return { nextExpectedStreamVersion: BigInt(start + events.length), createdNewStream: start === 0 };
    },
  };
}

/** The consumers of Emmett's other stores take options such as `from`, which ported code may still pass. */
function checkNoConsumerOptions(options: object | undefined): void {
  const names = Object.entries(options ?? {}).flatMap(([name, value]) => (value === undefined ? [] : name));
  if (names.length === 0) return;
  throw new TypeError(
    `consumer() takes no options, but got ${names.join(", ")}. It delivers the events of all streams. ` +
      "Add processors with reactor() or projector(), and let them choose streams by metadata.streamName.",
  );
}

/** Returns the sequence number of the first record. */
async function append(
  stream: Stream,
  id: string,
  records: AppendRecord[],
  expected: ExpectedStreamVersion | undefined,
  timeoutMs: number,
) {
  const exact = expected === STREAM_DOES_NOT_EXIST ? 0n : typeof expected === "bigint" ? expected : undefined;
  const deadline = performance.now() + timeoutMs;
  // An append without a position could not be repeated safely, so every append gets one.
  let position = exact === undefined ? await stream.tail() : Number(exact);
  do {
    assertExpectedVersionMatchesCurrent(BigInt(position), expected, 0n);
    const outcome = await stream.append(position, id, records);
    if (outcome.isStored) return position;
    if (exact !== undefined) throw new ExpectedVersionConflictError(BigInt(outcome.tail), expected ?? exact);
    position = outcome.tail;
  } while (performance.now() < deadline);
  throw new Error(
    `Other writers of ${JSON.stringify(stream.name)} were faster for ${timeoutMs} ms. Nothing was stored.`,
  );
}

/** Visits the selected events. Returns the sequence number after them, and that after the stream. */
async function scan<Read extends Event, Stored extends Event>(
  stream: Stream,
  erased: OnErased,
  { from = 0n, to, maxCount, expectedStreamVersion, schema }: ReadStreamOptions<bigint, Read, Stored>,
  visit: (event: ReadEvent<Read, LeatEventMetadata>) => void,
): Promise<{ next: number; tail: number }> {
  const name = JSON.stringify(stream.name);
  let next = Number(from);
  const end = Math.min(Number(to ?? Infinity), next + Number(maxCount ?? Infinity));
  let tail: number | undefined;
  while (next < Math.min(end, tail ?? Infinity)) {
    const page = await stream.read({ seqNum: next }, { count: Math.min(end - next, 1_000) });
    const first = page.records[0]?.seqNum ?? page.tail ?? next;
    if (first > next) {
      throw new MissingEventsError(
        `The events of ${name} up to version ${first} have expired or were trimmed. ` +
          "Check the retention of the stream. If they should have been kept, " +
          '"leat repair --untrim POSITION BASIN STREAM" can bring them back (see docs/operate/repair.md).',
      );
    }
    tail = page.records.length > 0 ? page.tail : first;
    for (const record of page.records) {
      next = record.seqNum + 1;
      const isCommand = headerOf(record, "") !== undefined;
      if (isCommand) continue;
      if (isLost(record)) throw new MissingEventsError(`Version ${next} of ${name} is lost.`);
      const event = decode(record, stream.name, record.seqNum, erased) as
        ReadEvent<Stored, LeatEventMetadata> | undefined;
      if (event) visit(upcastRecordedMessage<Read, Stored, LeatEventMetadata>(event, schema?.versioning));
    }
  }
  tail ??= await stream.tail();
  assertExpectedVersionMatchesCurrent(BigInt(tail), expectedStreamVersion, 0n);
  return { next, tail };
}
