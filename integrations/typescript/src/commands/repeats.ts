// Makes commands idempotent: tells the retry of a command from another command with the same id.
//
// A retry must succeed without storing anything, while a different command that reuses the id must fail with
// `id_in_use`, or it would be dropped silently. The events of a command carry its id as a tag, by which a later call
// finds them. The tag is also in the append condition, so of two concurrent attempts only one commits, and the other
// finds its events after the conflict.
//
// A call with the same hash of its input is a retry. But two callers can send the same id and input, each for an entity
// that comes from their login. So if the call reads another entity than the stored events have, its decision must yield
// the stored one. Without an equal hash, the decision must yield the stored events. In both cases, it runs on the
// states from before the stored command. See "Repeats" in docs/design/clients.md.

import type { AnyEvent, Cursor, Decided, NewEvent, Query, QueryItem, StoredEvent } from "../common/types.js";
import { LeatError } from "../errors.js";
import { appended } from "../events/append.js";
import type { Client } from "../events/client.js";
import { COMMAND_PREFIX, INPUT_HASH, withCommandTag } from "../events/command-tag.js";
import { canonicalData } from "../events/data.js";
import { withEvents } from "../events/decided.js";
import { hasOtherDueTime, otherDueTime } from "../events/due-time.js";
import type { StoredDueTime } from "../events/due-time.js";
import { readAll } from "../events/long-read.js";
import { START } from "../events/pages.js";
import type { FirstRead, PageOptions } from "../events/pages.js";
import { isAbort } from "../http/connection.js";

type Stored = StoredEvent & StoredDueTime & { erased?: true };

/** The result of a search for the id of a command. */
type Search = { earlier: EarlierCommand | undefined; cursor: Cursor };

/**
 * The id of a command, which its events have as a tag. An event id would not do: Leat looks for that only after the
 * cursor of the condition, and a retry has a cursor behind the stored events.
 */
export class CommandId {
  /** Matches the events of the command. */
  readonly item: QueryItem;
  readonly inputHash: string | undefined;
  readonly tag: string;
  readonly #client: Client;

  constructor(client: Client, id: string, inputHash: string | undefined) {
    if (typeof id !== "string" || id === "") {
      throw new TypeError(`commandId must be a string that is not empty, but is ${JSON.stringify(id)}.`);
    }
    this.inputHash = inputHash;
    this.tag = COMMAND_PREFIX + id;
    this.item = { tags: [this.tag] };
    this.#client = client;
  }

  /** The first request of `search`. */
  get firstRead(): FirstRead {
    return { query: [this.item], cursor: START, keepsMarks: true };
  }

  /**
   * Looks for stored events with this command id. Trimmed or expired events are no error here, because each model
   * checks for them in its own read.
   */
  async search(options: PageOptions, after = START): Promise<Search> {
    const { reader } = this.#client;
    const found = await readAll(reader, [this.item], after, { ...options, mayBeginLate: true, keepsMarks: true });
    return { earlier: this.findIn(found.events), cursor: found.cursor };
  }

  tagged<E extends AnyEvent>(events: readonly NewEvent<E>[]): NewEvent<E>[] {
    const hash = this.inputHash === undefined ? undefined : { [INPUT_HASH]: this.inputHash };
    return events.map((event) => withCommandTag({ ...event, metadata: { ...event.metadata, ...hash } }, this.tag));
  }

  /** The command that has used the id, if it is among these events. They must be read with `keepsMarks`. */
  findIn(events: readonly Stored[]): EarlierCommand | undefined {
    const stored = eventsOfCommand(events, this.tag);
    return stored.length > 0 ? new EarlierCommand(this.#client, this, stored) : undefined;
  }
}

/** A command that has stored events under the id of the current call. */
export class EarlierCommand {
  /** The position of its first event. */
  readonly first: number;
  readonly #client: Client;
  readonly #id: CommandId;
  readonly #stored: readonly Stored[];
  readonly #input: "same" | "other" | "unknown";

  constructor(client: Client, id: CommandId, stored: readonly Stored[]) {
    this.first = stored[0]!.position;
    this.#client = client;
    this.#id = id;
    this.#stored = stored;
    this.#input = compareInputs(id.inputHash, stored);
  }

