// Keeps a copy of a temporary view as a saved state of its stream.

import { brotliCompressSync, brotliDecompressSync, constants } from "node:zlib";
import type { Query } from "../common/types.js";
import { hasCode, messageOf } from "../errors.js";
import type { Client } from "../events/client.js";
import { START } from "../events/pages.js";
import type { Page } from "../events/pages.js";
import { STATE_BYTES_MAX } from "../models/states.js";
import { titleOf } from "./definition.js";
import { SMALL_BYTES_MAX } from "./sqlite-file.js";
import type { SqliteFile } from "./sqlite-file.js";
import type { Checkpoint } from "./tables.js";

/** Saving a copy costs about as much as reading ten events, and one more for each kilobyte. */
const SAVE_AFTER_EVENTS = 10;
const BYTES_PER_EVENT = 1_000;
/** A long build saves its progress after this time. */
const SAVE_AFTER_MS = 5_000;
/** Every gateway returns a state of this size. */
const GATEWAY_BYTES = 350 << 10;
const COMPRESSION = { params: { [constants.BROTLI_PARAM_QUALITY]: 4 } };

export class Copies {
  readonly #client: Client;
  readonly #view: { name: string; query: Query };
  readonly #name: string;
  readonly #file: SqliteFile;
  /** The last copy that was restored, saved or tried. */
  #last: { edition: string | undefined; bytes: number } | undefined;
  #unsavedEvents = 0;
  /** When a build has begun, or has last saved its progress. */
  #buildingSinceMs: number | undefined;
  #isTrusted = true;
  #hasTriedGateway = false;
  #wasRefused = false;

  constructor(client: Client, view: { name: string; query: Query }, name: string, file: SqliteFile) {
    this.#client = client;
    this.#view = view;
    this.#name = name;
    this.#file = file;
  }

  /** The name of the saved state with which a build may begin. */
  get usableName(): string | undefined {
    return this.#isTrusted ? this.#name : undefined;
  }

  /** Whether a distrusted copy may have outlived an erasure, for which Leat has refused its replacement. */
  get awaitsReplacement(): boolean {
    return !this.#isTrusted && this.#wasRefused;
  }

  /** Builds do without the present copy, and replace it. */
  distrust(): void {
    this.#isTrusted = false;
    this.#last = undefined;
  }

  /** Replaces the tables with the copy of a page, and gives them a checkpoint. It returns whether that has worked. */
  restore({ state, edition }: Page, checkpoint: Checkpoint): boolean {
    try {
      const data = state?.data as string;
      const bytes = brotliDecompressSync(Buffer.from(data, "base64"), { maxOutputLength: SMALL_BYTES_MAX });
      this.#file.replace(bytes, checkpoint);
      this.#last = { edition, bytes: data.length };
      this.#unsavedEvents = 0;
      return true;
    } catch (error) {
      this.#warn(`its copy cannot be used (${messageOf(error)})`);
      this.#last = undefined;
      return false;
    }
  }

  /** The tables must be at the end of this page. It does not fail. */
  async saveIfDue(page: Page, signal: AbortSignal | undefined): Promise<void> {
    this.#unsavedEvents += page.events.length;
    this.#wasRefused = false;
    if (!this.#isDue(page)) return;
    this.#buildingSinceMs = undefined;
    try {
      const obstacle = await this.#save(page, signal);
      if (obstacle) this.#warn(obstacle);
    } catch (error) {
      this.#wasRefused = hasCode(error, "other_edition");
      if (!this.#wasRefused && !signal?.aborted) this.#warn(messageOf(error));
    }
  }

  #isDue({ has_more, edition }: Page): boolean {
    if (has_more) {
      // Tables that are too large will hardly shrink during their build.
      if (this.#last && this.#last.bytes > STATE_BYTES_MAX) return false;
      this.#buildingSinceMs ??= performance.now();
      return performance.now() - this.#buildingSinceMs >= SAVE_AFTER_MS;
    }
    this.#buildingSinceMs = undefined;
    if (!this.#last || this.#last.edition !== edition) return true;
    return this.#unsavedEvents >= SAVE_AFTER_EVENTS + this.#last.bytes / BYTES_PER_EVENT;
  }

  /** Returns the reason if new processes will not get a copy. */
  async #save({ head: position, edition, oldest }: Page, signal: AbortSignal | undefined): Promise<string | undefined> {
    const { connection, options, path } = this.#client;
    if (oldest > 0) return "events of its stream have expired or were trimmed";
    const bytes = await this.#file.copy();
    if (bytes === "not scrubbed") return undefined;
    const data = bytes === "too large" ? undefined : brotliCompressSync(bytes, COMPRESSION).toString("base64");
    this.#last = { edition, bytes: data?.length ?? SMALL_BYTES_MAX };
    this.#unsavedEvents = 0;
    if (!data || JSON.stringify(data).length > STATE_BYTES_MAX) return "its tables are too large for a saved state";
    const body = JSON.stringify({ name: this.#name, query: this.#view.query, position, edition, data });
    const parameters = { basin: options.basin };
    const failure = await connection.sendOptional({ method: "PUT", path: `${path}/state`, parameters, body, signal });
    if (failure) throw failure;
    this.#isTrusted = true;
    if (data.length <= GATEWAY_BYTES || this.#hasTriedGateway) return undefined;
    this.#hasTriedGateway = true;
    const probe = { state: this.#name, limit: 1, mayBeginLate: true, signal };
    const page = await this.#client.reader.page(this.#view.query, START, probe);
    return page.state || page.edition !== edition ? undefined : "its tables are too large for the gateway of Leat";
  }

  #warn(reason: string): void {
    const fact = `${titleOf(this.#view)} has no current copy, so new processes read more of its events`;
    const remedy = "If that lasts, give it a folder, or use leat-events/postgres.";
    this.#client.warnings.once(`no copy of ${this.#view.name}`, `${fact}: ${reason.replace(/\.$/, "")}. ${remedy}`);
  }
}
