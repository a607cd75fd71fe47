// Recognises repeated commands, and reports repeats.

import type { AnyEvent, Appended, Cursor, NewEvent, QueryItem, StoredEvent } from "../common/types.js";
import { LeatError } from "../errors.js";
import { appended } from "../events/append.js";
import type { Client } from "../events/client.js";
import { COMMAND_PREFIX, INPUT_HASH, withCommandTag } from "../events/command-tag.js";
import { canonicalData } from "../events/data.js";
import { readAll } from "../events/long-read.js";
import { START } from "../events/pages.js";
import type { FirstRead, PageOptions, Reader } from "../events/pages.js";
import type { Declarations } from "../events/stored-form.js";
import { isAbort } from "../http/connection.js";

type Stored = StoredEvent & { erased?: true };

/** A command that has stored events under an id. */
export type EarlierCommand = {
  /** The position of its first event. */
  first: number;
  /** Its positions, if it had the same input. Such a repeat needs no decision. */
  withSameInput: Appended | undefined;
  /** Returns its positions if the decision has the same events, and fails with `id_in_use` otherwise. */
  confirm(decided: Promise<readonly NewEvent[]>, signal: AbortSignal | undefined): Promise<Appended>;
};

/** The result of a search for the id of a command. */
type Search = { earlier: EarlierCommand | undefined; cursor: Cursor };

/**
 * The id of a command, which its events have as a tag. Leat looks for the id of an event only after the cursor, and a
 * later call has a later cursor.
 */
export class CommandId {
  /** Matches the events of the command. */
  readonly item: QueryItem;
  readonly inputHash: string | undefined;
  readonly #id: string;
  readonly #reader: Reader;
  readonly #tag: string;
  readonly #streamName: string;
  readonly #declarations: Declarations;

  constructor({ declarations, options, reader }: Client, id: string, inputHash: string | undefined) {
    if (typeof id !== "string" || id === "") {
      throw new TypeError(`commandId must be a string that is not empty, but is ${JSON.stringify(id)}.`);
    }
    this.inputHash = inputHash;
    this.#id = id;
    this.#reader = reader;
    this.#tag = COMMAND_PREFIX + id;
    this.#streamName = JSON.stringify(options.stream);
    this.#declarations = declarations;
    this.item = { tags: [this.#tag] };
  }

  /** The first request of `search`. */
  get firstRead(): FirstRead {
    return { query: [this.item], cursor: START, keepsMarks: true };
  }

  /** Each model knows whether it may miss events that are gone, so this read does not ask. */
  async search(options: PageOptions, after = START): Promise<Search> {
    const found = await readAll(this.#reader, [this.item], after, { ...options, mayBeginLate: true, keepsMarks: true });
    return { earlier: this.findIn(found.events), cursor: found.cursor };
  }

  tagged<E extends AnyEvent>(events: readonly NewEvent<E>[]): NewEvent<E>[] {
    const hash = this.inputHash && { [INPUT_HASH]: this.inputHash };
    return events.map((event) => withCommandTag({ ...event, metadata: { ...event.metadata, ...hash } }, this.#tag));
  }

  /** The command that has used the id, if it is among these events. They must still have their marks. */
  findIn(events: readonly Stored[]): EarlierCommand | undefined {
    const stored = eventsOfCommand(events, this.#tag);
    const first = stored[0]?.position;
    if (first === undefined) return undefined;
    const positions = appended(first, first + stored.length - 1, "repeat");
    const confirm = async (decision: Promise<readonly NewEvent[]>, signal: AbortSignal | undefined) => {
      const decided = await decision.catch((cause: unknown) => {
        throw isAbort(cause, signal) ? cause : this.#inUse(first, { cause });
      });
      if (!this.#areSame(decided, stored)) throw this.#inUse(first);
      return positions;
    };
    return { first, withSameInput: this.#hasSameInput(stored) ? positions : undefined, confirm };
  }

  /** An erasure removes the hash with the other metadata. */
  #hasSameInput(stored: readonly Stored[]): boolean {
    const hashes = stored.filter(({ erased }) => !erased).map(({ metadata }) => metadata?.[INPUT_HASH]);
    return this.inputHash !== undefined && hashes.length > 0 && hashes.every((hash) => hash === this.inputHash);
  }

  /**
   * Whether types, tags and data are equal. Ids and metadata can differ between attempts, and an erased event has no
   * data to compare.
   */
  #areSame(decided: readonly NewEvent[], stored: readonly Stored[]): boolean {
    const isStored = (event: NewEvent, index: number) => {
      const earlier = withoutCopies(stored[index]!, event);
      return this.#declarations.has(event.type)
        ? this.#declarations.isRepeat(event, earlier)
        : isSameEvent(event, earlier);
    };
    return decided.length === stored.length && decided.every(isStored);
  }

  #inUse(position: number, details: { cause?: unknown } = {}): LeatError {
    const fact =
      `The commandId ${JSON.stringify(this.#id)} has stored events at position ${position} ` +
      `of ${this.#streamName}, and this call does not decide the same.`;
    const remedy =
      "Another command needs another id. " +
      "If this is a repeat, its events are stored. Keep the id, and keep the time and random values out of the " +
      "tags and data of its events.";
    const hint = this.inputHash ? " Those events have no hash of this commandName, input and inputKey." : "";
    return new LeatError("id_in_use", `${fact}${hint} ${remedy}`, { ...details, position });
  }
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

/** Releases up to 0.1.4 have stored the tags of other commands that a decision had copied. */
function withoutCopies(stored: Stored, { tags = [] }: NewEvent): Stored {
  const isFromEarlierRelease = stored.tags[0] === tags.at(-1);
  const isCopy = (tag: string) => tag.startsWith(COMMAND_PREFIX) && !tags.includes(tag);
  return isFromEarlierRelease ? { ...stored, tags: stored.tags.filter((tag) => !isCopy(tag)) } : stored;
}

export function isSameEvent(decided: NewEvent, stored: Stored): boolean {
  if (decided.type !== stored.type || tagsOf(decided) !== tagsOf(stored)) return false;
  return stored.erased === true || canonicalData(decided) === canonicalData(stored);
}

function tagsOf({ tags }: NewEvent): string {
  return JSON.stringify([...new Set(tags)].sort());
}
