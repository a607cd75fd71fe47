// Applies the pages of one read to a state.

import type { Cursor } from "../common/types.js";
import type { Found } from "../events/found.js";
import type { Page } from "../events/pages.js";
import { extendSample } from "./identity.js";
import type { Identity, Sample } from "./identity.js";
import { decodeState, encodeState, survives } from "./state-json.js";

/** A state as JSON, so that no caller can change it. */
export type Snapshot = {
  json: string;
  sample: Sample;
  /** That of the newest event of the model. */
  timestamp: number;
  cursor: Cursor;
  /** A stream without an index has none. */
  edition: string | undefined;
  /** Events since the state was last saved, or all of them if it never is. */
  unsaved: number;
};

/** The state of a model up to a cursor. */
export type Folded = Snapshot & {
  identity: Identity;
  /** The first position that the stream had. */
  oldest: number;
  /** That of the last page. */
  mark: string | undefined;
  /** Why another fold must not begin with this state. */
  flaw: "several editions" | "lossy codec" | undefined;
  /** Returns the state for the user, who may change it. */
  state(): unknown;
};

/** An event that has no content. */
type Gap = { position: number; kind: "erased" | "lost" };

export class Fold {
  readonly #identity: Identity;
  #snapshot: Omit<Snapshot, "json">;
  #state: unknown;
  #oldest = 0;
  #mark: string | undefined;
  #hasSeveralEditions = false;
  readonly #gaps: Gap[] = [];

  /** Throws if the codec of the model cannot decode the start. */
  constructor(identity: Identity, start: Snapshot) {
    this.#identity = identity;
    this.#snapshot = start;
    this.#state = decodeState(identity.model, start.json);
  }

  get cursor(): Cursor {
    return this.#snapshot.cursor;
  }

  get unsaved(): number {
    return this.#snapshot.unsaved;
  }

  get hasSeveralEditions(): boolean {
    return this.#hasSeveralEditions;
  }

  hasEditionOf(page: Page): boolean {
    return page.edition === this.#snapshot.edition;
  }

  /** `accepted` are the events of the page that the model gets. */
  apply(page: Page, accepted: readonly Found[]): void {
    this.#hasSeveralEditions ||= !this.hasEditionOf(page);
    this.#oldest = page.oldest;
    this.#mark = page.mark;
    for (const { position, erased, lost } of page.events) {
      if (erased || lost) this.#gaps.push({ position, kind: lost ? "lost" : "erased" });
    }
    this.#snapshot = {
      // This comes first, because `apply` may change the events.
      sample: extendSample(this.#identity, this.#snapshot.sample, accepted),
      timestamp: page.events.at(-1)?.timestamp ?? this.#snapshot.timestamp,
      cursor: { position: page.head, history: page.history },
      edition: page.edition,
      unsaved: this.#snapshot.unsaved + page.events.length,
    };
    const { model, declarations } = this.#identity;
    for (const event of accepted) {
      const { position, type } = event;
      try {
        this.#state = model.apply(this.#state, declarations.decodeForApply(event));
      } catch (error) {
        noteFailure(error, { model: model.name, position, type });
        throw error;
      }
    }
  }

  /** Whether this fold has found the events of an earlier one unchanged. Both must have begun with the first event. */
  confirms(earlier: Fold): boolean {
    const head = earlier.cursor.position ?? -1;
    const isInBoth = ({ position }: Gap) => position >= this.#oldest && position <= head;
    const [gaps, earlierGaps] = [this.#gaps.filter(isInBoth), earlier.#gaps.filter(isInBoth)];
    return this.cursor.history === earlier.cursor.history && JSON.stringify(gaps) === JSON.stringify(earlierGaps);
  }

  /** Throws if the state is not JSON. */
  result(): Folded {
    const identity = this.#identity;
    const original = this.#state;
    const json = encodeState(identity.model, original);
    const isWhole = survives(identity.model, original, json);
    const flaw = !isWhole ? "lossy codec" : this.#hasSeveralEditions ? "several editions" : undefined;
    const state = () => (isWhole ? decodeState(identity.model, json) : original);
    return { ...this.#snapshot, json, identity, oldest: this.#oldest, mark: this.#mark, flaw, state };
  }
}

/**
 * Gives an error the field `failedAt`, or warns if it can take none, as a string cannot. Its class and its message
 * stay, because programs compare them.
 */
function noteFailure(error: unknown, failedAt: { model: string; position: number; type: string }): void {
  const field = { value: failedAt, enumerable: true, configurable: true, writable: true };
  if (Object(error) === error && Reflect.defineProperty(error as object, "failedAt", field)) return;
  const [model, type] = [failedAt.model, failedAt.type].map((name) => JSON.stringify(name));
  console.warn(`The model ${model} has failed at the event ${type} at position ${failedAt.position}.`);
}
