// What the tests of views share: a view of people, and a stream whose requests they see.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, describe, test as unlimitedTest } from "node:test";
import type { TestContext } from "node:test";
import { brotliDecompressSync } from "node:zlib";
import { EventStream } from "leat-events";
import type { Options, View, ViewDefinition } from "leat-events";
import type { Pool } from "leat-events/postgres";
import { gate, memory, setUp } from "../support.js";
import { PLACES, sql, viewIn } from "./places.js";
import type { PlaceName } from "./places.js";

export type Joined = { type: "joined" | "other"; data: string };
export type Definition = ViewDefinition<Joined, unknown> & { pool?: Pool };
export type People = EventStream<Joined>;
/** Can delay a request, or change its answer. */
export type Hook = (url: URL, forward: () => Promise<Response>, init: RequestInit) => Promise<Response>;

/** It also has the temporary views of this process and its children. */
export const root = mkdtempSync(join(tmpdir(), "leat-test-"));
process.env.TMPDIR = root;
after(() => rmSync(root, { recursive: true, force: true }));

/** A test that waits for something that never happens fails after this time. */
const TEST_MS_MAX = 300_000;

/** Aborts when the present test ends, so that nothing of a failed one keeps the process alive. */
let ending = new AbortController();

export function test(name: string, work: (context: TestContext) => unknown, skip = false): void {
  void unlimitedTest(name, { timeout: TEST_MS_MAX, skip }, async (context) => {
    const own = new AbortController();
    ending = own;
    context.after(() => own.abort());
    await work(context);
  });
}

/** A test that needs what the store in memory lacks. */
export function testOfLeat(name: string, work: (context: TestContext) => unknown): void {
  test(name, work, memory !== undefined);
}

/** A gate that also opens when the test ends. */
export function barrier(): ReturnType<typeof gate> {
  const own = gate();
  ending.signal.addEventListener("abort", own.open);
  return own;
}

/** Follows a view until `stop` is called, or the test ends. */
export function follow(client: People, view: View<Joined, unknown>) {
  const controller = new AbortController();
  ending.signal.addEventListener("abort", () => controller.abort());
  const ended = client.followView(view, { signal: controller.signal });
  return {
    /** Waits for a promise, but fails if the follower does. */
    until: (promise: Promise<unknown>) => Promise.race([promise, ended]),
    stop() {
      controller.abort();
      return ended;
    },
  };
}

/** Returns a function that puts the monotonic clock forward. */
export function fastClock(context: TestContext): (durationMs: number) => void {
  const now = performance.now.bind(performance);
  let extraMs = 0;
  context.mock.method(performance, "now", () => now() + extraMs);
  return (durationMs) => void (extraMs += durationMs);
}

/** It has no key, so an event that is applied twice shows. */
export const PEOPLE: Definition = {
  name: "people",
  version: 1,
  query: [{ types: ["joined"] }],
  schema: "CREATE TABLE people (at INTEGER, name TEXT)",
  apply: (db, { position, data }) => sql(db, "INSERT INTO people VALUES ($1, $2)", position, data),
  erase: (db, { position }) => sql(db, "DELETE FROM people WHERE at = $1", position),
};

export function inEachPlace(tests: (place: PlaceName) => void, places: readonly PlaceName[] = PLACES): void {
  for (const place of places) if (PLACES.includes(place)) describe(place, () => tests(place));
}

export async function names(client: People, view: View<Joined, unknown>, options = {}): Promise<unknown[]> {
  const rows = await client.select(view, (db) => sql(db, "SELECT name FROM people ORDER BY at"), options);
  return rows.map(({ name }) => name);
}

export async function schemaOf(client: People, view: View<Joined, unknown>): Promise<string> {
  const { place } = await client.viewStatus(view);
  return "schema" in place ? place.schema : assert.fail("The view is not in PostgreSQL.");
}

export async function setUpView(place: PlaceName, changes: Partial<Definition> = {}) {
  const { options, call } = await setUp();
  const folder = join(root, options.basin);
  const requests: string[] = [];
  const applied: string[] = [];
  const erased: number[] = [];
  /** A client stands for a process. */
  const open = (hook: Hook = (_url, forward) => forward(), more: Partial<Options> = {}) => {
    const send = (target: string, init: RequestInit) => {
      const url = new URL(target);
      requests.push(init.method ?? "GET");
      return hook(url, () => fetch(url.href, init), init);
    };
    return new EventStream<Joined>({ ...options, ...more, fetch: send });
  };
  const counted: Partial<Definition> = {
    apply(db, event) {
      applied.push(event.data);
      return PEOPLE.apply(db, event);
    },
    erase(db, event) {
      erased.push(event.position);
      return PEOPLE.erase?.(db, event);
    },
  };
  const define = (more: Partial<Definition> = {}) =>
    viewIn(place, folder, { ...PEOPLE, ...counted, ...changes, ...more });
  const writer = new EventStream<Joined>(options);
  const add = (...all: string[]) =>
    writer.append(all.map((data) => ({ type: "joined", tags: [`name:${data.slice(0, 3)}`], data })));
  const forget = (...all: string[]) => writer.erase(all.map((name) => ({ tags: [`name:${name.slice(0, 3)}`] })));
  const seen = { requests, applied, erased };
  return { client: open(), view: define(), options, folder, writer, open, define, add, forget, call, ...seen };
}

/** Makes pages short. */
export function pagesOf(events: number, hook: Hook = (_url, forward) => forward()): Hook {
  return (url, forward, init) => {
    if (url.searchParams.get("limit") === "10000") url.searchParams.set("limit", String(events));
    return hook(url, forward, init);
  };
}

/** Changes the pages of Leat. */
export function changing(change: (page: Record<string, unknown>, url: URL) => object): Hook {
  return async (url, forward, { method }) => {
    const response = await forward();
    return method === "GET" && response.ok ? Response.json(change(await response.json(), url)) : response;
  };
}

/** The bytes of all files of SQLite below a folder, as text. */
export function bytesIn(folder: string): string {
  const files = readdirSync(folder, { recursive: true, encoding: "utf8" });
  const paths = files.filter((name) => /\.sqlite(-wal)?$/.test(name)).map((name) => join(folder, name));
  return paths.map((path) => readFileSync(path, "latin1")).join();
}

/** Puts the copies together that requests have saved. */
export class SavedCopies {
  /** By their hashes. */
  readonly #parts = new Map<string, string>();

  /** Takes the body of a request. If that has the root of a copy, it returns the bytes of that copy, as text. */
  take(body: unknown): string | undefined {
    const { data } = JSON.parse(String(body));
    if (typeof data === "string") this.#parts.set(createHash("sha256").update(data).digest("hex").slice(0, 32), data);
    if (!data.hashes) return undefined;
    const parts: string[] = [data.first, ...data.hashes.map((hash: string) => this.#parts.get(hash))];
    return brotliDecompressSync(Buffer.from(parts.join(""), "base64")).toString("latin1");
  }
}
