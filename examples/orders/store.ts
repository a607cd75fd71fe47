// Orders in Leat: each order has a stream with its events.

import { setTimeout as sleep } from "node:timers/promises";
import { AppendInput, AppendRecord, RangeNotSatisfiableError, S2Error } from "@s2-dev/streamstore";
import type { AppendAck, ReadFrom, ReadRecord, S2Basin, S2Stream } from "@s2-dev/streamstore";
import { apply, decide, hasDetails, NEW_ORDER, Rejected } from "./order.ts";
import type { Event, Order } from "./order.ts";

export const BASIN = "order-service";
/** The stream of an order has this before its id. */
export const PREFIX = "order-";

/** A snapshot follows at the latest after this many records, so reading twice as many always finds one. */
const SNAPSHOT_EVERY = 50;
const ATTEMPTS_MAX = 20;
export const TIMEOUT_MS = 5_000;

/** An event as it is stored, with the id of the request that caused it. */
type Stored = Event & { request: string };
export type Body = Stored | { type: "snapshot"; order: Order };

/** An event as clients see it. */
export type Recorded = Event & { seqNum: number; at: Date };

type History = {
  order: Order;
  /** The events among the records that were read, to recognise repeated requests. */
  events: (Stored & { seqNum: number; at: Date })[];
  /** The sequence number of the next record. */
  next: number;
  recordsSinceSnapshot: number;
};

export class Orders {
  readonly #basin: S2Basin;

  constructor(basin: S2Basin) {
    this.#basin = basin;
  }

  stream(id: string): S2Stream {
    return this.#basin.stream(PREFIX + id);
  }

  /** Reads an order from its last snapshot. */
  async load(id: string): Promise<History> {
    const { records, next } = await read<Body>(this.stream(id), { tailOffset: 2 * SNAPSHOT_EVERY });
    const history: History = { order: NEW_ORDER, events: [], next, recordsSinceSnapshot: 0 };
    for (const { seqNum, at, body } of records) {
      history.recordsSinceSnapshot += 1;
      if (body.type === "snapshot") {
        // In a long stream, the beginning was not read, so the order is wrong up to here.
        history.order = body.order;
        history.recordsSinceSnapshot = 0;
      } else if ("request" in body) {
        history.order = apply(history.order, body);
        history.events.push({ ...body, seqNum, at });
      }
    }
    return history;
  }

  /**
   * Executes a command once, however often it is called with the same request id.
   *
   * If the append fails, another command was faster, or nobody knows whether the event was stored. In both cases the
   * next attempt reads the order again: either the event is there, or it can no longer appear at that position.
   */
  async execute(id: string, request: string, command: string, details: Record<string, unknown>): Promise<Recorded> {
    for (let attempt = 1; ; attempt += 1) {
      try {
        const history = await this.load(id);
        const earlier = history.events.find((event) => event.request === request);
        if (earlier && !hasDetails(earlier, details)) throw new Rejected(409, "This Idempotency-Key belongs to a command with other details.");
        if (earlier) return withoutRequest(earlier);
        const event = decide(history.order, command, details);
        const bodies: Body[] = [{ ...event, request }];
        if (history.recordsSinceSnapshot >= SNAPSHOT_EVERY) bodies.push({ type: "snapshot", order: apply(history.order, event) });
        const { start } = await append(this.stream(id), bodies, history.next);
        return { ...event, seqNum: start.seqNum, at: start.timestamp };
      } catch (error) {
        if (!isWorthRepeating(error) || attempt === ATTEMPTS_MAX) throw error;
        await sleep(Math.random() * 20 * attempt);
      }
    }
  }
}

function withoutRequest({ request: _, ...event }: History["events"][number]): Recorded {
  return event;
}

/** Whether the error is a conflict, or comes from a server that is busy or does not answer. */
export function isWorthRepeating(error: unknown): boolean {
  if (!(error instanceof S2Error)) return false;
  return error.status === 412 || error.status === 429 || error.status < 400 || error.status >= 500;
}

/** Appends JSON values, on condition that the first one gets this sequence number. */
export function append(stream: S2Stream, bodies: unknown[], matchSeqNum: number): Promise<AppendAck> {
  const records = bodies.map((body) => AppendRecord.string({ body: JSON.stringify(body) }));
  return stream.append(AppendInput.create(records, { matchSeqNum }), { signal: AbortSignal.timeout(TIMEOUT_MS) });
}

/** Reads up to 1,000 JSON values, and the sequence number after them. */
export async function read<Body>(
  stream: S2Stream,
  from: ReadFrom,
): Promise<{ records: { seqNum: number; at: Date; body: Body }[]; next: number }> {
  try {
    const { records } = await stream.read({ start: { from } }, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    return {
      records: records
        .filter((record) => !isCommand(record))
        .map(({ seqNum, timestamp, body }) => ({ seqNum, at: timestamp, body: JSON.parse(body) })),
      next: records.at(-1)!.seqNum + 1,
    };
  } catch (error) {
    // There are no records at this position, or not even a stream.
    if (error instanceof RangeNotSatisfiableError) return { records: [], next: error.tail?.seqNum ?? 0 };
    if (error instanceof S2Error && error.code === "stream_not_found") return { records: [], next: 0 };
    throw error;
  }
}

/** Trim commands are records too. Their only header has an empty name. */
function isCommand(record: ReadRecord): boolean {
  return record.headers.length === 1 && record.headers[0]![0] === "";
}
