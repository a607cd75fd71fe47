// Commands with an input, and the requests with which commands begin.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { defineEvents, EventStream } from "leat-events";
import type { DecideOptions, Model } from "leat-events";
import { withShortPages } from "./pages.js";
import { added, lose, MINE, numbers, range, refuse, setUp, TAG } from "./support.js";
import type { Added } from "./support.js";

type Vector = { name: string; id: string; input: string; key?: string; hash: string };

const sum: Model<number, Added> = {
  name: "sum",
  version: 1,
  query: MINE,
  initial: 0,
  apply: (total, { data }) => total + data,
};
const ORDER = { commandId: "c1", commandName: "order", input: { show: "opera", seats: 2 } };
const unreachable = (): never => assert.fail("a repeat has called the user's code");

test("each event stores the hash that all languages compute, and reads hide it", async () => {
  const file = new URL("../../../scenarios/vectors/input-hashes.json", import.meta.url);
  const vectors: Vector[] = JSON.parse(readFileSync(file, "utf8"));
  for (const { name, id, input, key, hash } of vectors) {
    const { open } = await setUp();
    let lastBody = "";
    const stream = open({
      fetch(url, init) {
        lastBody = String(init.body);
        return fetch(url, init);
      },
    });
    const options = { commandId: id, commandName: name, input: JSON.parse(input), ...(key && { inputKey: key }) };
    await stream.decide(sum, () => added(1, 2), options);
    assert.deepEqual(lastBody.match(/(?<="client-input-hash":")[^"]*/g), [hash, hash]);
    const { events } = await stream.read();
    assert.deepEqual(
      events.map(({ metadata }) => metadata),
      [undefined, undefined],
    );
  }
});

test("a repeat with the same input needs no fold and no decision, also without a state", async () => {
  const { stream, open } = await setUp();
  await stream.append(added(...range(50)));
  await stream.decide(sum, () => added(1, 2), ORDER);
  let requests = 0;
  const client = open({
    fetch(url, init) {
      requests++;
      return fetch(...withShortPages(url, init, 5));
    },
  });
  const reordered = { ...ORDER, input: { seats: 2, note: undefined, show: "opera" } };
  const repeat = await client.decide({ ...sum, apply: unreachable }, unreachable, reordered);
  assert.deepEqual([repeat, repeat?.isRepeat, requests], [{ first: 50, last: 51 }, true, 1]);
  assert.deepEqual([await client.decide(MINE, unreachable, ORDER), requests], [repeat, 3]);
  assert.deepEqual(await stream.decide(MINE, unreachable, ORDER), repeat);
});

test("with another input, name or key, or with none, the events are compared", async () => {
  const { stream } = await setUp();
  await stream.decide(sum, () => added(1), ORDER);
  await stream.decide(sum, () => added(1), { commandId: "c2" });
  const changes = [{ input: {} }, { commandName: "refund" }, { inputKey: "secret" }, { commandId: "c2" }];
  const others = changes.map((change) => ({ ...ORDER, ...change }));
  for (const options of [...others, { commandId: "c1" }, { commandId: "c2" }]) {
    await assert.rejects(
      stream.decide(sum, () => added(2), options),
      { code: "id_in_use" },
    );
    await assert.rejects(
      stream.decide(MINE, () => added(2), options),
      { code: "id_in_use" },
    );
    assert.equal((await stream.decide(sum, () => added(1), options))?.isRepeat, true);
  }
});

test("a call that reads another entity must decide the stored one, and its error names the prefix", async (context) => {
  const { stream } = await setUp();
  const warn = context.mock.method(console, "warn", () => {});
  const join = (student: string, data: number) => () => [{ type: "added" as const, tags: [TAG, student], data }];
  const first = await stream.decide(sum, join("student:ann", 1), ORDER);
  const query = [{ tags: ["student:bob"] }];
  const refusal = { code: "id_in_use", message: /reads another "student:" tag/ };
  for (const subject of [{ ...sum, query }, query] as (typeof sum)[]) {
    await assert.rejects(stream.decide(subject, join("student:bob", 1), ORDER), refusal);
    await assert.rejects(
      stream.decide(subject, () => assert.fail("the course is full"), ORDER),
      refusal,
    );
    assert.deepEqual(await stream.decide(subject, join("student:ann", 2), ORDER), first);
  }
  assert.equal(warn.mock.callCount(), 0);
});

