// The work after a catch-up: it keeps publications current, and removes erased bytes and unused tables.

import type { Warnings } from "../common/warnings.js";
import { hasCode, messageOf } from "../errors.js";
import { titleOf } from "./definition.js";
import type { Definition, Identity } from "./definition.js";
import type { Place } from "./driver.js";
import { locationOf } from "./other-versions.js";
import { Tables, textOf } from "./tables.js";
import type { Checkpoint } from "./tables.js";

const SWEEP_EVERY_MS = 3_600_000;
/** The shortest time between two updates of `leat_status`, so that not every read of a published view writes. */
const NOTE_CATCH_UP_EVERY_MS = 1_000;
/** Each attempt to take a publication over can delay a read and the reports. */
const RETRY_AFTER_MS = 1_000;
const DAY_MS = 24 * 3_600_000;
/** Until then, a former program can return without a build. */
const UNUSED_MS_MAX = 30 * DAY_MS;
/** A read waits for the sweep, and each of a thousand tenants can have a view of one stream. */
const SWEPT_PLACES_MAX = 20;

type Setup<Db> = { warnings: Warnings; definition: Definition<Db>; identity: Identity; tables: Tables<Db> };

/** The tables are right without this work, so its failures are only warnings. */
export class Upkeep<Db> {
  readonly #setup: Setup<Db>;
  #sweptAtMs = -Infinity;
  #noted = { checkpoint: "", atMs: -Infinity };
  #failedAtMs = -Infinity;

  constructor(setup: Setup<Db>) {
    this.#setup = setup;
  }

  scrub(): Promise<void> {
    return this.#attempt(async () => this.#setup.tables.place.scrub?.());
  }

  /** Stores the time of a catch-up, and takes over the publications that wait for these tables. */
  async noteCatchUp(reached: Checkpoint): Promise<void> {
    const { tables } = this.#setup;
    const note = { checkpoint: textOf(reached), atMs: Date.now() };
    if (!tables.isPublished || Math.abs(note.atMs - this.#failedAtMs) < RETRY_AFTER_MS) return;
    const isRecent = Math.abs(note.atMs - this.#noted.atMs) < NOTE_CATCH_UP_EVERY_MS;
    if (isRecent && note.checkpoint === this.#noted.checkpoint) return;
    const noteFailure = (error: unknown) => this.#noteFailure(error);
    const takeovers = await tables.noteCatchUp(reached).catch(noteFailure);
    if (!takeovers) return;
    if (!takeovers.areExpected) this.#noted = note;
    for (const name of takeovers.due) await tables.takeOver(reached, name).catch(noteFailure);
  }

  /** Lets the next catch-up look after publications at once, because tables were dropped. */
  expectTakeover(): void {
    this.#noted.atMs = -Infinity;
    this.#failedAtMs = -Infinity;
  }

  /** Notes that this view is in use, and looks after the other tables of its stream. */
  async sweepIfDue(current: Checkpoint): Promise<void> {
    const { identity, tables } = this.#setup;
    if (Math.abs(Date.now() - this.#sweptAtMs) < SWEEP_EVERY_MS) return;
    this.#sweptAtMs = Date.now();
    await this.#attempt(async () => {
      await tables.noteUse();
      if (tables.isNew && (await this.#hasOtherCode())) this.#warnOfOtherCode();
      const places: Place<Db>[] = [];
      for (const prefix of identity.prefixes) places.push(...(await tables.place.neighbours(prefix, "upkeep")));
      for (const place of someOf(places)) {
        await this.#attempt(() => this.#sweep(place, current));
        place.close?.();
      }
    });
  }

  #noteFailure(error: unknown): undefined {
    const { definition, warnings } = this.#setup;
    this.#failedAtMs = Date.now();
    // A lock is no fault: it belongs to a report, or to a process that does the same work.
    if (hasCode(error, "timed_out")) return;
    const fact = `${titleOf(definition)} could not update its published schema, and will try again`;
    warnings.once(`publication of ${definition.name}`, `${fact}: ${messageOf(error)}`);
  }

  /** Whether other tables have the name and the version of this view, but were built by other code. */
  async #hasOtherCode(): Promise<boolean> {
    const { definition, identity, tables } = this.#setup;
    for (const place of someOf(await tables.place.neighbours(identity.family, "upkeep"))) {
      // The sweep reports the failures.
      const status = await new Tables(place, definition, identity).status().catch(() => undefined);
      place.close?.();
      if (status?.label === identity.label && status.code && identity.code && status.code !== identity.code) {
        return true;
      }
    }
    return false;
  }

  async #sweep(place: Place<Db>, current: Checkpoint): Promise<void> {
    const { definition, identity, warnings } = this.#setup;
    const other = new Tables(place, definition, identity);
    const status = await other.status();
    // A process can have ended between a drop and its scrub.
    if (!status) return void (await place.scrub?.());
    const unusedMs = Date.now() - status.usedAtMs;
    if (unusedMs < DAY_MS) return;
    const names = await other.publishedNames();
    const isBehind = status.checkpoint.mark !== current.mark;
    // Published tables go only if they have missed an erasure, which the mark of another stream cannot tell.
    const isOfStream = locationOf(place).startsWith(identity.prefix);
    const isAbandoned = names.length > 0 ? isBehind && isOfStream : isBehind || unusedMs >= UNUSED_MS_MAX;
    const isDropped = isAbandoned && (await other.dropIfUnusedSince(status.usedAtMs));
    for (const name of isDropped ? names : []) {
      const fact = `The tables that are published as ${name} were dropped, because they have missed an erasure.`;
      const remedy = "Call publishView again, and keep the view current with followView.";
      warnings.once(`${name} at ${status.usedAtMs}`, `${fact} ${remedy}`);
    }
    await place.scrub?.();
    if (isDropped) place.removeIfEmpty?.();
  }

  #warnOfOtherCode(): void {
    const { definition, warnings } = this.#setup;
    const fact = `${titleOf(definition)} was built again, because its code has changed although its version has not.`;
    const remedy = "Change version with the code, because the client does not notice changes in what that code calls.";
    warnings.once(`same version of ${definition.name}`, `${fact} ${remedy}`);
  }

  async #attempt(work: () => Promise<unknown>): Promise<void> {
    const { definition, warnings } = this.#setup;
    try {
      await work();
    } catch (error) {
      const fact = `${titleOf(definition)} could not remove erased bytes or unused tables, and will try again`;
      warnings.once(`cleanup of ${definition.name}`, `${fact}: ${messageOf(error)}`);
    }
  }
}

/** Begins at a random place, so that each has its turn. */
function someOf<Db>(places: readonly Place<Db>[]): Place<Db>[] {
  const first = Math.floor(Math.random() * places.length);
  return [...places.slice(first), ...places.slice(0, first)].slice(0, SWEPT_PLACES_MAX);
}