  /** Returns the stored events if the call is a retry that needs no decision. */
  recognise(query: Query): Decided | undefined {
    if (this.#input !== "same" || this.#otherEntities(query).length > 0) return undefined;
    return this.#result;
  }

  /** Returns the stored events if the decision shows a retry, and fails with `id_in_use` otherwise. */
  async confirm(
    query: Query,
    decide: () => Promise<readonly NewEvent[]>,
    signal: AbortSignal | undefined,
  ): Promise<Decided> {
    const decided = await decide().catch((cause: unknown) => {
      throw isAbort(cause, signal) ? cause : this.#otherCommand(query, { cause });
    });
    const isRetry = this.#input === "same" && this.#hasStoredEntities(query, decided);
    // Equal events count with any input, because another release may declare other tags for them.
    if (!isRetry && !this.#hasStoredEvents(decided)) throw this.#otherCommand(query);
    if (this.#input !== "same") this.#checkDueTimes(decided);
    return this.#result;
  }

  get #result(): Decided {
    const positions = appended(this.first, this.first + this.#stored.length - 1, "repeat");
    return withEvents(positions, this.#stored, this.#client.declarations);
  }

  /** The tags that the call reads and the stored events lack, although those have another tag with the same prefix. */
  #otherEntities(query: Query): string[] {
    const stored = this.#entitiesIn(this.#stored);
    const prefixes = new Set(stored.map(prefixOf));
    return this.#entitiesIn(query).filter((tag) => !stored.includes(tag) && prefixes.has(prefixOf(tag)));
  }

  /** Whether the decided events have exactly the stored tags, for each prefix of `#otherEntities`. */
  #hasStoredEntities(query: Query, decided: readonly NewEvent[]): boolean {
    const prefixes = new Set(this.#otherEntities(query).map(prefixOf));
    const compared = (events: readonly NewEvent[]) =>
      JSON.stringify(this.#entitiesIn(events).filter((tag) => prefixes.has(prefixOf(tag))));
    return compared(decided) === compared(this.#stored);
  }

  /** The sorted tags with a prefix in events or in a query, without that of the command. An erasure keeps tags. */
  #entitiesIn(tagged: readonly { tags?: readonly string[] }[]): string[] {
    const all = new Set(tagged.flatMap(({ tags }) => tags ?? []));
    return [...all].filter((tag) => tag.includes(":") && tag !== this.#id.tag).sort();
  }

  /**
   * Whether types, tags and data are equal. Ids and metadata can differ between attempts, and an erased event has no
   * data to compare.
   */
  #hasStoredEvents(decided: readonly NewEvent[]): boolean {
    const { declarations } = this.#client;
    const isStored = (event: NewEvent, index: number) => {
      const earlier = withoutCopies(this.#stored[index]!, event);
      return declarations.has(event.type) ? declarations.isRepeat(event, earlier) : isSameEvent(event, earlier);
    };
    return decided.length === this.#stored.length && decided.every(isStored);
  }

  #checkDueTimes(decided: readonly (NewEvent & StoredDueTime)[]): void {
    if (this.#input === "other" && hasOtherDueTime(decided, this.#stored)) {
      throw this.#inUse("This call has another input and another due time. Another command needs another id.");
    }
    const difference = otherDueTime(decided, this.#stored, this.#client.connection.storeTimeMs);
    if (difference?.kind === "moved") throw this.#inUse(`This call is no retry, because ${difference.text}.`);
    // Each of these warnings concerns another request, whose timer may be lost, so none is left out.
    if (difference) console.warn(`${this.#describe()} This call counts as a retry, although ${difference.text}.`);
  }

  #otherCommand(query: Query, details: { cause?: unknown } = {}): LeatError {
    if (this.#input === "same") {
      const prefixes = [...new Set(this.#otherEntities(query).map(prefixOf))].map((prefix) => JSON.stringify(prefix));
      const reason =
        `This call has the same input, but reads another ${prefixes.join(" and ")} tag, and does not decide the ` +
        "stored ones. Another caller needs another id. If this is a retry, its events are stored. Keep the id, and " +
        "derive such tags from the request.";
      return this.#inUse(reason, details);
    }
    const hint = this.#id.inputHash ? " Those events have no hash of this commandName, input and inputKey." : "";
    const remedy =
      "Another command needs another id. " +
      "If this is a repeat, its events are stored. Keep the id, and keep the time and random values out of the " +
      "tags and data of its events.";
    return this.#inUse(`This call does not decide the same.${hint} ${remedy}`, details);
  }

  #inUse(reason: string, details: { cause?: unknown } = {}): LeatError {
    return new LeatError("id_in_use", `${this.#describe()} ${reason}`, { ...details, position: this.first });
  }

  #describe(): string {
    const id = JSON.stringify(this.#id.tag.slice(COMMAND_PREFIX.length));
    const stream = JSON.stringify(this.#client.options.stream);
    return `The commandId ${id} has stored events at position ${this.first} of ${stream}.`;
  }
}

/** Compares the hash of the call's input with the stored hashes. Erased events have lost theirs, and do not count. */
function compareInputs(inputHash: string | undefined, stored: readonly Stored[]): "same" | "other" | "unknown" {
  const hashes = stored.filter(({ erased }) => !erased).map(({ metadata }) => metadata?.[INPUT_HASH]);
  if (!inputHash || hashes.every((hash) => hash === undefined)) return "unknown";
  return hashes.every((hash) => hash === inputHash) ? "same" : "other";
}

/** Returns `account:` for `account:7`. */
function prefixOf(tag: string): string {
  return tag.slice(0, tag.indexOf(":") + 1);
}

/**
 * The events of the first append with this tag. A later one can have the tag too, if it has copied the tags of an
 * event.
 */
function eventsOfCommand(events: readonly Stored[], tag: string): Stored[] {
  const tagged = events.filter(({ tags }) => tags.includes(tag));
  const [first] = tagged;
  if (!first) return [];
  return tagged.filter(
    ({ position, timestamp }, index) => position === first.position + index && timestamp === first.timestamp,
  );
}

/**
 * Removes the tags of other commands. Events that were stored up to 0.1.4 begin with the tag of their own command, and
 * can have further ones that the decision had copied.
 */
function withoutCopies(stored: Stored, { tags = [] }: NewEvent): Stored {
  const beginsWithCommandTag = stored.tags[0] === tags.at(-1);
  const isCopy = (tag: string) => tag.startsWith(COMMAND_PREFIX) && !tags.includes(tag);
  return beginsWithCommandTag ? { ...stored, tags: stored.tags.filter((tag) => !isCopy(tag)) } : stored;
}

export function isSameEvent(decided: NewEvent, stored: Stored): boolean {
  if (decided.type !== stored.type || tagsOf(decided) !== tagsOf(stored)) return false;
  return stored.erased === true || canonicalData(decided) === canonicalData(stored);
}

function tagsOf({ tags }: NewEvent): string {
  return JSON.stringify([...new Set(tags)].sort());
}
