// Runs one task of views.py with the client for TypeScript, and prints its result: reader.ts TASK URL FOLDER EVENTS

import { randomBytes } from "node:crypto";
import { DatabaseSync } from "node:sqlite";
import { EventStream } from "leat-events";
import type { StoredEvent } from "leat-events";
import * as postgres from "leat-events/postgres";
import * as sqlite from "leat-events/sqlite";
import pg from "pg";

type Sale = { type: string; data: { cents: number; text: string } };

const [task = "", url = "", folder = "", events = ""] = process.argv.slice(2);
const stream = new EventStream<Sale>({ url, basin: "bench-basin", stream: "shop" });
const PAID = [{ types: ["paid"] }];
const ROWS = "CREATE TABLE sales (position INTEGER PRIMARY KEY, cents INTEGER, text TEXT)";
const INSERT = "INSERT INTO sales VALUES (?, ?, ?)";
let applied = 0;

const rows = sqlite.view<Sale>({
  name: "rows",
  version: 1,
  query: [],
  schema: ROWS,
  folder,
  apply(db, { position, data }) {
    applied += 1;
    db.prepare(INSERT).run(position, data.cents, data.text);
  },
  erase(db, { position }) {
    db.prepare("DELETE FROM sales WHERE position = ?").run(position);
  },
});

/** With 300,000 events, it has over 100 MiB, of which compression leaves three quarters. */
const large = sqlite.view<Sale>({
  name: "large",
  version: 1,
  query: [],
  schema: "CREATE TABLE sales (position INTEGER PRIMARY KEY, text TEXT, noise BLOB)",
  apply(db, { position, data }) {
    applied += 1;
    db.prepare("INSERT INTO sales VALUES (?, ?, randomblob(135))").run(position, data.text);
  },
  erase: (db, { position }) => db.prepare("DELETE FROM sales WHERE position = ?").run(position),
});

const sums = sqlite.view<Sale>({
  name: "sums",
  version: 1,
  query: [],
  schema: "CREATE TABLE sums (customer TEXT PRIMARY KEY, cents INTEGER)",
  apply(db, { tags, data }) {
    applied += 1;
    const add = "INSERT INTO sums VALUES (?, ?) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents";
    db.prepare(add).run(tags[1] ?? "", data.cents);
  },
});

async function read(query: { types: string[] }[]): Promise<void> {
  for await (const batch of stream.catchUp(query)) applied += batch.events.length;
}

async function addRow(db: postgres.Db, { position, data }: StoredEvent<Sale>): Promise<void> {
  applied += 1;
  await db.query("INSERT INTO sales VALUES ($1, $2, $3)", [position, data.cents, data.text]);
}

async function addRows(db: postgres.Db, batch: StoredEvent<Sale>[]): Promise<void> {
  applied += batch.length;
  await db.query("INSERT INTO sales SELECT * FROM unnest($1::integer[], $2::integer[], $3::text[])", [
    batch.map(({ position }) => position),
    batch.map(({ data }) => data.cents),
    batch.map(({ data }) => data.text),
  ]);
}

async function buildInPostgres(functions: { apply: typeof addRow } | { applyBatch: typeof addRows }): Promise<void> {
  const pool = new pg.Pool();
  // Each round needs a new build.
  const sales = postgres.view<Sale>({
    name: "sales",
    version: Date.now(),
    query: [],
    schema: ROWS,
    pool,
    ...functions,
  });
  await stream.select(sales, (db) => db.query("SELECT max(position) FROM sales"));
  await pool.end();
}

/** Parses and inserts the same events, in transactions of the size of a page. */
function insertWithoutLeat(): void {
  const db = new DatabaseSync(`${folder}/alone.sqlite`);
  db.exec(`PRAGMA journal_mode = WAL; ${ROWS}`);
  const insert = db.prepare(INSERT);
  const data = { cents: 1, text: randomBytes(100).toString("hex") };
  const event = { position: 1, timestamp: Date.now(), type: "paid", tags: ["order:1", "customer:1"], data };
  const page = JSON.stringify(Array(10_000).fill(event));
  while (applied < Number(events)) {
    db.exec("BEGIN");
    for (const { data } of JSON.parse(page) as Sale[]) insert.run(applied++, data.cents, data.text);
    db.exec("COMMIT");
  }
}

const TASKS: Record<string, () => unknown> = {
  read: () => read([]),
  "read-paid": () => read(PAID),
  rows: () => stream.select(rows, (db) => db.prepare("SELECT max(position) FROM sales").get()),
  sums: () => stream.select(sums, (db) => db.prepare("SELECT max(cents) FROM sums").get()),
  large: () => stream.select(large, (db) => db.prepare("SELECT max(position) FROM sales").get()),
  erase: () => stream.erase([{ tags: ["order:1"] }], { views: [large] }),
  postgres: () => buildInPostgres({ apply: addRow }),
  "postgres-batches": () => buildInPostgres({ applyBatch: addRows }),
  alone: insertWithoutLeat,
};

const began = performance.now();
await TASKS[task]!();
const seconds = (performance.now() - began) / 1_000;
console.log(JSON.stringify({ applied, seconds, peak_mib: process.resourceUsage().maxRSS / 1_024 }));
