// The rules of views, in each place.

import assert from "node:assert/strict";
import type { LeatError } from "leat-events";
import { range, refuse } from "../support.js";
import { sql } from "./places.js";
import { barrier, changing, fastClock, follow, inEachPlace, names, pagesOf, PEOPLE, setUpView } from "./support.js";
import { test, testOfLeat } from "./support.js";
import type { Definition, Hook } from "./support.js";

const DAY_MS = 24 * 3_600_000;
const failingAt = (name: string): Definition["apply"] => {
  return async (db, event) => {
    await PEOPLE.apply(db, event);
    if (event.data === name) throw new Error("no such person");
    event.data = "changed by apply";
  };
};

/** Holds the answer to the first request back. */
function delayFirst() {
  const [arrived, released] = [barrier(), barrier()];
  let isFirst = true;
  const hook: Hook = async (_url, forward) => {
    const mustWait = isFirst;
    isFirst = false;
    const response = await forward();
    if (mustWait) arrived.open();
    if (mustWait) await released.opened;
    return response;
  };
  return { hook, arrived: arrived.opened, release: released.open };
}

inEachPlace(
  (place) => {
    test("a read sees the writes before it, and takes one request when the view is current", async () => {
      const { client, open, view, add, writer, requests } = await setUpView(place);
      assert.deepEqual(await names(client, view), []);
      await add("ann", "bob");
      await writer.append([{ type: "other", data: "cy" }]);
      assert.deepEqual(await names(client, view), ["ann", "bob"]);
      await add("dan");
      requests.length = 0;
      assert.deepEqual(await names(client, view), ["ann", "bob", "dan"]);
      assert.deepEqual(await names(client, view), ["ann", "bob", "dan"]);
      assert.deepEqual(await names(open(), view), ["ann", "bob", "dan"]);
      assert.deepEqual(requests, ["GET", "GET", "GET"]);
    });

    test("overlapping reads share only a catch-up that has begun after them", async () => {
      const { open, view, add, requests } = await setUpView(place);
      const { hook, arrived, release } = delayFirst();
      const client = open(hook);
      await add("ann");
      const first = names(client, view);
      await arrived;
      await add("bob");
      const later = range(5).map(() => names(client, view));
      release();
      assert.deepEqual(await Promise.all(later), Array(5).fill(["ann", "bob"]));
      await first;
      assert.equal(requests.filter((method) => method === "GET").length, 2);
    });

    test("a read that is aborted fails no other", async () => {
      const { open, view, add } = await setUpView(place);
      const { hook, arrived, release } = delayFirst();
      const client = open(hook);
      await add("ann");
      const controller = new AbortController();
      const aborted = names(client, view, { signal: controller.signal });
      const other = names(client, view);
      await arrived;
      controller.abort(new Error("enough"));
      await assert.rejects(aborted, /enough/);
      release();
      assert.deepEqual(await other, ["ann"]);
    });

    test("a maximum age spares the request, and also passes while the process is frozen", async (context) => {
      const { client, view, add } = await setUpView(place);
      await add("ann");
      assert.deepEqual(await names(client, view, { maxAgeMs: DAY_MS }), ["ann"]);
      await add("bob");
      assert.deepEqual(await names(client, view, { maxAgeMs: DAY_MS }), ["ann"]);
      fastClock(context)(5);
      assert.deepEqual(await names(client, view, { maxAgeMs: 1 }), ["ann", "bob"]);
      await add("cy");
      const laterMs = Date.now() + 2 * DAY_MS;
      context.mock.method(Date, "now", () => laterMs);
      assert.deepEqual(await names(client, view, { maxAgeMs: DAY_MS }), ["ann", "bob", "cy"]);
    });

    test("a read sees one snapshot while the view advances", async () => {
      const { client, view, add } = await setUpView(place);
      await add("ann");
      const [begun, advanced] = [barrier(), barrier()];
      const slow = client.select(view, async (db) => {
        begun.open();
        await advanced.opened;
        return sql(db, "SELECT name FROM people");
      });
      await begun.opened;
      await add("bob");
      assert.deepEqual(await names(client, view), ["ann", "bob"]);
      advanced.open();
      assert.deepEqual(await slow, [{ name: "ann" }]);
    });

    test("a follower takes events and erasures", async () => {
      const { open, view, add, forget } = await setUpView(place);
      let polled = barrier();
      const client = open((url, forward) => {
        if (url.searchParams.has("wait")) polled.open();
        return forward();
      });
      const follower = follow(client, view);
      /** One change can end several polls. These reads make no request, so only the follower changes their result. */
      const untilItHas = async (expected: string) => {
        for (;;) {
          polled = barrier();
          if (String(await names(client, view, { maxAgeMs: DAY_MS })) === expected) return;
          await follower.until(polled.opened);
        }
      };
      await follower.until(polled.opened);
      await add("ann", "bob");
      await untilItHas("ann,bob");
      await forget("ann");
      await untilItHas("bob");
      await follower.stop();
    });

    test("no read waits for the poll of a follower", async () => {
      const { open, view, add } = await setUpView(place);
      const [polled, released] = [barrier(), barrier()];
      const client = open(async (url, forward) => {
        if (url.searchParams.has("wait")) {
          polled.open();
          await released.opened;
        }
        return forward();
      });
      const follower = follow(client, view);
      await follower.until(polled.opened);
      await add("ann");
      assert.deepEqual(await names(client, view), ["ann"]);
      released.open();
      await follower.stop();
    });

    test("a follower outlasts an outage", async (context) => {
      const [warned, advanced] = [barrier(), barrier()];
      context.mock.method(console, "warn", warned.open);
      const pass = fastClock(context);
      const { open, view, add } = await setUpView(place, { onProgress: advanced.open });
      let isDown = true;
      const hook: Hook = (_url, forward) => {
        if (!isDown) return forward();
        pass(DAY_MS);
        return refuse(503, "unavailable")();
      };
      await add("ann");
      const follower = follow(open(hook), view);
      await follower.until(warned.opened);
      isDown = false;
      await follower.until(advanced.opened);
      await follower.stop();
    });

    test("a follower learns a wait that fits its gateway, and reports no outage", async (context) => {
      const warn = context.mock.method(console, "warn", () => {});
      const pass = fastClock(context);
      const { open, view, add } = await setUpView(place);
      const fitted = barrier();
      const hook: Hook = async (url, forward) => {
        const waitSecs = Number(new URL(url).searchParams.get("wait"));
        if (waitSecs > 0 && waitSecs < 15) fitted.open();
        if (waitSecs < 15) return forward();
        pass(15_000);
        return new Response("<html>", { status: 524 });
      };
      await add("ann");
      const follower = follow(open(hook), view);
      await follower.until(fitted.opened);
      await follower.stop();
      assert.equal(warn.mock.callCount(), 0);
    });

    test("another version, schema, query, code or codeVersion builds other tables", async (context) => {
      const warn = context.mock.method(console, "warn", () => {});
      const { client, view, open, define, add, applied } = await setUpView(place);
      await add("ann");
      await names(client, view);
      const query = [{ types: ["joined", "other"] as const }];
      for (const change of [{ version: 2 }, { schema: `${PEOPLE.schema};` }, { query }, { from: "oldest" as const }]) {
        assert.deepEqual(await names(open(), define(change)), ["ann"]);
      }
      await names(open(undefined, { codeVersion: "2" }), view);
      await names(open(), view);
      assert.equal(applied.length, 6);
      assert.equal(warn.mock.callCount(), 0);
      const shouting = define({ apply: (db, event) => PEOPLE.apply(db, { ...event, data: event.data.toUpperCase() }) });
      assert.deepEqual(await names(open(), shouting), ["ANN"]);
      assert.deepEqual(await names(client, view), ["ann"]);
      if (place !== "temporary") assert.match(String(warn.mock.calls[0]?.arguments), /although its version has not/);
    });

    test("rebuild applies all events again, also for later processes", async () => {
      let suffix = "?";
      const apply: Definition["apply"] = (db, event) => PEOPLE.apply(db, { ...event, data: event.data + suffix });
      const { client, view, open, add } = await setUpView(place, { apply });
      await add("ann");
      await names(client, view);
      suffix = "!";
      await assert.rejects(client.checkView(view), {
        code: "view_differs",
        message: /table people has the row {"at":0,"name":"ann\?"}, and lacks the row {"at":0,"name":"ann!"}/,
      });
      await client.rebuild(view);
      await client.checkView(view);
      suffix = "unused";
      assert.deepEqual(await names(open(), view), ["ann!"]);
    });

    test("checkView finds an erase that leaves something", async () => {
      const { client, view, add, forget } = await setUpView(place, { erase: () => {} });
      await client.checkView(view);
      await add("ann", "bob");
      await client.checkView(view);
      await forget("bob");
      await assert.rejects(client.checkView(view), { code: "view_differs", message: /has the row .*bob/ });
    });

    for (const code of ["other_history", "unknown_mark", "basin_deletion_pending"]) {
      test(`${code} builds the view again`, async (context) => {
        const warn = context.mock.method(console, "warn", () => {});
        const { open, view, add, writer, applied } = await setUpView(place);
        const faults: (() => Promise<Response>)[] = [];
        const client = open((_url, forward) => (faults.shift() ?? forward)());
        await add("ann");
        await names(client, view);
        await writer.dropStates();
        await names(client, view);
        await writer.dropStates();
        assert.deepEqual(applied, ["ann"]);
        faults.push(refuse(409, code));
        assert.deepEqual(await names(client, view), ["ann"]);
        assert.deepEqual(applied, ["ann", "ann"]);
        assert.equal(warn.mock.callCount(), code === "other_history" && place === "postgres" ? 1 : 0);
      });
    }

    test("a page without a mark is an error, and starts no build", async () => {
      const { client, open, view, add, applied } = await setUpView(place);
      await add("ann");
      const withoutMark = open(changing((page) => ({ ...page, mark: undefined })));
      await assert.rejects(names(withoutMark, view), { code: "no_index" });
      assert.deepEqual(await names(client, view), ["ann"]);
      assert.deepEqual(applied, ["ann"]);
    });

    test("an apply that throws stops the view before its event, and the view still takes erasures", async () => {
      const { client, view, add, forget, erased } = await setUpView(place, { apply: failingAt("cy") });
      await add("ann", "bob", "cy", "dan");
      const isStopped = ({ code, position, cause, message }: LeatError) =>
        code === "view_stopped" &&
        position === 2 &&
        cause instanceof Error &&
        /position 2.*no such person/.test(message);
      await assert.rejects(names(client, view), isStopped);
      await forget("ann");
      await assert.rejects(names(client, view), isStopped);
      await assert.rejects(client.followView(view), isStopped);
      assert.deepEqual([...new Set(erased)], [0]);
      const calls = erased.length;
      await assert.rejects(names(client, view), isStopped);
      assert.equal(erased.length, calls);
      await forget("cy");
      assert.deepEqual(await names(client, view), ["bob", "dan"]);
    });

    test("a lost event stops the view, unless the client skips it", async () => {
      const { open, view, add } = await setUpView(place);
      await add("ann", "bob", "cy");
      const lose = (event: { position: number }) => (event.position === 1 ? { position: 1, lost: true } : event);
      const hook = changing((page) => ({ ...page, events: (page.events as { position: number }[]).map(lose) }));
      await assert.rejects(names(open(hook), view), { code: "event_lost", position: 1 });
      assert.deepEqual(await names(open(hook, { lost: "skip" }), view), ["ann", "cy"]);
    });

    test("a view fails when its stream loses its start, unless it may go on", async (context) => {
      const warn = context.mock.method(console, "warn", () => {});
      const { open, view, define, add, requests } = await setUpView(place);
      let oldest = 0;
      const client = open(changing((page) => ({ ...page, oldest })));
      const lenient = define({ name: "lenient", from: "oldest" });
      await add("ann", "bob");
      for (const each of [view, lenient]) await names(client, each);
      oldest = 1;
      await add(...range(30).map(String));
      requests.length = 0;
      const message = /--untrim.*from: "oldest", which leaves out the missing events/;
      await assert.rejects(names(client, view), { code: "events_gone", oldest: 1, message });
      assert.equal((await names(client, lenient)).length, 32);
      assert.ok(!requests.includes("PUT"));
      assert.equal(warn.mock.callCount(), place === "temporary" ? 1 : 0);
    });

    testOfLeat("a view needs an index, and a client that may read all of its query", async () => {
      const { client, view, open, define, add, call, writer, options } = await setUpView(place);
      await call("POST", "/records", { records: [{ headers: [["type", "joined"]], body: '"ann"' }] });
      await assert.rejects(names(client, view), { code: "no_index" });
      await add("bob");
      const limited = open(undefined, { ...(await writer.link([{ tags: ["name:bob"] }])), accessToken: undefined });
      await assert.rejects(names(limited, view), { code: "permission_denied" });
      const scope = { basins: { prefix: "" }, streams: { prefix: "" }, ops: ["read", "append"] };
      const body = JSON.stringify({ id: options.basin, scope: { ...scope, only_events: [{ tags: ["name:bob"] }] } });
      const headers = { authorization: `Bearer ${options.accessToken}`, "content-type": "application/json" };
      const issued = await fetch(`${options.url}/v1/access-tokens`, { method: "POST", headers, body });
      const tenant = open(undefined, { accessToken: (await issued.json()).access_token });
      const all = define({ name: "all", query: [] });
      const advice = { code: "permission_denied", message: /give the view a query with their tags or types\.$/ };
      for (const each of [limited, tenant]) await assert.rejects(names(each, all), advice);
      assert.deepEqual(await names(tenant, define({ name: "own", query: [{ tags: ["name:bob"] }] })), ["bob"]);
      assert.deepEqual(await names(client, all), ["ann", "bob"]);
    });

    test("a build reports its progress, and keeps it when it fails", async () => {
      const progress: object[] = [];
      const { open, view, add, applied } = await setUpView(place, { onProgress: (step) => progress.push(step) });
      let isDown = true;
      const failing: Hook = (url, forward) =>
        isDown && url.searchParams.get("after") === "3" ? refuse(403, "permission_denied")() : forward();
      const client = open(pagesOf(2, failing));
      await add("ann", "bob", "cy", "dan", "eve");
      await assert.rejects(names(client, view), { code: "permission_denied" });
      isDown = false;
      assert.deepEqual(await names(client, view), applied);
      assert.equal(applied.length, 5);
      assert.deepEqual(
        progress,
        [1, 3, 4].map((position) => ({ position, head: 4 })),
      );
    });

    test("a slow page is committed in parts", async (context) => {
      const pass = fastClock(context);
      const controller = new AbortController();
      const { client, define, add, applied } = await setUpView(place);
      const view = define({
        apply(db, event) {
          applied.push(event.data);
          pass(600);
          if (event.data === "bob") controller.abort(new Error("enough"));
          return PEOPLE.apply(db, event);
        },
      });
      await add("ann", "bob", "cy", "dan", "eve");
      await assert.rejects(names(client, view, { signal: controller.signal }), /enough/);
      assert.deepEqual(await names(client, view), ["ann", "bob", "cy", "dan", "eve"]);
      assert.equal(applied.length, 5);
    });

    test("erase runs once for each event, also where ranges are too wide, and starts no build", async () => {
      const { client, view, add, forget, applied, erased, requests } = await setUpView(place);
      const all = range(40).map((number) => `${number}`.padEnd(3, "x"));
      await add(...all);
      await forget(all[5]!);
      await names(client, view);
      await forget(all[7]!);
      await names(client, view);
      await forget(...all.filter((_, position) => position % 2 === 0));
      const left = all.filter((_, position) => position % 2 === 1 && position !== 5 && position !== 7);
      requests.length = 0;
      assert.deepEqual(await names(client, view), left);
      const rootsOfCopies = place === "temporary" ? 2 : 0;
      assert.equal(requests.filter((method) => method === "GET").length, 2 + rootsOfCopies);
      assert.deepEqual(erased, [5, 7, ...range(20).map((half) => 2 * half)]);
      assert.equal(applied.length, 39);
      await client.checkView(view);
    });

    test("an erasure between a page and its second read is not missed", async () => {
      const { open, view, add, forget } = await setUpView(place);
      const hook: Hook = async (url, forward) => {
        if (url.searchParams.has("before")) await forget("cy");
        return forward();
      };
      const client = open(hook);
      await add("ann", "bob", "cy");
      await names(client, view);
      await forget("ann");
      await names(client, view);
      assert.deepEqual(await names(client, view), ["bob"]);
    });

    for (const [title, erase] of Object.entries({ "without erase": undefined, "that asks for it": () => "rebuild" })) {
      test(`a view ${title} is built again, but only for its own events`, async () => {
        const { client, view, add, forget, writer, applied } = await setUpView(place, { erase });
        await add("ann", "bob");
        await writer.append([{ type: "other", tags: ["name:cy"], data: "cy" }]);
        await names(client, view);
        await forget("cy");
        await names(client, view);
        assert.deepEqual(applied, ["ann", "bob"]);
        await forget("ann");
        assert.deepEqual(await names(client, view), ["bob"]);
        assert.deepEqual(await names(client, view), ["bob"]);
        assert.deepEqual(applied, ["ann", "bob", "bob"]);
      });
    }

    test("a build that erasures keep restarting asks for erase", async () => {
      const { open, view, add, forget } = await setUpView(place, { erase: undefined });
      const all = range(8).map((number) => `p${number}`);
      await add(...all, "last");
      const hook: Hook = async (url, forward) => {
        const isNextPage = !url.searchParams.has("before") && !url.searchParams.has("backwards");
        if (url.searchParams.get("after") === "7" && isNextPage) await forget(all.shift()!);
        return forward();
      };
      await assert.rejects(names(open(pagesOf(8, hook)), view), { code: "erase_needed" });
      assert.equal(all.length, 4);
    });

    test("an erase that throws drops the tables", async () => {
      let isBroken = true;
      const erase = () => assert.ok(!isBroken);
      const { client, view, add, forget } = await setUpView(place, { erase });
      await add("ann", "bob", "cy");
      await names(client, view);
      await forget("bob");
      await assert.rejects(names(client, view), { code: "view_stopped", position: 1, message: /function erase/ });
      isBroken = false;
      assert.deepEqual(await names(client, view), ["ann", "cy"]);
    });
  },
  ["temporary", "postgres"],
);

