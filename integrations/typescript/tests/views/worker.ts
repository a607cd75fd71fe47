// A process of the random test, which runs one version of a view in each place, as its parent says.

import { createHash } from "node:crypto";
import { BadEventError, EventStream } from "leat-events";
import type { LeatError, Options, ViewDefinition } from "leat-events";
import type { Db } from "leat-events/sqlite";
import pg from "pg";
import { PLACES, sql, viewIn } from "./places.js";
import type { PlaceName, Row } from "./places.js";

export type Setup = { options: Options; folder: string; database: pg.PoolConfig; version: 1 | 2; follows: boolean };
export type Order = {
  id: number;
  place: PlaceName;
  /** `selectAnew` takes a new client, which begins with a copy. */
  call: "select" | "selectAnew" | "rebuild" | "checkView";
  /** The process is killed inside `apply`, after this many events. */
  dieAfter?: number;
  /** The process is killed when it has saved this many states. */
  dieAfterSaves?: number;
};
export type Answer = { id: number; rows?: Row[]; total?: number; code?: string; message?: string };

type Noted = { type: "noted" | "bad"; data: string };

const { options, folder, database, version, follows }: Setup = JSON.parse(process.argv[2]!);
const pool = new pg.Pool(database).on("error", () => {});
const eventsLeft = { temporary: Infinity, folder: Infinity, postgres: Infinity };
let savesLeft = Infinity;
/** It takes three parts of a copy, and is the same in each build. */
const NOISE = createHash("shake128", { outputLength: 500 << 10 }).digest();

function addNoise(db: unknown, place: PlaceName, position: number): void {
  if (place !== "temporary" || version !== 1 || position !== 0) return;
  (db as Db).prepare("INSERT OR IGNORE INTO filler VALUES (0, ?)").run(NOISE);
}

const definitionFor = (place: PlaceName): ViewDefinition<Noted, unknown> => ({
  name: "notes",
  version,
  query: [{ types: ["noted", "bad"] }],
  timeoutMs: 2_000,
  schema: `CREATE TABLE notes (at INTEGER, secret TEXT); CREATE INDEX by_secret ON notes (secret);
    CREATE TABLE filler (id INTEGER PRIMARY KEY, noise BYTEA);
    CREATE TABLE sums (total INTEGER); INSERT INTO sums VALUES (0)`,
  async apply(db, { type, position, data }) {
    addNoise(db, place, position);
    await sql(db, "INSERT INTO notes VALUES ($1, $2)", position, data);
    if (type === "bad") throw new BadEventError("This row must not stay.");
    if (--eventsLeft[place] <= 0) process.kill(process.pid, "SIGKILL");
    await sql(db, "UPDATE sums SET total = total + $1", version);
  },
  // An erased event counts 100, so that a second call shows. The other version is built again instead.
  erase:
    version === 2
      ? undefined
      : async (db, { type, position }) => {
          if (type === "bad") return;
          addNoise(db, place, position);
          const removed = await sql(db, "DELETE FROM notes WHERE at = $1 RETURNING at", position);
          await sql(db, "UPDATE sums SET total = total + $1", 100 - removed.length);
        },
});

async function send(url: string, init: RequestInit): Promise<Response> {
  const response = await fetch(url, init);
  if (init.method === "PUT" && --savesLeft <= 0) process.kill(process.pid, "SIGKILL");
  return response;
}

const newClient = () => new EventStream<Noted>({ ...options, fetch: send });
const open = (place: PlaceName) => ({
  client: newClient(),
  view: viewIn(place, folder, { ...definitionFor(place), pool }),
});
const opened = new Map(PLACES.map((place) => [place, open(place)]));

async function read(db: unknown): Promise<Partial<Answer>> {
  const rows = await sql(db, "SELECT at, secret FROM notes ORDER BY at");
  // Others commit meanwhile.
  await new Promise((resolve) => setTimeout(resolve, 3));
  const [sums] = await sql(db, "SELECT total FROM sums");
  return { rows, total: Number(sums?.total) };
}

process.on("message", async ({ id, place, call, dieAfter, dieAfterSaves }: Order) => {
  const { client, view } = opened.get(place)!;
  eventsLeft[place] = dieAfter ?? eventsLeft[place];
  savesLeft = dieAfterSaves ?? savesLeft;
  const run = () => {
    if (call === "select") return client.select(view, read);
    if (call !== "selectAnew") return client[call](view);
    const other = newClient();
    return other.select(view, read).finally(() => other.close());
  };
  try {
    const result = await run();
    process.send?.({ id, ...(result ?? {}) });
  } catch (error) {
    process.send?.({ id, code: (error as LeatError).code ?? "other", message: (error as Error).stack });
  }
});
process.on("disconnect", () => process.exit());
process.send?.("ready");
opened.forEach(async ({ client, view }) => {
  // The reads report every failure that lasts.
  while (follows) await client.followView(view).catch(() => new Promise((resolve) => setTimeout(resolve, 20)));
});
