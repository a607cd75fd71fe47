// Copies in several parts: their slots, processes that save at once or die, and erasures.

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { mock } from "node:test";
import { range, refuse } from "../support.js";
import { sql } from "./places.js";
import { barrier, changing, fastClock, names, pagesOf, PEOPLE, SavedCopies, setUpView, test } from "./support.js";
import type { Definition, Hook } from "./support.js";

const GATEWAY_BYTES = 380 << 10;
const THREE_PARTS = `${PEOPLE.schema}; CREATE TABLE filler AS SELECT randomblob(${500 << 10})`;
/** It has three parts from the third event on. */
const GROWING = `${PEOPLE.schema}; CREATE TABLE filler (noise);
  CREATE TRIGGER grow AFTER INSERT ON people WHEN new.at = 2
  BEGIN INSERT INTO filler VALUES (randomblob(${500 << 10})); END`;
/** A copy of three parts is due again after this many events. */
const MANY = 1_000;
const warn = mock.method(console, "warn", () => {});

/** `name` has the slot and the part, as in `0/2`. */
type StateHook = (name: string, forward: () => Promise<Response>, body: string) => Promise<Response>;

function onSave(hook: StateHook): Hook {
  return (_url, forward, { method, body }) =>
    method === "PUT" ? hook(JSON.parse(String(body)).name.slice(-3), forward, String(body)) : forward();
}

/** Runs the work before the first request that saves this state. */
function beforeSave(state: string, work: () => Promise<unknown>): Hook {
  let done: Promise<unknown> | undefined;
  return onSave(async (name, forward) => {
    if (name === state) await (done ??= work());
    return forward();
  });
}

/** To the stream, this looks like the death of the process. */
function dyingAfter(saves: number): Hook {
  return onSave((_name, forward) => (saves-- > 0 ? forward() : refuse(403, "dead")()));
}

async function setUp(changes: Partial<Definition> = {}) {
  const world = await setUpView("temporary", { schema: THREE_PARTS, ...changes });
  const { open, view, writer, add, forget, applied } = world;
  warn.mock.resetCalls();
  await add("ann", "bob");
  return {
    ...world,
    addMany: () => add(...range(MANY).map(String)),
    /** The number of names that a new process reads, and of the events that it applies. It saves nothing. */
    async readAnew(hook = dyingAfter(0)) {
      const before = applied.length;
      const found = await names(open(hook), view);
      return { names: found.length, applied: applied.length - before };
    },
    async eraseOther() {
      await writer.append([{ type: "other", tags: ["name:zed"], data: "zed" }]);
      await forget("zed");
    },
  };
}

test("a large copy passes every gateway, and leaves the state of release 0.1.6 alone", async () => {
  const { open, view, add, readAnew } = await setUp();
  const bodies: string[] = [];
  const client = open(onSave((_name, forward, body) => forward().finally(() => bodies.push(body))));
  await names(client, view);
  const endings = bodies.map((body) => JSON.parse(body).name.replace(/^\w+/, ""));
  assert.deepEqual(endings.sort(), ["/0/0", "/0/0", "/0/1", "/0/2"]);
  assert.ok(bodies.every((body) => body.length < GATEWAY_BYTES));
  assert.deepEqual((await client.viewStatus(view)).copy, { position: 1, problem: null });
  await add("cy");
  assert.deepEqual(await readAnew(), { names: 3, applied: 1 });
});

test("a part that differs, or is missing twice, means no copy", async () => {
  const { client, view, readAnew } = await setUp();
  await names(client, view);
  const withPart = (change: (data: string) => string | undefined) =>
    changing((page, url) => {
      if (!url.searchParams.get("state")?.endsWith("/1")) return page;
      const data = change(Object(page.state).data);
      return { ...page, state: data && { position: 1, data } };
    });
  const missing = (times: number) => withPart((data) => (times-- > 0 ? undefined : data));
  assert.deepEqual(await readAnew(missing(1)), { names: 2, applied: 0 });
  assert.deepEqual(await readAnew(missing(2)), { names: 2, applied: 2 });
  const changed = withPart((data) => `${data.slice(0, 4_000)}AAAAAAAA${data.slice(4_008)}`);
  assert.deepEqual(await readAnew(changed), { names: 2, applied: 2 });
  assert.match(String(warn.mock.calls.at(-1)?.arguments), /part 1 belongs to another copy/);
});

