// Reads and states as of a position or a time, and the bounds of a read.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { CatchUpOptions, Model } from "leat-events";
import { added, memory, MINE, numbers, range, setUp, TAG } from "./support.js";
import type { Added, Fault } from "./support.js";

const sum: Model<number, Added> = {
  name: "sum",
  version: 1,
  query: MINE,
  initial: 0,
  apply: (total, { data }) => total + data,
};

test("a read ends at its limit or bound, and continues after its cursor", async () => {
  const { stream, open } = await setUp();
  await stream.append(added(...range(1_000)));
  await stream.append([{ type: "added", tags: [TAG, "person:7"], data: 1_000 }, ...added(1_001, 1_002)]);
  const first = await stream.read(MINE, { limit: 2 });
  assert.deepEqual(numbers(await stream.read(MINE, { after: first.cursor, limit: 2 })), [2, 3]);
  assert.deepEqual(numbers(await stream.read(MINE, { limit: 1_001 })), range(1_001));
  const bounded = await stream.read(MINE, { before: 3 });
  assert.deepEqual([numbers(bounded), bounded.cursor.position], [[0, 1, 2], 2]);
  assert.deepEqual(await stream.read(MINE, { after: bounded.cursor, before: 1 }), { ...bounded, events: [] });
  assert.deepEqual(numbers(await stream.read(MINE, { before: 0 })), []);
  await stream.erase([{ tags: ["person:7"] }]);
  const after = { ...first.cursor, position: 998 };
  assert.deepEqual(numbers(await stream.read(MINE, { after, limit: 1 })), [999]);
  assert.deepEqual(numbers(await open({ erased: "skip" }).read(MINE, { after, limit: 2 })), [999, 1_001]);
  await assert.rejects(stream.read(MINE, { limit: 0 }), /limit must be/);
});

test("asOf includes its position or cursor, which must be in the stream", async () => {
  const { stream } = await setUp();
  const empty = (await stream.read()).cursor;
  await stream.append(added(1, 2));
  const { cursor } = await stream.read();
  await stream.append(added(4));
  const moments = [empty, 0, cursor, 2];
  assert.deepEqual(await Promise.all(moments.map((asOf) => stream.state(sum, { asOf }))), [0, 1, 3, 7]);
  assert.deepEqual(numbers(await stream.read(MINE, { asOf: cursor })), [1, 2]);
  assert.deepEqual(numbers(await stream.read(MINE, { asOf: 2, before: 1 })), [1]);
  assert.equal((await stream.last(MINE, { asOf: 1 })).event?.data, 2);
  await assert.rejects(stream.state(sum, { asOf: Date.now() }), { code: "beyond_end", message: /pass a Date/ });
  await assert.rejects(stream.read(MINE, { asOf: 3 }), { code: "beyond_end" });
  const other = (await setUp()).stream;
  await other.append(added(1, 2));
  await assert.rejects(other.state(sum, { asOf: cursor }), { code: "other_history" });
  for (const asOf of [-1, 0.5, new Date(NaN), "2026-03-31", null, { position: 1 }]) {
    await assert.rejects(stream.state(sum, { asOf: asOf as never }), { name: "TypeError", message: /asOf must be/ });
  }
});

test("asOf includes the events of its millisecond", async () => {
  const { stream } = await setUp();
  assert.equal(await stream.state(sum, { asOf: new Date() }), 0);
  await stream.append(added(1, 2));
  const { timestamp } = (await stream.last()).event!;
  while (Date.now() <= timestamp) await sleep(1);
  await stream.append(added(4));
  const times = [-5, timestamp - 1, timestamp, timestamp + 86_400_000].map((timeMs) => new Date(timeMs));
  assert.deepEqual(await Promise.all(times.map((asOf) => stream.state(sum, { asOf }))), [0, 0, 3, 7]);
  assert.deepEqual(numbers(await stream.read(MINE, { asOf: times[2] })), [1, 2]);
});

test("a state of the past neither uses, caches nor saves a state", async () => {
  const { stream, open } = await setUp();
  await stream.append(added(...Array(30).fill(1)));
  const requests: string[] = [];
  const client = open({
    fetch(url, init) {
      const { searchParams } = new URL(url);
      requests.push([init.method, ...["state", "after"].filter((name) => searchParams.has(name))].join(" "));
      return fetch(url, init);
    },
  });
  assert.equal(await client.state(sum, { asOf: 19 }), 20);
  assert.equal(await client.state(sum), 30);
  assert.equal(await client.state(sum, { asOf: 29 }), 30);
  assert.deepEqual(requests, ["GET", "GET", "GET state", "PUT", "GET", "GET"]);
});