// A named folder has the driver of temporary tables, so it needs only the rules for tables that processes share.
inEachPlace(
  (place) => {
    test("a page is dropped if another process has advanced the tables", async () => {
      const { client, open, view, add, applied } = await setUpView(place);
      const { hook, arrived, release } = delayFirst();
      await add("ann");
      const slow = names(open(hook), view);
      await arrived;
      await add("bob");
      await names(client, view);
      release();
      assert.deepEqual(await slow, ["ann", "bob"]);
      await add("cy");
      const all = await Promise.all(range(6).map(() => names(open(), view)));
      assert.deepEqual(all, Array(6).fill(["ann", "bob", "cy"]));
      assert.deepEqual(applied, ["ann", "bob", "cy"]);
    });

    /** Runs one step after each response, before the client gets that. */
    const afterEachResponse =
      (steps: (() => Promise<unknown>)[]): Hook =>
      async (_url, forward) => {
        const response = await forward();
        await steps.shift()?.();
        return response;
      };

    test("a read keeps its first goal while another process wins each commit", async () => {
      const { client, open, view, add, applied } = await setUpView(place);
      await add("ann");
      await names(client, view);
      await add("bob");
      // The other process is always one event behind the page of the read.
      const others = range(6).map(() => delayFirst());
      const step = (number: number) => async () => {
        const [current, next] = [others[number]!, others[number + 1]!];
        current.release();
        await reading;
        await add(`late ${number}`);
        reading = names(open(next.hook), view);
        await next.arrived;
        await add(`later ${number}`);
      };
      let reading = names(open(others[0]!.hook), view);
      await others[0]!.arrived;
      await add("cy");
      const steps = range(5).map(step);
      const found = await names(open(afterEachResponse(steps)), view);
      assert.deepEqual(found, ["ann", "bob", "cy", "late 0"]);
      assert.equal(steps.length, 3);
      assert.deepEqual(applied, found);
      others[2]!.release();
      await reading;
    });

    test("a page that has more sets no goal", async () => {
      const { client, open, view, add } = await setUpView(place);
      await add("ann");
      await names(client, view);
      await add("bob", "cy", "dan");
      assert.deepEqual(await names(open(pagesOf(1)), view), ["ann", "bob", "cy", "dan"]);
    });

    for (const change of ["mark", "build"]) {
      test(`a page of another ${change} replaces the goal`, async () => {
        const { client, open, view, add, forget } = await setUpView(place);
        await add("ann");
        await names(client, view);
        await add("bob");
        const overtake = async () => {
          await (change === "mark" ? forget("ann") : client.rebuild(view));
          await names(client, view);
        };
        const endless = new AbortController();
        const steps = [overtake, async () => {}, async () => endless.abort(new Error("The read does not end."))];
        const found = await names(open(afterEachResponse(steps)), view, { signal: endless.signal });
        assert.deepEqual(found, change === "mark" ? ["bob"] : ["ann", "bob"]);
      });
    }

    test("a read goes on if another process has reached its position, but not its mark", async () => {
      const { client, open, view, add, forget } = await setUpView(place);
      const [earlier, later] = [delayFirst(), delayFirst()];
      await add("ann");
      await names(client, view);
      await add("bob");
      const before = names(open(earlier.hook), view);
      await earlier.arrived;
      await forget("ann");
      const after = names(open(later.hook), view);
      await later.arrived;
      earlier.release();
      assert.deepEqual(await before, ["ann", "bob"]);
      later.release();
      assert.deepEqual(await after, ["bob"]);
    });

    test("a page that was requested ahead is dropped if the tables have its position, but another mark", async () => {
      const { client, open, view, add, forget } = await setUpView(place);
      const [earlier, later] = [delayFirst(), delayFirst()];
      await add("ann");
      await names(client, view);
      await add("bob", "cy");
      const onePage: Hook = (url, forward, init) =>
        url.searchParams.get("after") === "0" ? earlier.hook(url, forward, init) : refuse(403, "permission_denied")();
      const before = names(open(pagesOf(1, onePage)), view);
      await earlier.arrived;
      await forget("ann");
      const after = names(open(pagesOf(1, later.hook)), view);
      await later.arrived;
      earlier.release();
      await assert.rejects(before, { code: "permission_denied" });
      later.release();
      assert.deepEqual(await after, ["bob", "cy"]);
    });

    test("a read of an empty stream does not see the page that another process has from before", async () => {
      const { open, view, add } = await setUpView(place);
      const { hook, arrived, release } = delayFirst();
      await add("ann");
      const slow = names(open(hook), view);
      await arrived;
      // This client sees the stream after its deletion. Its first request only asks whose stream that is.
      const afterDeletion: Hook = async (url) => {
        if (url.searchParams.get("limit") !== "1") {
          release();
          await slow;
        }
        if (url.searchParams.has("since")) return refuse(409, "unknown_mark")();
        return Response.json({ events: [], head: null, has_more: false, oldest: 0, history: null });
      };
      assert.deepEqual(await names(open(afterDeletion), view), []);
    });

    test("a read does not use tables that another process has just begun again", async () => {
      const { client, open, view, add } = await setUpView(place);
      await add("ann");
      await names(client, view);
      let isRefused = false;
      const failing = open((_url, forward) => (isRefused ? refuse(403, "permission_denied")() : forward()));
      await names(failing, view);
      isRefused = true;
      await assert.rejects(failing.rebuild(view), { code: "permission_denied" });
      assert.deepEqual(await names(client, view, { maxAgeMs: DAY_MS }), ["ann"]);
    });

    test("tables that are unused and behind the mark for a day are dropped", async (context) => {
      const { open, define, add, forget, applied } = await setUpView(place);
      const [unused, used, current] = [define({ version: 1 }), define({ version: 2 }), define({ version: 3 })];
      await add("ann", "bob", "cy");
      for (const view of [unused, used]) await names(open(), view);
      await forget("ann");
      const startMs = Date.now();
      const clock = context.mock.method(Date, "now", () => startMs + DAY_MS / 2);
      await names(open(), used);
      await forget("bob");
      clock.mock.mockImplementation(() => startMs + DAY_MS);
      await names(open(), current);
      applied.length = 0;
      assert.deepEqual(await names(open(), used), ["cy"]);
      assert.deepEqual(applied, []);
      assert.deepEqual(await names(open(), unused), ["cy"]);
      assert.deepEqual(applied, ["cy"]);
    });

    test("tables that have missed no erasure are dropped when nobody has read them for 30 days", async (context) => {
      const { open, define, add, applied } = await setUpView(place);
      const [unused, used, current] = [define({ version: 1 }), define({ version: 2 }), define({ version: 3 })];
      await add("ann");
      for (const view of [unused, used]) await names(open(), view);
      const startMs = Date.now();
      const clock = context.mock.method(Date, "now", () => startMs + 29 * DAY_MS);
      for (const view of [current, used]) await names(open(), view);
      clock.mock.mockImplementation(() => startMs + 31 * DAY_MS);
      for (const view of [current, used]) await names(open(), view);
      assert.equal(applied.length, 3);
      await names(open(), unused);
      assert.equal(applied.length, 4);
    });
  },
  ["folder", "postgres"],
);
