// Decides when a temporary view loads and saves a copy (a snapshot) of its tables.
//
// Temporary tables end with their process, so each cold start would have to replay all events. Instead, the compressed
// SQLite file is stored in Leat as saved states, which Leat stops serving once one of their events is erased. A new
// copy is saved when the last one is gone, or when reading the newer events would cost more than the save.
//
// Saves are unconditional, and a large copy has several parts. So a view has two *slots*, and an upload spares the one
// with the newest complete copy. The *root* of a slot has the hashes of the other parts, and is written last, so a copy
// that a crash or a race has torn is never loaded. A copy is only a cache: a failed save does not fail the read.
//
// Methods that can replace the tables need the view's *turn*, which lets one catch-up of a client run at a time. See
// "Copies" in docs/design/views.md.

import { randomUUID } from "node:crypto";
import { rmSync, statSync } from "node:fs";
import { hasCode, LeatError, messageOf } from "../errors.js";
import type { Client } from "../events/client.js";
import type { Page } from "../events/pages.js";
import { compress, COPY_BYTES_MAX, expand } from "./copy-files.js";
import { BUSY_MS, PART_BYTES, rootIn, Slots } from "./copy-slots.js";
import type { Copy } from "./copy-slots.js";
import { freeSlot, Upload } from "./copy-upload.js";
import type { Destination } from "./copy-upload.js";
import { titleOf } from "./definition.js";
import type { Definition } from "./definition.js";
import { isPassing } from "./failures.js";
import { Source } from "./source.js";
import type { SqliteFile } from "./sqlite-file.js";
import type { Checkpoint } from "./tables.js";
import { temporaryPath } from "./temporary.js";
import type { ViewStatus } from "./view.js";

/** Saving a state costs about as much as reading ten events, and one more for each kilobyte in Base64. */
const SAVE_AFTER_EVENTS = 10;
const BYTES_PER_EVENT = 750;
/** The estimated cost of each position that a read spans. Leat also reads the events between scattered matches. */
const BYTES_PER_POSITION = 400;
/** A long build saves its progress after this time, and after this many times as long as its last save took. */
const SAVE_AFTER_MS = 5_000;
const WORK_PER_SAVE = 8;

type Signal = AbortSignal | undefined;
type CopiedView = Pick<Definition<unknown>, "name" | "query" | "from">;
/** The end of a page that the tables have. */
type End = Pick<Page, "edition" | "oldest"> & { checkpoint: Checkpoint; position: number; isLast: boolean };
/** A copy that was loaded, found, saved or tried. `bytes` is its compressed size. */
type Known = { position: number; edition: string | undefined; bytes: number };

export class Copies {
  readonly #destination: Destination;
  readonly #view: CopiedView;
  readonly #file: SqliteFile;
  #status: NonNullable<ViewStatus["copy"]> = { position: null, problem: null };
  #end: End | undefined;
  #last: Known | undefined;
  #unsavedEvents = 0;
  /** When a build next saves its progress. */
  #progressAtMs: number | undefined;
  /** When to retry a save after a temporary failure or a busy slot, on the wall clock. */
  #retryAtMs = Infinity;
  /** Whether a `rebuild` is running, which must not begin with a copy. */
  #isRebuilding = false;
  /** Set from the start of a `rebuild` until the former copies are removed. `outage` says why that has failed. */
  #distrust: { outage?: LeatError } | undefined;
  #wasOvertaken = false;
  /** The running save, if there is one. The promise never rejects. */
  #saving: Promise<void> | undefined;

  constructor(client: Client, view: CopiedView, name: string, file: SqliteFile) {
    const source = new Source(client, view);
    this.#destination = { client, query: view.query, source, slots: new Slots(source, name), saver: randomUUID() };
    this.#view = view;
    this.#file = file;
  }

  get status(): ViewStatus["copy"] {
    return { ...this.#status };
  }

  /** The name of the saved state with which a build may begin. */
  get usableName(): string | undefined {
    return this.#isTrusted ? this.#destination.slots.nameOf(0) : undefined;
  }

  /** Whether an erasure has ended the last save, so that the next one needs a catch-up. */
  get wasOvertaken(): boolean {
    return this.#wasOvertaken;
  }

  /** The temporary error that has kept a rebuild from removing the former copies. */
  get outageOfRebuild(): LeatError | undefined {
    return this.#distrust?.outage;
  }

  get #isTrusted(): boolean {
    return !this.#isRebuilding && !this.#distrust;
  }