test("a time, a position or a cursor in the place of the options is refused", async () => {
  const { stream } = await setUp();
  const { cursor } = await stream.read();
  for (const bare of [new Date(), 0, "2026-03-31", cursor] as never[]) {
    await assert.rejects(stream.state(sum, bare), { name: "TypeError", message: /such as \{ asOf/ });
    await assert.rejects(stream.read(MINE, bare), /needs its options in an object/);
    await assert.rejects(stream.last(MINE, bare), /needs its options in an object/);
    await assert.rejects(stream.follow(MINE, bare).next(), /such as \{ after/);
    await assert.rejects(
      stream.decide(sum, () => added(1), bare),
      /such as \{ commandId/,
    );
    await assert.rejects(stream.erase(MINE, bare), TypeError);
  }
});

test("a time in another unit, or as a position, is reported", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const { open } = await setUp();
  const seconds = 1_790_000_000;
  for (const timeMs of [0, 1_000 * seconds]) await open().read(MINE, { asOf: new Date(timeMs), before: 7 });
  assert.equal(mock.callCount(), 0);
  for (const timeMs of [seconds, 1_000_000 * seconds]) {
    const folding = open().state(sum, { asOf: new Date(timeMs) });
    // The store in memory accepts such a time, so there is only the warning.
    await (memory ? folding : assert.rejects(folding, { code: "invalid", message: /must be in milliseconds/ }));
  }
  for (const before of [seconds, 1_000 * seconds]) await open().read(MINE, { before });
  const hints = mock.calls.map((call) => /milliseconds|pass a Date/.exec(call.arguments[0])?.[0]);
  assert.deepEqual(hints, ["milliseconds", "milliseconds", "pass a Date", "pass a Date"]);
});

test("fromTime begins a read at the first event of that time, in both directions", async () => {
  const { stream } = await setUp();
  assert.deepEqual(numbers(await stream.read(MINE, { fromTime: new Date() })), []);
  const times: Date[] = [];
  for (const number of [1, 2, 3, 4]) {
    await stream.append(added(number));
    const { timestamp } = (await stream.last()).event!;
    times.push(new Date(timestamp));
    while (Date.now() <= timestamp) await sleep(1);
  }
  const period = { fromTime: times[1], asOf: times[2] };
  assert.deepEqual(numbers(await stream.read(MINE, period)), [2, 3]);
  assert.deepEqual(numbers(await stream.readBackwards(MINE, period)), [3, 2]);
  assert.deepEqual(numbers(await stream.read(MINE, { fromTime: new Date(-5) })), [1, 2, 3, 4]);
  assert.deepEqual(numbers(await stream.read(MINE, { fromTime: times[3], asOf: times[0] })), []);
  const { cursor } = await stream.read(MINE, { ...period, limit: 1 });
  assert.deepEqual(numbers(await stream.read(MINE, { ...period, after: cursor })), [3]);
  assert.equal((await stream.last(MINE, { fromTime: new Date(Date.now() + 86_400_000) })).event, undefined);
  for (const fromTime of [Date.now(), "2026-03-01", new Date(NaN), null]) {
    await assert.rejects(stream.read(MINE, { fromTime: fromTime as never }), /fromTime must be a valid Date/);
  }
  await assert.rejects(stream.state(sum, { fromTime: times[1] } as never), /state has no option "fromTime"/);
});

test("a read from a future time gets no event that is appended while it runs", async () => {
  const { stream, faulty } = await setUp();
  const thenAppend: Fault = async (send) => {
    const response = await send();
    await stream.append(added(1));
    return response;
  };
  const fromTime = new Date(Date.now() + 86_400_000);
  assert.deepEqual(numbers(await faulty([thenAppend]).read(MINE, { fromTime })), []);
  assert.deepEqual(numbers(await faulty([thenAppend]).readBackwards(MINE, { fromTime })), []);
});

test("read goes backwards on request, and catchUp has the bounds of read", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => {});
  const { stream } = await setUp();
  const times: Date[] = [];
  for (const batch of [range(1_000), [1_000, 1_001], [1_002]]) {
    await stream.append(added(...batch));
    const { timestamp } = (await stream.last()).event!;
    times.push(new Date(timestamp));
    while (Date.now() <= timestamp) await sleep(1);
  }
  const { cursor } = await stream.read(MINE, { limit: 5 });
  const cases: [CatchUpOptions, number[]][] = [
    [{ before: 1_001 }, range(1_001)],
    [{ asOf: 0 }, [0]],
    [{ fromTime: times[1], until: times[2] }, [1_000, 1_001]],
    [{ until: times[1], asOf: 1_001 }, range(1_000)],
    [{ until: times[1], asOf: 1 }, [0, 1]],
    [{ until: times[0] }, []],
    [{ after: cursor, before: 2 }, []],
    [{ fromTime: new Date(Date.now() + 86_400_000) }, []],
  ];
  for (const [bounds, expected] of cases) {
    const caught: number[] = [];
    for await (const batch of stream.catchUp(MINE, bounds)) caught.push(...numbers(batch));
    assert.deepEqual(caught, expected);
    assert.deepEqual(numbers(await stream.read(MINE, { ...bounds, backwards: false })), expected);
    assert.deepEqual(numbers(await stream.read(MINE, { ...bounds, backwards: true, limit: 1 })), expected.slice(-1));
  }
  await assert.rejects(stream.read(MINE, { until: 5 as never }), /until must be a valid Date/);
  await assert.rejects(stream.read(MINE, { backwards: "false" as never }), /true or false/);
  assert.equal(mock.callCount(), 0);
});