test("a retry with an input is a duplicate in a release that tags a further entity", async () => {
  const { options } = await setUp();
  const pay = (order: number, further: string[]) => {
    const events = defineEvents({ paid: { tags: (data) => [`order:${data.order}`, ...further] } });
    const stream = new EventStream({ ...options, events });
    return stream.decide([{ tags: ["order:any"] }], () => [{ type: "paid", data: { order } }], ORDER);
  };
  const first = await pay(1, []);
  assert.deepEqual(await pay(1, ["order:any"]), first);
  await assert.rejects(pay(2, ["order:any"]), { code: "id_in_use" });
});

test("the hash counts until the last event of its command is erased", async () => {
  const { stream } = await setUp();
  const events = ["show:opera", "seats:2"].map((tag) => ({ type: "added" as const, tags: [TAG, tag], data: 1 }));
  const first = await stream.decide(sum, () => events, ORDER);
  await stream.erase([{ tags: ["show:opera"] }]);
  assert.deepEqual(await stream.decide(sum, unreachable, ORDER), first);
  await stream.erase([{ tags: ["seats:2"] }]);
  await assert.rejects(
    stream.decide(sum, () => added(1), ORDER),
    { code: "id_in_use" },
  );
  assert.deepEqual(await stream.decide(sum, () => events, ORDER), first);
});

test("an input that could be taken for another one is refused", async () => {
  const { stream, open } = await setUp();
  assert.throws(() => open({ inputKey: "secret" } as object), /Pass it to decide/);
  class Transfer {
    to = "ann";
    readonly #cents = 5;
    get cents(): number {
      return this.#cents;
    }
  }
  const mistakes: [DecideOptions, RegExp][] = [
    [{ commandId: undefined }, /needs a commandId/],
    [{ commandName: undefined }, /needs a commandName/],
    [{ input: undefined }, /need an input/],
    [{ inputKey: undefined }, /inputKey must be/],
    [{ input: { seats: new Set([1]) } }, /Set in input.seats/],
    [{ input: new FormData() }, /FormData/],
    [{ input: Promise.resolve({}) }, /Promise/],
    [{ input: [new Transfer()] }, /Transfer, whose getters/],
    [{ input: [NaN] }, /NaN/],
  ];
  for (const [mistake, message] of mistakes) {
    await assert.rejects(stream.decide(sum, unreachable, { ...ORDER, ...mistake }), { name: "TypeError", message });
  }
});

test("up to eight reads share a request, go alone after a failure, and stay so if the route is refused", async () => {
  const models = Object.fromEntries(range(10).map((index) => [index, { ...sum, name: `sum-${index}` }]));
  const addAll = (totals: Record<string, number>) => added(Object.values(totals).reduce((all, one) => all + one, 1));
  const failures = [
    [undefined, 4],
    [refuse(403, "gateway"), 2],
    [refuse(404, "not_found"), 2],
    [refuse(422, "invalid"), 4],
    [refuse(502, "gateway"), 4],
    [lose, 4],
  ] as const;
  for (const [fail, together] of failures) {
    const { stream, open } = await setUp();
    const sent = { together: 0, alone: 0 };
    const client = open({
      fetch(url, init) {
        const isTogether = url.includes("/events/query");
        if (isTogether) sent.together++;
        if (init.method === "GET") sent.alone++;
        return isTogether && fail ? fail() : fetch(url, init);
      },
    });
    await client.decide(models, addAll);
    await client.decide(models, addAll);
    assert.deepEqual(numbers(await stream.read()), [1, 11]);
    assert.deepEqual(sent, { together, alone: fail ? 20 : 0 });
  }
});
