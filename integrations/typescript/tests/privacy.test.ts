// Erasures, and links that read only a query.

import assert from "node:assert/strict";
import { test } from "node:test";
import { capacity, EventStream } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { added, gate, lose, loseResponse, MINE, numbers, range, refuse, setUp, TAG, testOfLeat } from "./support.js";
import type { Added } from "./support.js";

const PERSON = [{ tags: ["person:7"] }];
const personal = { type: "added" as const, tags: [TAG, "person:7"], data: 7 };
const unfinished = (searched: number) => async () =>
  Response.json({ records: 0, copies: 0, searched, is_complete: false }, { status: 202 });

test("a dry run only counts, and an erasure goes on until it is complete", async () => {
  const { stream, open, faulty } = await setUp();
  await stream.append([...added(1), personal, personal]);
  const preview = { events: 2, copies: 0, isComplete: true, types: { added: 2 }, otherTags: { [TAG]: 2 } };
  assert.deepEqual(await stream.erase(PERSON, { dryRun: true }), preview);
  assert.equal((await faulty([unfinished(1)]).erase(PERSON, { dryRun: true })).isComplete, false);
  assert.deepEqual(numbers(await stream.read()), [1, 7, 7]);
  const slow = faulty([unfinished(1), refuse(503, "unavailable"), unfinished(1), unfinished(2)]);
  assert.deepEqual(await slow.erase(PERSON), { events: 2, copies: 0, isComplete: true });
  assert.deepEqual(numbers(await open({ erased: "skip" }).read()), [1]);
  assert.equal((await stream.erase(PERSON)).events, 0);
});

test("an erasure by position reaches only those events", async () => {
  const { stream, open } = await setUp();
  await stream.append(added(1, 2, 3));
  const preview = { events: 1, copies: 0, isComplete: true, types: { added: 1 }, otherTags: { [TAG]: 1 } };
  assert.deepEqual(await stream.erase({ positions: [1] }, { dryRun: true }), preview);
  for (const positions of [[], [1, 3], range(1_001).fill(1)]) {
    await assert.rejects(stream.erase({ positions }), { code: "invalid" });
  }
  const mistakes = [[1, undefined], [-1], [0.5], ["1"], 1, undefined].map((positions) => ({ positions }));
  for (const selection of [...mistakes, { positions: [1], dryRun: true }, { position: 1 }, undefined]) {
    await assert.rejects(stream.erase(selection as never), TypeError);
  }
  assert.deepEqual(numbers(await stream.read()), [1, 2, 3]);
  assert.deepEqual(await stream.erase({ positions: [2, 0, 2] }), { events: 2, copies: 0, isComplete: true });
  assert.deepEqual(numbers(await open({ erased: "skip" }).read()), [2]);
  assert.equal((await stream.erase({ positions: [0] })).events, 0);
});

test("an erasure that may have begun says so, and a refused one does not", async () => {
  const { stream, open, faulty } = await setUp();
  await stream.append([personal]);
  const denied = refuse(403, "permission_denied");
  await assert.rejects(faulty([denied]).erase(PERSON), { code: "permission_denied" });
  const incomplete = { code: "erasure_incomplete", message: /call erase again/ };
  for (const first of [unfinished(1), loseResponse]) {
    await assert.rejects(faulty([first, denied]).erase(PERSON), incomplete);
  }
  for (const fetch of [unfinished(1), lose]) {
    await assert.rejects(open({ fetch, timeoutMs: 1 }).erase(PERSON), incomplete);
  }
});

test("an erasure of everything needs a confirmation, and a misspelt option erases nothing", async () => {
  const { stream } = await setUp();
  await stream.append([personal]);
  for (const query of [[], [{}], [{ tags: [] }]]) await assert.rejects(stream.erase(query), { code: "invalid" });
  // @ts-expect-error The option is dryRun.
  await assert.rejects(stream.erase(PERSON, { dry_run: true }), /no option "dry_run"/);
  // @ts-expect-error The options are an object.
  await assert.rejects(stream.erase(PERSON, true), /in an object/);
  // @ts-expect-error The option is a boolean.
  await assert.rejects(stream.erase(PERSON, { dryRun: "" }), { code: "bad_json" });
  assert.deepEqual(numbers(await stream.read()), [7]);
  assert.equal((await stream.erase([], { confirmAll: true })).events, 1);
});

test("an item without a tag erases everybody's events, and so needs a confirmation", async () => {
  const { stream } = await setUp();
  await stream.append([personal, ...added(1)]);
  const types = ["added" as const];
  for (const query of [[{ types, tags: undefined }], [{ types, tags: [] }], [{ types }, ...PERSON]]) {
    await assert.rejects(stream.erase(query), { code: "invalid", message: /confirm_all/ });
    assert.equal((await stream.erase(query, { dryRun: true })).events, 2);
  }
  assert.equal((await stream.erase([{ types, tags: ["person:7"] }])).events, 1);
  assert.equal((await stream.erase([{ types }], { confirmAll: true })).events, 1);
});

