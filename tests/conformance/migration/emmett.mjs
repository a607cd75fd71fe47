// `write` fills Emmett's store for PostgreSQL, and `read URL` continues in Leat. Both print the events that they read.
// tests/conformance/python/migration.py runs a copy of this file beside a build of leat-emmett.

import { getPostgreSQLEventStore } from "@event-driven-io/emmett-postgresql"
import { getLeatEventStore } from "./emmett/dist/index.js"

async function readStreams(store) {
  const streams = {}
  for (const name of ["cart-1", "cart-2"]) {
    const { events } = await store.readStream(name)
    // In Leat, only consumers get a global position.
    streams[name] = events.map((event) => ({ ...event, metadata: { ...event.metadata, globalPosition: undefined } }))
  }
  return streams
}

async function write() {
  const { PGUSER, PGPASSWORD, PGHOST, PGPORT, PGDATABASE } = process.env
  const store = getPostgreSQLEventStore(`postgresql://${PGUSER}:${PGPASSWORD}@${PGHOST}:${PGPORT}/${PGDATABASE}`)
  await store.appendToStream("cart-1", [
    { type: "Opened", data: {} },
    { type: "Added", data: { text: 'é \\ " \n', price: 0.1 }, metadata: { user: { id: 7 }, type: "web" } },
  ])
  await store.appendToStream("cart-2", [{ type: "Opened", data: {} }])
  await store.appendToStream("cart-1", [{ type: "Added", data: { list: [1, null] } }])
  const streams = await readStreams(store)
  await store.close()
  return streams
}

async function read(url) {
  const store = getLeatEventStore({ url, basin: "emmett-carts" })
  await store.setUp()
  const streams = await readStreams(store)
  await store.appendToStream("cart-1", [{ type: "Closed", data: {} }], { expectedStreamVersion: 3n })
  await store.appendToStream("cart-3", [{ type: "New", data: {} }])
  const consumed = []
  const consumer = store.consumer()
  consumer.reactor({ processorId: "collect", eachMessage: ({ type }) => void consumed.push(type) })
  await consumer.catchUp()
  return { streams, consumed }
}

const [command, url] = process.argv.slice(2)
const result = command === "write" ? await write() : await read(url)
console.log(JSON.stringify(result, (_, value) => (typeof value === "bigint" ? String(value) : value)))
