// Measures a build in Emmett's store for PostgreSQL, which it fills once: emmett.ts projection|processor EVENTS
//
// Emmett's consumer reads batches, but gives a batch projection one event at a time, with a checkpoint after each.
// So `processor` also measures the best case: a processor of our own, which inserts each batch of the consumer at once.

import { randomBytes } from "node:crypto";
import {
  getPostgreSQLEventStore,
  postgreSQLEventStoreConsumer,
  postgreSQLProjection,
  rebuildPostgreSQLProjections,
} from "@event-driven-io/emmett-postgresql";
import pg from "pg";

type Paid = { type: "paid"; data: { cents: number; text: string } };

const [task, events] = process.argv.slice(2);
const { PGUSER, PGPASSWORD, PGHOST, PGPORT, PGDATABASE } = process.env;
const connectionString = `postgresql://${PGUSER}:${PGPASSWORD}@${PGHOST}:${PGPORT}/${PGDATABASE}`;
const APPEND_EVENTS = 1_000;
/** The projection has a steady rate, and would take minutes for all events. */
const PROJECTED_EVENTS_MAX = 5_000;
/** A batch is as large as a page of Leat, and no pause follows it. */
const pulling = { batchSize: 10_000, pullingFrequencyInMs: 0 };
/** Each round needs a new build. */
const name = `sales_${Date.now()}`;
let applied = 0;

const store = getPostgreSQLEventStore(connectionString);
await store.schema.migrate();
const isFilled = await store.streamExists("orders-0");
for (let first = 0; !isFilled && first < Number(events); first += APPEND_EVENTS) {
  const paid = (_: unknown, offset: number): Paid => ({
    type: "paid",
    data: { cents: first + offset, text: randomBytes(100).toString("hex") },
  });
  await store.appendToStream(`orders-${first}`, Array.from({ length: APPEND_EVENTS }, paid));
}
const pool = new pg.Pool();
await pool.query(`CREATE TABLE ${name} (position INTEGER PRIMARY KEY, cents INTEGER, text TEXT)`);

async function insert(db: Pick<pg.Pool, "query">, batch: Paid[]): Promise<void> {
  await db.query(`INSERT INTO ${name} SELECT * FROM unnest($1::integer[], $2::integer[], $3::text[])`, [
    batch.map(() => applied++),
    batch.map(({ data }) => data.cents),
    batch.map(({ data }) => data.text),
  ]);
}

function withProjection() {
  const projection = postgreSQLProjection<Paid>({
    name,
    canHandle: ["paid"],
    handle: (batch, { connection }) => insert(connection.client, batch),
  });
  const stopAfter = () => applied >= PROJECTED_EVENTS_MAX;
  return rebuildPostgreSQLProjections({ connectionString, pulling, projections: [{ projection, stopAfter }] });
}

/** It stores no checkpoint, which favours Emmett. */
function withProcessor() {
  return postgreSQLEventStoreConsumer<Paid>({
    connectionString,
    pulling,
    stopWhen: { noMessagesLeft: true },
    processors: [
      {
        id: name,
        instanceId: name,
        type: "projector",
        isActive: true,
        init: async () => undefined,
        start: async () => "BEGINNING",
        close: async () => undefined,
        handle: (batch: Paid[]) => insert(pool, batch),
      },
    ],
  });
}

const consumer = task === "projection" ? withProjection() : withProcessor();
const began = performance.now();
await consumer.start();
const seconds = (performance.now() - began) / 1_000;
await Promise.all([consumer.close(), store.close(), pool.end()]);
console.log(JSON.stringify({ applied, seconds, peak_mib: process.resourceUsage().maxRSS / 1_024 }));
