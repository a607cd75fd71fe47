// Erasures that name views, in a basin with a stream for each aggregate.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readdirSync } from "node:fs";
import type { TestContext } from "node:test";
import { pool } from "./places.js";
import type { PlaceName } from "./places.js";
import { inEachPlace, names, root, setUpView, test, testOfLeat } from "./support.js";
import type { Hook } from "./support.js";

const ANN = [{ tags: ["name:ann"] }];
const BOB = [{ tags: ["name:bob"] }];

async function setUpParcel(place: PlaceName, context: TestContext) {
  const name = `v${randomUUID().slice(0, 8)}`;
  const { open, view, applied, erased, options } = await setUpView(place, { name });
  const basin = `test-${randomUUID().slice(0, 8)}`;
  /** Each client stands for a process. */
  const openFeed = (hook?: Hook, accessToken = options.accessToken) => {
    const feed = open(hook, { basin, stream: "$all", accessToken });
    context.after(() => feed.close());
    return feed;
  };
  const feed = openFeed();
  await feed.setUp();
  const events = ["ann", "bob", "cy"].map((data) => ({ type: "joined" as const, tags: [`name:${data}`], data }));
  await feed.forStream("parcel").append(events);
  const warn = context.mock.method(console, "warn", () => {});
  const warnings = () => warn.mock.calls.map((call) => String(call.arguments[0]));
  /** The schemas of the view, or all files of SQLite. */
  const places = async () => {
    if (place !== "postgres") {
      return readdirSync(root, { recursive: true, encoding: "utf8" }).filter((file) => file.endsWith(".sqlite"));
    }
    const { rows } = await pool!.query("SELECT nspname FROM pg_namespace WHERE nspname LIKE $1", [`%${name}%`]);
    return rows.map(({ nspname }) => String(nspname));
  };
  /** Whether the work has left a schema or file. The garbage collector can remove others meanwhile. */
  const addsPlace = async (work: () => Promise<unknown>) => {
    const before = await places();
    await work();
    return (await places()).some((found) => !before.includes(found));
  };
  return { feed, openFeed, view, applied, erased, warnings, addsPlace, options, basin, events };
}

inEachPlace((place) => {
  test("an erasure in an aggregate reaches the view of the feed, and does not build it for the aggregate", async (context) => {
    const { feed, openFeed, view, applied, erased, warnings, addsPlace } = await setUpParcel(place, context);
    await names(feed, view);
    const parcel = feed.forStream("parcel");
    await parcel.erase(ANN, { views: [view], dryRun: true });
    assert.deepEqual(warnings(), []);
    for (const query of [ANN, BOB]) assert.equal(await addsPlace(() => parcel.erase(query, { views: [view] })), false);
    assert.deepEqual([erased.length, warnings()], [2, []]);
    assert.deepEqual(await names(feed, view), ["cy"]);
    // A new process builds nothing.
    assert.deepEqual(await names(openFeed(), view), ["cy"]);
    assert.deepEqual(applied, ["ann", "bob", "cy"]);
  });

  test("an erasure in an aggregate reaches the view of that stream, also in a new process", async (context) => {
    const { feed, openFeed, view, applied, erased, warnings } = await setUpParcel(place, context);
    const parcel = feed.forStream("parcel");
    await names(parcel, view);
    await parcel.erase(ANN, { views: [view] });
    await openFeed()
      .forStream("parcel")
      .erase(BOB, { views: [view] });
    assert.deepEqual(erased, [0, 1]);
    assert.deepEqual(await names(openFeed().forStream("parcel"), view), ["cy"]);
    assert.deepEqual(applied, ["ann", "bob", "cy"]);
    assert.deepEqual(warnings(), []);
  });

  test("an erasure in an aggregate succeeds and builds nothing if the search for a copy fails", async (context) => {
    const { openFeed, view, applied, warnings, addsPlace } = await setUpParcel(place, context);
    const withoutStates: Hook = async (url, forward) =>
      url.searchParams.has("state") ? Response.json({ code: "permission_denied" }, { status: 403 }) : forward();
    const parcel = openFeed(withoutStates).forStream("parcel");
    const erasing = async () => assert.equal((await parcel.erase(ANN, { views: [view] })).events, 1);
    assert.equal(await addsPlace(erasing), false);
    assert.deepEqual(applied, []);
    assert.equal(warnings().length, 1);
    assert.match(warnings()[0]!, /neither tables nor a copy for the stream "parcel".*select on the feed before/);
  });

  test("an erasure in an aggregate reaches its view although the token may not read the feed", async (context) => {
    const { openFeed, view, erased, warnings } = await setUpParcel(place, context);
    const withoutFeed: Hook = async (url, forward) =>
      url.pathname.includes("%24all") ? Response.json({ code: "permission_denied" }, { status: 403 }) : forward();
    const parcel = openFeed(withoutFeed).forStream("parcel");
    await names(parcel, view);
    await parcel.erase(ANN, { views: [view] });
    assert.deepEqual([erased, warnings()], [[0], []]);
  });

  testOfLeat("an erasure in an aggregate finds the tables of a token with a prefix", async (context) => {
    const { feed, openFeed, view, erased, warnings, addsPlace, options, basin, events } = await setUpParcel(
      place,
      context,
    );
    const scope = { basins: { exact: basin }, streams: { prefix: "shop/" }, ops: ["read", "append"], erase: true };
    const body = JSON.stringify({ id: basin, auto_prefix_streams: true, scope });
    const headers = { authorization: `Bearer ${options.accessToken}`, "content-type": "application/json" };
    const issued = await fetch(`${options.url}/v1/access-tokens`, { method: "POST", headers, body });
    const accessToken: string = (await issued.json()).access_token;
    const openTenant = (stream: string) => openFeed(undefined, accessToken).forStream(stream);
    for (const stream of ["shop/parcel", "shop/letter"]) await feed.forStream(stream).append(events);

    await names(openTenant("letter"), view);
    await openTenant("letter").erase(ANN, { views: [view] });
    assert.deepEqual([erased, warnings()], [[0], []]);
    // The tables for the plain name belong to another stream.
    await names(feed.forStream("parcel"), view);
    assert.equal(await addsPlace(() => openTenant("parcel").erase(ANN, { views: [view] })), false);
    assert.equal(warnings().length, 1);
  });
});