test("an erasure refuses the tag of a command beside other tags, also if it has never read that tag", async () => {
  const { stream } = await setUp();
  await stream.append([{ ...personal, tags: ["person:7", "command:unseen"] }]);
  for (const tags of [
    ["command:unseen", "person:7"],
    ["person:7", "command:"],
    ["command:unseen", "command:b"],
  ]) {
    for (const options of [{}, { dryRun: true }, { confirmAll: true }]) {
      await assert.rejects(stream.erase([...PERSON, { tags }], options), { code: "invalid", message: /positions/ });
    }
  }
  assert.equal((await stream.erase([{ types: ["added"], tags: ["command:unseen", "command:unseen"] }])).events, 1);
});

test("a client with a link reads and follows its query, and nothing else", async () => {
  const { stream } = await setUp();
  const other = { type: "added" as const, tags: ["other"], data: -1 };
  await stream.append([...added(...range(10)), other, personal]);
  const link = JSON.parse(JSON.stringify(await stream.link(MINE, { expiresIn: 600 })));
  const browser = new EventStream<Added>(link);
  const all = await browser.read();
  assert.deepEqual(numbers(all), [...range(10), 7]);
  assert.deepEqual(numbers(await browser.read([{ tags: ["person:7", TAG] }])), [7]);
  assert.equal((await browser.last()).event?.position, 11);
  assert.equal(await browser.state(capacity({ tags: [TAG] }, 20)), 9);
  const following = browser.follow([], { after: all.cursor });
  await stream.append([other, ...added(12)]);
  assert.deepEqual(numbers((await following.next()).value!), [12]);
  for (const query of [[{ tags: ["other"] }], [...MINE, { types: ["added" as const] }]]) {
    await assert.rejects(browser.read(query), { status: 403 });
  }
  await assert.rejects(new EventStream({ ...link, stream: "other" }).read(), { status: 403 });
  await assert.rejects(browser.append(added(1)), { name: "LeatError" });
  await assert.rejects(new EventStream({ ...link, link: `${link.link}x` }).read(), { status: 401 });
  assert.throws(() => new EventStream({ ...link, accessToken: "secret" }), /either a link or/);
});

test("a client with a link asks for its query, because a server without a root token ignores links", async () => {
  const store = new MemoryStore();
  const stream = store.open<Added>();
  await stream.append([...added(1), personal]);
  const ignoreLink = (url: string, init: RequestInit) => store.fetch(url.replace(/&link=[^&]*/, ""), init);
  const browser = new EventStream<Added>({ ...(await stream.link(PERSON)), fetch: ignoreLink });
  assert.deepEqual(numbers(await browser.read()), [7]);
});

testOfLeat("a token for a query reads its events without naming the query", async () => {
  const { stream, open, options } = await setUp();
  await stream.append([...added(1), personal]);
  const scope = { basins: { exact: options.basin }, streams: { exact: options.stream }, read_events: PERSON };
  const headers = { authorization: `Bearer ${options.accessToken}`, "content-type": "application/json" };
  const issued = await fetch(`${options.url}/v1/access-tokens`, {
    method: "POST",
    headers,
    body: JSON.stringify({ id: options.basin, scope }),
  });
  const { access_token: accessToken } = await issued.json();
  assert.deepEqual(numbers(await open({ accessToken }).read()), [7]);
});

test("a link that would read everything is never returned", async () => {
  const { stream, faulty } = await setUp();
  for (const query of [[], [...MINE, { tags: [] }]]) await assert.rejects(stream.link(query), /would read all events/);
  const wholeStream = async () => Response.json({ link: `e30.${btoa('{"basin":"b","stream":"s"}')}.e30` });
  await assert.rejects(faulty([(forward) => forward(), wholeStream]).link(MINE), { code: "not_supported" });
  await assert.rejects(stream.link(MINE, { expiresIn: 0 }), { code: "invalid" });
  await assert.rejects(stream.link(MINE, { expiresIn: NaN }), /expiresIn must be/);
});

test("in memory, a follower that waits gets no event after the end of its link", async () => {
  const store = new MemoryStore();
  const stream = store.open<Added>();
  const waiting = gate();
  const fetch = (url: string, init: RequestInit) => {
    const answer = store.fetch(url, init);
    if (url.includes("wait=")) waiting.open();
    return answer;
  };
  const next = new EventStream({ ...(await stream.link(MINE, { expiresIn: 60 })), fetch }).follow().next();
  await waiting.opened;
  store.advance(60_000);
  await Promise.all([assert.rejects(next, { code: "authn" }), stream.append(added(1))]);
});

test("in memory, a link expires when the time advances", async () => {
  const store = new MemoryStore();
  const browser = store.open(await store.open().link(MINE, { expiresIn: 60 }));
  store.advance(59_000);
  await browser.read();
  store.advance(1_000);
  await assert.rejects(browser.read(), { status: 401 });
});
