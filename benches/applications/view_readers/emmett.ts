// Stores events in Emmett's store for PostgreSQL, and measures the build of a projection there: emmett.ts EVENTS

import { randomBytes } from "node:crypto";
import {
  getPostgreSQLEventStore,
  postgreSQLProjection,
  rebuildPostgreSQLProjections,
} from "@event-driven-io/emmett-postgresql";

type Paid = { type: "paid"; data: { cents: number; text: string } };

const { PGUSER, PGPASSWORD, PGHOST, PGPORT, PGDATABASE } = process.env;
const connectionString = `postgresql://${PGUSER}:${PGPASSWORD}@${PGHOST}:${PGPORT}/${PGDATABASE}`;
const BATCH_EVENTS = 1_000;

const store = getPostgreSQLEventStore(connectionString);
for (let first = 0; first < Number(process.argv[2]); first += BATCH_EVENTS) {
  const paid = (_: unknown, offset: number): Paid => ({
    type: "paid",
    data: { cents: first + offset, text: randomBytes(100).toString("hex") },
  });
  await store.appendToStream(`orders-${first}`, Array.from({ length: BATCH_EVENTS }, paid));
}

let applied = 0;
const projection = postgreSQLProjection<Paid>({
  name: "sales",
  canHandle: ["paid"],
  async handle(events, { connection: { client } }) {
    if (applied === 0) {
      await client.query("CREATE TABLE sales (position INTEGER PRIMARY KEY, cents INTEGER, text TEXT)");
    }
    for (const { data } of events) {
      await client.query("INSERT INTO sales VALUES ($1, $2, $3)", [applied++, data.cents, data.text]);
    }
  },
});
const pulling = { batchSize: BATCH_EVENTS };
const consumer = rebuildPostgreSQLProjections({ connectionString, pulling, projections: [projection] });

const began = performance.now();
await consumer.start();
const seconds = (performance.now() - began) / 1_000;
await consumer.close();
await store.close();
console.log(JSON.stringify({ applied, seconds, peak_mib: process.resourceUsage().maxRSS / 1_024 }));
