// Appends events at most once, and reports an unknown outcome as unknown.
//
// After a timeout or a lost response, an append may be stored, or may still be on its way. To make retries idempotent,
// the first event gets an id, and every attempt sends the same bytes. Leat responds to a duplicate with the earlier
// positions.
//
// Once an attempt may have been stored, the failure of a later one does not prove that nothing was. Only a success,
// `condition_failed` or `id_in_use` settles the outcome; otherwise the caller gets an `UnknownOutcomeError`. A random
// id is lost when the process crashes, so a retry from another process needs the user's own event id or a `commandId`.
//
// Leat refuses a duplicate whose data was erased, because it cannot compare that. After an attempt that may have been
// stored, an id that the client has made proves that those events are its own, and the append succeeds. The user's own
// id can be from a much earlier append, so the outcome stays unknown.

import { utf8 } from "../common/bytes.js";
import type { Appended, AppendedBatch, Condition, Cursor, Decided, NewEvent } from "../common/types.js";
import type { Options, Query } from "../common/types.js";
import { hasWarning } from "../common/warnings.js";
import type { Warned, Warnings } from "../common/warnings.js";
import { hasCode, isIdOfErased, LeatError, UnknownOutcomeError, withAdvice } from "../errors.js";
import { isAbort, isIndefinite } from "../http/connection.js";
import type { Connection, Limits } from "../http/connection.js";
import type { Client } from "./client.js";
import { COMMAND_KEYS, withoutCopiedTags } from "./command-tag.js";
import { asStored, withEvents, withReadEvents } from "./decided.js";
import type { StoredDueTime } from "./due-time.js";
import { withoutFeedKeys } from "./feed.js";
import { checkMetadata } from "./options.js";
import { checkCursor } from "./pages.js";
import type { Reader } from "./pages.js";
import { VERSION_KEY } from "./stored-form.js";
import type { Declarations } from "./stored-form.js";

const REQUEST_BYTES_MAX = 2 << 20;

type Receipt = Warned & { first: number; last: number; timestamp?: number };
type BatchReceipt = Receipt & Pick<AppendedBatch, "positions" | "skipped">;

/** One append, as each of its attempts sends it. */
type Sending<Body, Result> = {
  body: string;
  /** A field that only the response to this kind of append has. */
  expects: keyof Body & string;
  /** Adds the client's knowledge to a definite error. */
  explain: (error: unknown) => unknown;
  /**
   * Judges the erased events from this position on, which an attempt may have stored. Returns their receipt, or
   * `undefined` if an earlier call can have stored them as well.
   */
  receiptAt?: (first: number) => Body | undefined;
  resultOf: (receipt: Body, outcome: "new" | "repeat", limits: Limits) => Result | Promise<Result>;
};

/** The events of an append, of which the first has an id. Leat recognises a duplicate by that id. */
export type Identified = {
  events: readonly NewEvent[];
  /** Whether the user has chosen the id. A random one can only be found again by another attempt of the same call. */
  hasOwnId: boolean;
};

export class Writer {
  readonly #connection: Connection;
  readonly #declarations: Declarations;
  readonly #reader: Reader;
  readonly #warnings: Warnings;
  readonly #options: Options<"deliver">;
  readonly #path: string;

  constructor({ connection, declarations, reader, warnings, options, path }: Client) {
    this.#declarations = declarations;
    this.#connection = connection;
    this.#reader = reader;
    this.#warnings = warnings;
    this.#options = options;
    this.#path = path;
  }

  /** What the option `metadata` gives to the events of the current call. */
  metadataOfCall(): Record<string, string> | undefined {
    const { metadata } = this.#options;
    const given = typeof metadata === "function" ? metadata() : metadata;
    if (given === undefined) return undefined;
    // The user's function may return the metadata of another event, whose version and command must not be copied.
    const ownKeys = [VERSION_KEY, ...COMMAND_KEYS];
    return Object.fromEntries(checkMetadata(given).filter(([name]) => !ownKeys.includes(name)));
  }

  /** Checks the new events of a call, and returns their stored form. `query` is that of its condition. */
  prepare(events: readonly NewEvent[], query: Query, metadata: Record<string, string> | undefined): NewEvent[] {
    return events.map((given) => {
      const event = this.#declarations.encode(withoutCopiedTags(given, query));
      return withoutFeedKeys(metadata ? { ...event, metadata: { ...metadata, ...event.metadata } } : event);
    });
  }

