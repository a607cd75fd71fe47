// The client on a server with `--read-only`, whose store another server writes.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { EventStream } from "leat-events";
import type { Model } from "leat-events";
import { view } from "leat-events/sqlite";
import { accessToken, added, MINE, range } from "../support.js";
import type { Added } from "../support.js";
import { test } from "./support.js";

const { LEAT_TEST_FOLDER_URL: writerUrl = "", LEAT_TEST_READ_ONLY_URL: readerUrl = "" } = process.env;
const REFUSED = { code: "permission_denied", message: /--read-only/ };

const count: Model<number, Added> = { name: "count", query: MINE, initial: 0, apply: (sum) => sum + 1 };
const numbers = view<Added>({
  name: "numbers",
  version: 1,
  query: [{ types: ["added"] }],
  schema: "CREATE TABLE numbers (position INTEGER PRIMARY KEY)",
  apply: (db, { position }) => db.prepare("INSERT INTO numbers VALUES (?)").run(position),
  erase: (db, { position }) => db.prepare("DELETE FROM numbers WHERE position = ?").run(position),
});

test(
  "a read-only server is enough to set up, fold, watch and build views, and a feed that may lack changes warns once",
  async (context) => {
    const warn = context.mock.method(console, "warn", () => {});
    const warnings = () => warn.mock.calls.filter((call) => /may lack the newest changes/.test(call.arguments[0]));
    const basin = `test-${randomUUID().slice(0, 8)}`;
    const open = (url: string, stream = "s") => new EventStream<Added>({ url, accessToken, basin, stream });
    const [writer, reader] = [open(writerUrl), open(readerUrl)];
    await assert.rejects(reader.setUp(), REFUSED);
    await writer.setUp();
    await reader.setUp();
    await assert.rejects(open(readerUrl, "$all").setUp(), REFUSED);
    const headers = { authorization: `Bearer ${accessToken}`, "content-type": "application/json" };
    const body = JSON.stringify({ history: false });
    assert.ok((await fetch(`${writerUrl}/v1/basins/${basin}/feed`, { method: "PUT", headers, body })).ok);

    // So many that the client tries to save the state, and a copy of the view.
    await writer.append(added(...range(1_000)));
    assert.equal(await open(writerUrl, "$all").state(count), 1_000);
    assert.equal(await open(readerUrl, "$all").state(count), 1_000);
    for await (const sum of reader.watch(count)) {
      if (sum === 1_001) break;
      await writer.append(added(1));
    }
    assert.equal(await reader.select(numbers, (db) => db.prepare("SELECT * FROM numbers").all().length), 1_001);
    await assert.rejects(reader.append(added(1)), REFUSED);
    assert.equal(warnings().length, 0);

    const feed = open(readerUrl, "$all");
    await feed.setUp();
    assert.deepEqual([await feed.state(count), await feed.state(count)], [1_000, 1_000]);
    assert.equal(warnings().length, 1);
  },
  readerUrl === "",
);