test("a part that Leat refuses fails the read, and starts no build", async () => {
  const { client, view, applied, readAnew } = await setUp();
  await names(client, view);
  const failing: Hook = (url, forward) =>
    url.searchParams.get("state")?.endsWith("/2") ? refuse(403, "no")() : forward();
  await assert.rejects(readAnew(failing), { code: "no" });
  assert.equal(applied.length, 2);
});

test("a process that dies while it saves leaves the former copy, and its slot is free after a minute", async (context) => {
  const { client, open, view, addMany, readAnew, requests } = await setUp();
  await names(client, view);
  await addMany();
  await names(open(dyingAfter(2)), view);
  assert.deepEqual(await readAnew(), { names: 2 + MANY, applied: MANY });
  requests.length = 0;
  await names(client, view);
  assert.ok(!requests.includes("PUT"));
  const laterMs = Date.now() + 61_000;
  context.mock.method(Date, "now", () => laterMs);
  await names(client, view);
  assert.deepEqual(await readAnew(), { names: 2 + MANY, applied: 0 });
});

test("a process that dies at the first copy does not keep another from saving", async () => {
  const { client, open, view, readAnew } = await setUp();
  await names(open(dyingAfter(2)), view);
  await names(client, view);
  assert.deepEqual(await readAnew(), { names: 2, applied: 0 });
});

test("two processes that write into one slot leave a usable copy", async () => {
  const { open, view, readAnew } = await setUp();
  const [hasChosen, isWriting] = [barrier(), barrier()];
  const markLate = beforeSave("0/0", () => {
    hasChosen.open();
    return isWriting.opened;
  });
  const winner = names(open(markLate), view);
  await hasChosen.opened;
  const writeLate = beforeSave("0/1", () => {
    isWriting.open();
    return winner;
  });
  await names(open(writeLate), view);
  assert.deepEqual(await readAnew(), { names: 2, applied: 0 });
});

test("if the newer copy is broken, loaders take the older one, and savers spare it", async () => {
  const { client, open, view, addMany, readAnew } = await setUp();
  await names(client, view);
  await addMany();
  let saves = 4;
  const losingPart = onSave(async (name, forward) => {
    if (saves-- <= 0) return refuse(403, "dead")();
    return name === "1/2" ? new Response(null, { status: 204 }) : forward();
  });
  const saver = open(losingPart);
  await names(saver, view);
  await addMany();
  saves = 1;
  await names(saver, view);
  assert.deepEqual(await readAnew(), { names: 2 + 2 * MANY, applied: 2 * MANY });
});

test("a process does not save what another has saved", async () => {
  const { client, open, view, addMany, forget, requests } = await setUp();
  const other = open();
  for (const change of [async () => {}, addMany, () => forget("ann")]) {
    await change();
    await names(client, view);
    requests.length = 0;
    await names(other, view);
    assert.ok(!requests.includes("PUT"));
  }
});

test("rebuild ends the copies of both slots", async () => {
  let suffix = "";
  const apply: Definition["apply"] = (db, event) => PEOPLE.apply(db, { ...event, data: event.data + suffix });
  const { client, open, view, addMany } = await setUp({ apply });
  await names(client, view);
  await addMany();
  await names(client, view);
  suffix = " again";
  await client.rebuild(view);
  suffix = " without a copy";
  assert.equal((await names(open(), view))[0], "ann again");
});

test("a small copy does not hide the large one that follows it", async () => {
  const { client, view, add, readAnew } = await setUp({ schema: GROWING });
  await names(client, view);
  await add(...range(20).map(String));
  await names(client, view);
  assert.deepEqual(await readAnew(), { names: 22, applied: 0 });
});

test("a large copy is due sooner if its newer events are scattered", async () => {
  const { client, view, writer, add, readAnew } = await setUp();
  await names(client, view);
  await add(...range(30).map(String));
  await names(client, view);
  assert.deepEqual(await readAnew(), { names: 32, applied: 30 });
  const others = range(1_000).map(() => ({ type: "other" as const, data: "" }));
  await Promise.all([writer.append(others), writer.append(others)]);
  await names(client, view);
  assert.deepEqual(await readAnew(), { names: 32, applied: 0 });
});