  async append(identified: Identified, condition: Condition | undefined, limits: Limits): Promise<Appended> {
    return this.#send(this.#sending(identified, condition), limits);
  }

  #sending({ events, hasOwnId }: Identified, condition: Condition | undefined): Sending<Receipt, Appended> {
    const { position, history } = checkCursor(condition?.after);
    const query = this.#declarations.expand(condition?.failIfEventsMatch ?? []);
    const body = JSON.stringify({
      events,
      condition: condition && { fail_if_events_match: query, after: position, history },
    });
    return {
      body,
      expects: "last",
      explain: (error) => this.#explain(error, events, query),
      receiptAt: (first) => (hasOwnId ? undefined : { first, last: first + events.length - 1 }),
      resultOf: ({ first, last }, outcome) => appended(first, last, hasOwnId ? outcome : "new"),
    };
  }

  /** Like `#sending`, but the result has the stored events. */
  #sendingDecided(identified: Identified, condition: Condition & { after: Cursor }): Sending<Receipt, Decided> {
    const sending = this.#sending(identified, condition);
    const parts = { reader: this.#reader, declarations: this.#declarations };
    return {
      ...sending,
      resultOf: async (receipt, outcome, limits) => {
        const result = await sending.resultOf(receipt, outcome, limits);
        const { first, timestamp } = receipt;
        if (outcome === "repeat" || timestamp === undefined) {
          return withReadEvents(result, condition.after.history, parts, limits);
        }
        const stored = identified.events.map((event, index) => asStored(event, first + index, timestamp));
        return withEvents(result, stored, this.#declarations);
      },
    };
  }

  /** Appends the events whose ids are new. */
  async appendSkippingStored(events: readonly NewEvent[], limits: Limits): Promise<AppendedBatch> {
    const sending: Sending<BatchReceipt, AppendedBatch> = {
      body: JSON.stringify({ events, skip_stored: true }),
      expects: "skipped",
      explain: (error) => this.#explainBatch(error, events),
      resultOf: ({ first, last, positions, skipped }, outcome) =>
        Object.assign(appended(first, last, outcome), { positions, skipped }),
    };
    return this.#send(sending, limits);
  }

  #send<Body extends Receipt, Result extends Appended>(
    sending: Sending<Body, Result>,
    limits: Limits,
  ): Promise<Result> {
    const { body, expects, explain, receiptAt, resultOf } = sending;
    // Leat would close the connection before it has the whole request, which looks like an unknown outcome.
    if (utf8(body).length > REQUEST_BYTES_MAX) {
      throw new LeatError("invalid", "The events of one append must not exceed 1 MiB.");
    }
    let mayBeStored = false;
    const note = (error: unknown, signal: AbortSignal | undefined) => {
      // Leat looks for the id before the condition, and an attempt that is still under way will meet the same event.
      const isRefused = hasCode(error, "condition_failed") || hasCode(error, "id_in_use");
      const isSettled = isRefused && !(receiptAt && isIdOfErased(error));
      mayBeStored = isAbort(error, signal) || (!isSettled && (mayBeStored || isIndefinite(error)));
    };
    const { basin, stream } = this.#options;
    const request = { path: `${this.#path}/events`, parameters: { basin }, body, expects };
    const send = async ({ signal, waitedMs }: Limits): Promise<Result> => {
      const answer = this.#connection.call<Body>({ ...request, signal, waitedMs }, (error) => note(error, signal));
      const { receipt, isRepeat } = await answer.then(
        ({ body, headers }) => ({ receipt: body, isRepeat: headers.get("leat-repeat") === "true" }),
        (error: unknown) => {
          if (!mayBeStored) throw explain(error);
          if (!receiptAt || !isIdOfErased(error) || isAbort(error, signal)) {
            throw new UnknownOutcomeError(error, () => send({}));
          }
          const receipt = receiptAt((error as LeatError).position!);
          if (!receipt) throw new UnknownOutcomeError(ofUnknownWriter(error as LeatError), () => send({}));
          return { receipt, isRepeat: true };
        },
      );
      const { warning } = receipt;
      if (warning) {
        const message = `Leat warns about the stream ${JSON.stringify(stream)}: ${warning}`;
        // Each warning about a due time concerns another request, whose timer may be lost.
        if (hasWarning(receipt, "other_due_time")) console.warn(message);
        else this.#warnings.once(hasWarning(receipt, "events_expire") ? "retention" : warning, message);
      }
      return resultOf(receipt, isRepeat ? "repeat" : "new", { signal });
    };
    return send(limits);
  }

  /**
   * Appends the events of a decision. `oldest` is the first position that the stream still has.
   *
   * Leat looks for an id only after the cursor of a condition, and a later command has a later cursor. So events with
   * the user's own id first go with a condition that covers the whole stream. It fails, unless Leat finds the id.
   */
  async appendDecided(
    identified: Identified,
    condition: Condition & { after: Cursor },
    oldest: number,
    limits: Limits,
  ): Promise<Decided> {
    const { position, history } = condition.after;
    if (identified.hasOwnId && position !== null && position >= oldest) {
      const anyEvent = { failIfEventsMatch: [], after: { position: oldest > 0 ? oldest - 1 : null, history } };
      try {
        // This request never stores anything, so erased events cannot be its own.
        return await this.#send({ ...this.#sendingDecided(identified, anyEvent), receiptAt: undefined }, limits);
      } catch (error) {
        const later = error instanceof LeatError && error.code === "events_gone" ? (error.oldest ?? 0) : 0;
        if (later > oldest) return this.appendDecided(identified, condition, later, limits);
        if (!hasCode(error, "condition_failed")) throw error;
      }
    }
    return this.#send(this.#sendingDecided(identified, condition), limits);
  }

  /**
   * Adds the client's knowledge to the error of an append. For declared events, `id_in_use` can be a retry from a
   * deployment with other declarations. Leat's advice to choose another id would then store the events twice.
   */
  #explain(error: unknown, events: readonly NewEvent[], query: Query): unknown {
    if (isIdOfErased(error)) return error;
    if (!hasCode(error, "id_in_use") || !events.some(({ type }) => this.#declarations.has(type))) {
      return this.#declarations.explainDenial(error, [...query, { types: events.map(({ type }) => type) }]);
    }
    const { status, position, message } = error as LeatError;
    const fact = `The event at position ${position} has the id of the first new event, but another stored form.`;
    const cause = "If a release with other declarations has made this append, its events are stored already.";
    const remedy = "Keep the id, and read that event to compare it. A commandId recognises such repeats.";
    // Leat also refuses to move a timer that waits, and its message explains that.
    const opening = events.some(isTimer) ? `${message}.` : fact;
    return new LeatError("id_in_use", `${opening} ${cause} ${remedy}`, { status, position });
  }

  /** Like `#explain`, for an append that skips stored events. */
  #explainBatch(error: unknown, events: readonly NewEvent[]): unknown {
    if (!(error instanceof LeatError) || error.code !== "id_in_use") return this.#explain(error, events, []);
    const event = events[error.index ?? -1];
    if (!event || error.position === undefined || !this.#declarations.has(event.type)) return error;
    return withAdvice(error, "If a release with other declarations has stored this event, leave it out.");
  }
}

