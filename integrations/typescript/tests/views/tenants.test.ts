// Views in a process that serves many tenants.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { existsSync, readdirSync } from "node:fs";
import { MemoryStore } from "leat-events/memory";
import { range } from "../support.js";
import { barrier, follow, inEachPlace, names, setUpView, test, testOfLeat } from "./support.js";
import type { Joined } from "./support.js";

inEachPlace(
  (place) => {
    testOfLeat("tokens that put a prefix before the stream each have their own tables", async () => {
      const { client, open, view, add, options, applied, requests } = await setUpView(place);
      const tokenFor = async (tenant: string) => {
        const scope = {
          basins: { prefix: "" },
          streams: { prefix: `${tenant}/` },
          ops: ["create-stream", "read", "append"],
        };
        const body = JSON.stringify({ id: `${options.basin}-${tenant}`, auto_prefix_streams: true, scope });
        const headers = { authorization: `Bearer ${options.accessToken}`, "content-type": "application/json" };
        const issued = await fetch(`${options.url}/v1/access-tokens`, { method: "POST", headers, body });
        const accessToken: string = (await issued.json()).access_token;
        const stream = JSON.stringify({ stream: `${tenant}/${options.stream}` });
        await fetch(`${options.url}/v1/streams?basin=${options.basin}`, { method: "POST", headers, body: stream });
        await open(undefined, { accessToken }).append([{ type: "joined", data: tenant }]);
        return { accessToken };
      };
      const tenants = { ann: await tokenFor("ann"), bob: await tokenFor("bob") };
      const readAll = async () => {
        for (const [name, token] of Object.entries(tenants)) {
          assert.deepEqual(await names(open(undefined, token), view), [name]);
        }
      };
      await readAll();
      // The tables for the plain name are no longer empty, and have another history than those of the tenants.
      await add("plain");
      assert.deepEqual(await names(client, view), ["plain"]);
      await readAll();
      assert.deepEqual(await names(client, view), ["plain"]);
      const ann = open(undefined, tenants.ann);
      const places = await Promise.all(
        [client, ann, open(undefined, tenants.bob)].map((each) => each.viewStatus(view)),
      );
      assert.equal(new Set(places.map(({ place }) => JSON.stringify(place))).size, 3);
      requests.length = 0;
      await names(ann, view);
      assert.deepEqual(requests, ["GET"]);
      await open(undefined, tenants.bob).rebuild(view);
      assert.deepEqual(await names(client, view), ["plain"]);
      assert.deepEqual(applied, ["ann", "bob", "plain", "bob"]);
    });
  },
  ["folder", "postgres"],
);

inEachPlace(() => {
  test("a process keeps only some files open, and none after its clients are closed", async () => {
    const { view, folder } = await setUpView("folder");
    const store = new MemoryStore();
    const clients = range(70).map((tenant) => store.open<Joined>({ stream: `tenant-${tenant}` }));
    // The log of a file exists while a connection has it open.
    const openFiles = () => readdirSync(folder).filter((name) => name.endsWith("-wal")).length;
    for (const client of [...clients, clients[0]!]) await names(client, view);
    assert.equal(openFiles(), 64);
    for (const client of clients) await client.close();
    assert.equal(openFiles(), 0);
  });

  test("close ends followers, waits for reads, and removes temporary tables until the next call", async () => {
    const { client, view, add } = await setUpView("temporary");
    await add("ann");
    const follower = follow(client, view);
    const [begun, released] = [barrier(), barrier()];
    const reading = client.select(view, () => (begun.open(), released.opened));
    await begun.opened;
    const { place } = await client.viewStatus(view);
    const exists = () => "file" in place && existsSync(place.file);
    const closing = client.close();
    await follower.until(new Promise(() => {}));
    assert.ok(exists());
    released.open();
    await Promise.all([reading, closing]);
    assert.ok(!exists());
    assert.deepEqual(await names(client, view), ["ann"]);
  });
}, ["folder"]);

test("two stores that share a folder cause a warning", async (context) => {
  const { view } = await setUpView("folder");
  const warn = context.mock.method(console, "warn", () => {});
  for (const name of ["ann", "bob"]) {
    const client = new MemoryStore().open<Joined>();
    await client.append([{ type: "joined", data: name }]);
    assert.deepEqual(await names(client, view), [name]);
    await client.close();
  }
  const warnings = warn.mock.calls.map((call) => call.arguments[0]).join("\n");
  assert.match(warnings, /share its tables.*two stores/);
});

inEachPlace((place) => {
  test("each client of forStream has its own view, and its erasure reaches the view of the feed", async () => {
    const { open, view } = await setUpView(place);
    const all = open(undefined, { basin: `test-${randomUUID().slice(0, 8)}`, stream: "$all" });
    await all.setUp();
    const [first, second] = [all.forStream("first"), all.forStream("second")];
    const readAll = () => Promise.all([all, first, second].map((client) => names(client, view)));
    assert.deepEqual(await readAll(), [[], [], []]);
    await first.append([{ type: "joined", data: "ann" }]);
    assert.deepEqual(await readAll(), [["ann"], ["ann"], []]);
    await second.append([{ type: "joined", data: "bob" }]);
    assert.deepEqual(await readAll(), [["ann", "bob"], ["ann"], ["bob"]]);
    await all.forStream("first").erase([{ types: ["joined"] }]);
    assert.deepEqual(await readAll(), [["bob"], [], ["bob"]]);
    for (const client of [all, first, second]) await client.close();
  });
});