  /** Waits until no call is saving. */
  async idle(): Promise<void> {
    while (this.#saving) await this.#saving;
  }

  /** Makes the next build ignore the present copies, and replace them. */
  async distrust(): Promise<void> {
    this.#end = undefined;
    await this.idle();
    this.#isRebuilding = true;
    this.#distrust = {};
    this.#wasOvertaken = false;
    this.#last = undefined;
  }

  /** Fills empty tables from the newest usable copy, and returns that. The page was requested with `usableName`. */
  async load(page: Page, empty: Checkpoint, signal: Signal): Promise<Copy | undefined> {
    const { slots } = this.#destination;
    const first = rootIn(page, 0);
    const hasAll = !page.has_more && (!page.state || first.copy?.hashes.length === 0);
    const roots = hasAll ? [first] : [first, await slots.root(1, signal)];
    return this.#installFirst(slots.copiesIn(roots), empty, signal);
  }

  /** Returns the copies that may be usable, the newest first. */
  async find(signal: Signal): Promise<Copy[]> {
    const { slots } = this.#destination;
    return this.#isTrusted ? slots.copiesIn(await slots.roots(signal)) : [];
  }

  /** Replaces the tables with one of these copies, if that costs less than the events up to it. It needs the turn. */
  async loadIfLater(copies: readonly Copy[], checkpoint: Checkpoint, signal: Signal): Promise<void> {
    const { position, history } = checkpoint;
    const pays = (copy: Copy) =>
      position === null ||
      (copy.page.history === history && (copy.position - position) * BYTES_PER_POSITION >= bytesOf(copy));
    await this.#installFirst(copies.filter(pays), checkpoint, signal);
  }

  /** Records that the tables have applied a page, and are now at this checkpoint. */
  note({ events, edition, oldest, has_more }: Page, checkpoint: Checkpoint): void {
    this.#unsavedEvents += events.length;
    this.#end = { checkpoint, position: Number(checkpoint.position), edition, oldest, isLast: !has_more };
    this.#progressAtMs = has_more ? (this.#progressAtMs ?? performance.now() + SAVE_AFTER_MS) : undefined;
  }

  /** Saves the progress of a build, or continues it from a later copy. It needs the turn, and does not fail. */
  async keepProgress(signal: Signal): Promise<void> {
    const beganMs = performance.now();
    if (beganMs < (this.#progressAtMs ?? Infinity)) return;
    await this.#saveAlone(signal);
    const endedMs = performance.now();
    this.#progressAtMs = endedMs + Math.max(SAVE_AFTER_MS, WORK_PER_SAVE * (endedMs - beganMs));
  }

  /** Saves a copy after a catch-up, if one is due and no other call is saving. It needs no turn. */
  async saveIfDue(signal: Signal): Promise<void> {
    if (this.#end?.isLast && this.#isDue(this.#end)) await this.#saveAlone(signal);
  }

  #isDue({ position, edition }: End): boolean {
    const last = this.#last;
    if (!last || last.edition !== edition || this.#isRebuilding || Date.now() >= this.#retryAtMs) return true;
    return costsMore(this.#unsavedEvents, position - last.position, last.bytes);
  }

  async #saveAlone(signal: Signal): Promise<void> {
    const end = this.#end;
    if (this.#saving || !end) return;
    this.#wasOvertaken = false;
    this.#saving = this.#save(end, signal).catch((error: unknown) => this.#noteFailure(error, end, signal));
    await this.#saving;
    this.#saving = undefined;
  }

  async #save(end: End, signal: Signal): Promise<void> {
    if (end.oldest > 0) throw new Error("events of its stream have expired or were trimmed");
    if (this.#distrust) await new Upload(this.#destination, end.checkpoint, end.edition, signal).emptySlots();
    this.#distrust = undefined;
    checkSize(await this.#file.bytes());
    const last = this.#last;
    // Check for another process's copy first, except for a small routine save, which costs no more than the check.
    const looksFirst = !end.isLast || (last && (last.edition !== end.edition || last.bytes > PART_BYTES));
    if (this.#isTrusted && looksFirst && (await this.#leaveToOthers(end, signal))) return;
    await this.#upload(end, signal);
  }

  /** Returns whether the slots make a save needless: by a copy that is new enough, or by one that is being saved. */
  async #leaveToOthers(end: End, signal: Signal): Promise<boolean> {
    const { slots, saver } = this.#destination;
    const roots = await slots.roots(signal);
    const isLater = ({ position, page }: Copy) => position > end.position && page.history === end.checkpoint.history;
    const later = end.isLast ? [] : slots.copiesIn(roots).filter(isLater);
    if (await this.#installFirst(later, end.checkpoint, signal)) return true;
    const [newest] = slots.copiesIn(roots);
    const lastPosition = this.#last?.position ?? -1;
    if (end.isLast && newest && newest.position >= lastPosition) {
      const positions = Math.max(end.position - newest.position, 0);
      const events = (this.#unsavedEvents * positions) / Math.max(end.position - lastPosition, 1);
      if (!costsMore(events, positions, bytesOf(newest))) {
        this.#noteCopy({ position: newest.position, edition: end.edition, bytes: bytesOf(newest) }, events);
        return true;
      }
    }
    if (freeSlot(roots, newest, saver, this.#status.position ?? -1) !== undefined) return false;
    this.#noteBusy(end, newest);
    return true;
  }

  async #upload(end: End, signal: Signal): Promise<void> {
    const [plain, packed] = [temporaryPath(), temporaryPath()];
    try {
      const checkpoint = await this.#file.snapshot(plain);
      if (checkpoint === "not scrubbed") {
        this.#status = { position: null, problem: "a read that has not ended keeps erased bytes in its file" };
        return;
      }
      const { position, mark } = checkpoint;
      // Other calls can have changed the tables, and the edition holds only for the mark of its page.
      if (position === null || mark !== end.checkpoint.mark) throw this.#destination.client.reader.otherEdition();
      const events = this.#unsavedEvents;
      checkSize(statSync(plain).size);
      await compress(plain, packed, signal);
      rmSync(plain);
      const copy = { position, edition: end.edition, bytes: statSync(packed).size };
      // After a failure, too, the size decides when the next attempt is due.
      this.#last = { ...copy, edition: undefined, position: this.#last?.position ?? -1 };
      const purpose = { isProgress: !end.isLast, knownPosition: this.#status.position ?? -1 };
      const outcome = await new Upload(this.#destination, checkpoint, end.edition, signal).save(packed, purpose);
      if (outcome === "busy") return this.#noteBusy(end, undefined);
      this.#noteCopy(copy, this.#unsavedEvents - events);
      this.#isRebuilding &&= !end.isLast;
    } finally {
      for (const path of [plain, packed]) rmSync(path, { force: true });
    }
  }

  /** Replaces the tables with the first of these copies that is usable, and returns that. */
  async #installFirst(copies: readonly Copy[], { id }: Checkpoint, signal: Signal): Promise<Copy | undefined> {
    const { slots } = this.#destination;
    let failure: unknown;
    for (const copy of copies) {
      const { position, page } = copy;
      // An erasure can happen while the parts load. With the mark of the root's page, the next page reports it.
      const checkpoint = { id, position, history: page.history, mark: page.mark ?? null };
      try {
        await this.#file.replace((path) => expand(slots.parts(copy, signal), path), checkpoint);
        this.#noteCopy({ position, edition: page.edition, bytes: bytesOf(copy) }, 0);
        return copy;
      } catch (error) {
        signal?.throwIfAborted();
        // An outage of Leat is no reason for a build.
        if (error instanceof LeatError) throw error;
        // A full disk says nothing about the copy.
        if (!isPassing(error)) slots.reject(copy);
        this.#last = undefined;
        failure ??= error;
      }
    }
    if (failure) this.#report(`its copy cannot be used (${messageOf(failure)})`);
    return undefined;
  }

  #noteCopy(copy: Known, laterEvents: number): void {
    this.#last = copy;
    this.#unsavedEvents = laterEvents;
    this.#retryAtMs = Infinity;
    this.#status = { position: copy.position, problem: null };
  }

  /** Records a save that has not succeeded, so that the next reads do not all retry it. */
  #noteAttempt({ position, edition, isLast }: End, retryAfterMs: number): void {
    this.#last = { position, edition, bytes: this.#last?.bytes ?? 0 };
    this.#unsavedEvents = 0;
    this.#retryAtMs = isLast ? Date.now() + retryAfterMs : 0;
    this.#isRebuilding &&= !isLast;
  }

  #noteBusy(end: End, newest: Copy | undefined): void {
    this.#noteAttempt(end, BUSY_MS);
    this.#status = { position: newest?.position ?? null, problem: "another process has begun to save it" };
  }

  #noteFailure(error: unknown, end: End, signal: Signal): void {
    this.#wasOvertaken = hasCode(error, "other_edition");
    if (this.#wasOvertaken) return;
    if (this.#distrust && error instanceof LeatError && isPassing(error)) this.#distrust.outage = error;
    this.#noteAttempt(end, signal?.aborted || isPassing(error) ? BUSY_MS : Infinity);
    if (signal?.aborted) this.#status = { position: null, problem: "the call that was saving it was aborted" };
    else this.#report(messageOf(error).replace(/\.$/, ""));
  }

  #report(problem: string): void {
    this.#status = { position: null, problem };
    const fact = `${titleOf(this.#view)} has no current copy, so new processes read more of its events`;
    const remedy = "If that lasts, give it a folder, or use leat-events/postgres.";
    this.#destination.client.warnings.once(`no copy of ${this.#view.name}`, `${fact}: ${problem}. ${remedy}`);
  }
}

/** Whether events that are spread over this many positions cost more to read than a copy costs to save. */
function costsMore(events: number, positions: number, copyBytes: number): boolean {
  if (events >= SAVE_AFTER_EVENTS + copyBytes / BYTES_PER_EVENT) return true;
  const parts = Math.ceil(copyBytes / PART_BYTES);
  return parts > 1 && events >= parts * SAVE_AFTER_EVENTS && positions * BYTES_PER_POSITION >= copyBytes;
}

function bytesOf({ first, hashes }: Copy): number {
  return Buffer.byteLength(first, "base64") + hashes.length * PART_BYTES;
}

function checkSize(bytes: number): void {
  if (bytes > COPY_BYTES_MAX) throw new Error(`its tables are larger than the ${COPY_BYTES_MAX >> 20} MiB of a copy`);
}