/** Rewords the refusal of an erased event's id, because Leat's message says that nothing was stored. */
function ofUnknownWriter({ code, status, position, reason }: LeatError): LeatError {
  const fact = `The erased event at position ${position} has their id, and can be from this call or an earlier one.`;
  const remedy = "No retry can tell which. To store the data again, use a new id.";
  return new LeatError(code, `${fact} ${remedy}`, { status, position, reason });
}

function isTimer(event: NewEvent & StoredDueTime): boolean {
  return event.due_at !== undefined;
}

export function withFirstId(events: readonly NewEvent[]): Identified {
  const id = events[0]?.id ?? randomUuid();
  const hasOwnId = id === events[0]?.id;
  return { events: events.map((event, index) => (index === 0 ? { ...event, id } : event)), hasOwnId };
}

/** Browsers have `crypto.randomUUID` only on secure pages, so this function makes the same kind of id. */
function randomUuid(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  // These bits are the version and the variant.
  bytes[6] = 0x40 | (bytes[6]! & 0x0f);
  bytes[8] = 0x80 | (bytes[8]! & 0x3f);
  const hex = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return hex.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

/** Builds the result of an append. `isRepeat` is not enumerable, so a retry's result equals the first, also as JSON. */
export function appended(first: number, last: number, outcome: "new" | "repeat"): Appended {
  return Object.defineProperty({ first, last }, "isRepeat", { value: outcome === "repeat" });
}
