// A process of the random test, which runs one version of a view in each place, as its parent says.

import { BadEventError, EventStream } from "leat-events";
import type { LeatError, Options, ViewDefinition } from "leat-events";
import pg from "pg";
import { PLACES, sql, viewIn } from "./places.js";
import type { PlaceName, Row } from "./places.js";

export type Setup = { options: Options; folder: string; database: pg.PoolConfig; version: 1 | 2; follows: boolean };
/** With `dieAfter`, the process is killed inside `apply`, after this many events. */
export type Order = { id: number; place: PlaceName; call: "select" | "rebuild" | "checkView"; dieAfter?: number };
export type Answer = { id: number; rows?: Row[]; total?: number; code?: string; message?: string };

type Noted = { type: "noted" | "bad"; data: string };

const { options, folder, database, version, follows }: Setup = JSON.parse(process.argv[2]!);
const pool = new pg.Pool(database).on("error", () => {});
const eventsLeft = { temporary: Infinity, folder: Infinity, postgres: Infinity };

const definitionFor = (place: PlaceName): ViewDefinition<Noted, unknown> => ({
  name: "notes",
  version,
  query: [{ types: ["noted", "bad"] }],
  timeoutMs: 2_000,
  schema: `CREATE TABLE notes (at INTEGER, secret TEXT); CREATE INDEX by_secret ON notes (secret);
    CREATE TABLE sums (total INTEGER); INSERT INTO sums VALUES (0)`,
  async apply(db, { type, position, data }) {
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
          const removed = await sql(db, "DELETE FROM notes WHERE at = $1 RETURNING at", position);
          await sql(db, "UPDATE sums SET total = total + $1", 100 - removed.length);
        },
});

const open = (place: PlaceName) => ({
  client: new EventStream<Noted>(options),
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

process.on("message", async ({ id, place, call, dieAfter }: Order) => {
  const { client, view } = opened.get(place)!;
  eventsLeft[place] = dieAfter ?? eventsLeft[place];
  try {
    const result = call === "select" ? await client.select(view, read) : await client[call](view);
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