test("the erasure of other events neither ends an upload nor causes one", async () => {
  const { open, view, eraseOther, readAnew, requests } = await setUp();
  const client = open(beforeSave("0/2", eraseOther));
  await names(client, view);
  assert.deepEqual(await readAnew(), { names: 2, applied: 0 });
  await eraseOther();
  requests.length = 0;
  await names(client, view);
  assert.ok(!requests.includes("PUT"));
});

test("an upload ends when one of its events is erased", async () => {
  for (const state of ["0/0", "0/2"]) {
    const { open, view, forget, readAnew } = await setUp();
    const client = open(beforeSave(state, () => forget("ann")));
    await names(client, view);
    assert.deepEqual(await readAnew(), { names: 1, applied: 1 });
    await names(client, view);
    assert.deepEqual(await readAnew(), { names: 1, applied: 0 });
  }
});

test("an erasure ends every part of a copy", async () => {
  const { open, view, options, forget } = await setUp();
  const bodies: string[] = [];
  await names(open(onSave((_name, forward, body) => forward().finally(() => bodies.push(body)))), view);
  const isServed = async (body: string) => {
    const { name, query } = JSON.parse(body);
    const parameters = new URLSearchParams({ basin: options.basin, state: name, query: JSON.stringify(query) });
    const url = `${options.url}/v1/streams/${encodeURIComponent(options.stream)}/events?${parameters}`;
    const response = await fetch(url, { headers: { authorization: `Bearer ${options.accessToken}` } });
    return "state" in (await response.json());
  };
  assert.deepEqual(await Promise.all(bodies.map(isServed)), Array(4).fill(true));
  await forget("bob");
  assert.deepEqual(await Promise.all(bodies.map(isServed)), Array(4).fill(false));
});

test("erase keeps the copies of its views, also in a new process and above 32 MiB", async () => {
  const schema = `${THREE_PARTS}; CREATE TABLE zeros AS SELECT zeroblob(${33 << 20})`;
  const { client, open, view, add, applied, readAnew } = await setUp({ schema });
  await add("zed's secret");
  await names(client, view);
  const saved = new SavedCopies();
  let copy: string | undefined;
  const eraser = open(onSave((_name, forward, body) => forward().finally(() => (copy = saved.take(body)))));
  const erasure = await eraser.erase([{ tags: ["name:zed"] }], { views: [view] });
  assert.deepEqual([erasure.events, applied.length, copy?.includes("secret")], [1, 3, false]);
  assert.deepEqual(await readAnew(), { names: 2, applied: 0 });
});

test("erase saves again if another erasure overtakes it", async () => {
  const { client, open, view, forget, add, readAnew } = await setUp();
  await add("cy");
  await names(client, view);
  await open(beforeSave("0/1", () => forget("bob"))).erase([{ tags: ["name:ann"] }], { views: [view] });
  assert.deepEqual(await readAnew(), { names: 1, applied: 0 });
});

test("erase checks its views first, and a view that fails does not prevent the erasure", async () => {
  const { client, view, requests } = await setUp({ apply: () => assert.fail("no such person") });
  const query = [{ tags: ["name:ann"] }];
  for (const views of [view, ["people"], [null]]) {
    await assert.rejects(client.erase(query, { views } as never), TypeError);
  }
  await client.erase(query, { views: [view], dryRun: true });
  assert.deepEqual(requests, ["POST"]);
  assert.equal((await client.erase(query, { views: [view] })).events, 1);
  assert.match(String(warn.mock.calls[0]?.arguments), /events are erased, but the view "people".*no such person/);
});

test("erase does not wait for a build, and loads the copy if its tables are far behind", async () => {
  const { client, open, view, applied, addMany } = await setUp({ schema: PEOPLE.schema });
  await client.erase([{ tags: ["name:bob"] }], { views: [view] });
  assert.deepEqual(applied, ["ann"]);
  await addMany();
  await names(open(), view);
  await client.erase([{ tags: ["name:ann"] }], { views: [view] });
  assert.equal(applied.length, 1 + MANY);
});

test("erase replaces an outdated copy if the other slot is busy", async () => {
  const { client, open, view, addMany, forget, readAnew } = await setUp();
  await names(client, view);
  await addMany();
  await names(client, view);
  await forget("7");
  await names(open(dyingAfter(1)), view);
  await client.erase([{ tags: ["name:7"] }], { views: [view] });
  assert.deepEqual(await readAnew(), { names: 1 + MANY, applied: 0 });
});

test("a rebuild that cannot empty the slots fails, and a later read empties them", async (context) => {
  const pass = fastClock(context);
  const { client, open, view } = await setUp();
  await names(client, view);
  let isDown = true;
  const failing = onSave((_name, forward) => {
    pass(31_000);
    return isDown ? refuse(503, "unavailable")() : forward();
  });
  const rebuilding = open(failing);
  await assert.rejects(rebuilding.rebuild(view), { code: "unavailable", message: /former copy/ });
  isDown = false;
  const laterMs = Date.now() + 61_000;
  context.mock.method(Date, "now", () => laterMs);
  const noise = (db: unknown) =>
    sql(db, "WITH rows (noise) AS (SELECT * FROM filler) SELECT hex(substr(noise, 1, 16)) FROM rows");
  assert.deepEqual(await rebuilding.select(view, noise), await open().select(view, noise));
});

test("small progress leaves a busy slot alone", async (context) => {
  const pass = fastClock(context);
  const { open, view, add } = await setUp({ schema: GROWING, onProgress: () => pass(6_000) });
  await add("cy");
  await names(open(dyingAfter(1)), view);
  const saved: string[] = [];
  await names(
    open(
      pagesOf(
        1,
        onSave((name, forward) => forward().finally(() => saved.push(name))),
      ),
    ),
    view,
  );
  assert.deepEqual(saved, ["1/0"]);
});

test("other reads go on while one call saves", async () => {
  const { open, view, add } = await setUp();
  let meanwhile: unknown;
  const client = open(
    beforeSave("0/1", async () => {
      await add("cy");
      meanwhile = await names(client, view);
    }),
  );
  await names(client, view);
  assert.deepEqual(meanwhile, ["ann", "bob", "cy"]);
});

for (const [size, schema] of Object.entries({ small: PEOPLE.schema, large: THREE_PARTS })) {
  test(`a slow build continues from a later ${size} copy, but a rebuild does not`, async (context) => {
    const pass = fastClock(context);
    const { client, open, view, add, applied } = await setUp({ schema, onProgress: () => pass(6_000) });
    await add("cy", "dan");
    let faster: Promise<unknown> | undefined;
    const overtaken: Hook = async (url, forward) => {
      if (url.searchParams.has("after")) await (faster ??= names(client, view));
      return forward();
    };
    const slow = open(pagesOf(1, overtaken));
    assert.deepEqual(await names(slow, view), ["ann", "bob", "cy", "dan"]);
    assert.equal(applied.length, 4 + 2);
    await slow.rebuild(view);
    assert.equal(applied.length, 4 + 2 + 4);
  });
}

test("slow saves take at most a fifth of a build", async (context) => {
  let nowMs = 0;
  context.mock.method(performance, "now", () => nowMs);
  const { open, view, add, requests } = await setUp({ schema: PEOPLE.schema, onProgress: () => (nowMs += 6_000) });
  await add(...range(18).map(String));
  const slowly = onSave((_name, forward) => forward().finally(() => (nowMs += 6_000)));
  await names(open(pagesOf(1, slowly)), view);
  const saves = requests.filter((method) => method === "PUT").length;
  assert.ok(saves > 1 && saves * 6_000 <= nowMs / 5, `${saves} saves in ${nowMs} ms`);
});

test("beyond 128 MiB, a view makes no snapshot, warns once, and its status has no copy", async (context) => {
  const pass = fastClock(context);
  const prepare = context.mock.method(DatabaseSync.prototype, "prepare");
  const schema = `${PEOPLE.schema}; CREATE TABLE zeros AS SELECT zeroblob(${128 << 20})`;
  const { open, view, add } = await setUp({ schema, onProgress: () => pass(6_000) });
  await add("cy");
  const client = open(pagesOf(1));
  assert.deepEqual(await names(client, view), ["ann", "bob", "cy"]);
  const problem = "its tables are larger than the 128 MiB of a copy";
  assert.deepEqual((await client.viewStatus(view)).copy, { position: null, problem });
  assert.ok(!prepare.mock.calls.some(({ arguments: [text] }) => text.startsWith("VACUUM INTO")));
  assert.equal(warn.mock.callCount(), 1);
});
