// A stream for each aggregate: `forStream`, and the client of the feed. It begins with the scenarios of all clients.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { EventStream } from "leat-events";
import type { LeatError, Model, NewEvent, Options, Query, ReadEvent } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { accessToken, gate, loseResponse, memory, range, refuse, testOfLeat, url } from "./support.js";

type Paid = { type: string; data: number };
type Copy = ReadEvent<Paid, "deliver">;
type Step = {
  do: "setUp" | "append" | "read" | "state" | "decide" | "erase" | "passOn" | "subscribe" | "deliver";
  stream: string;
  events: (NewEvent<Paid> & { dueInMs?: number })[];
  commandId?: string;
  tag: string;
  copiesOnly?: boolean;
  when?: "due";
  delayMs?: number;
  afterMs?: number;
  warns?: string[];
};

const EXPECTATIONS = ["copies", "is", "outcome", "erased", "metadata", "error"];
const PAID = [{ types: ["paid"] }];
const HOOK = "https://receiver.invalid/";
const FOREVER = { retention_policy: { infinite: {} } };
const BASINS = [{}, { create_stream_on_append: true }, { create_stream_on_read: true }];
const ORDINARY_STREAM = { code: "resource_already_exists", message: /is an ordinary stream/ };
const paid = (...amounts: number[]) => amounts.map((data) => ({ type: "paid", data }));
const sum: Model<number, Paid, "deliver"> = {
  name: "sum",
  version: 1,
  query: PAID,
  initial: 0,
  apply: (total, { data = 0 }) => total + data,
};

/** A basin that does not exist yet, with a client of `$all` whose requests and warnings are noted. */
class Bank {
  readonly basin = `test-${randomUUID().slice(0, 8)}`;
  readonly feedPath = `basins/${this.basin}/feed`;
  readonly requests: string[] = [];
  readonly all = this.open();
  readonly #warnings: string[] = [];

  constructor(context: TestContext) {
    context.mock.method(console, "warn", (message: string) => this.#warnings.push(message));
  }

  open(more: Partial<Options> = {}): EventStream<Paid, "deliver"> {
    const noting = (target: string, init: RequestInit) => {
      this.requests.push(`${init.method} ${target}`);
      return fetch(target, init);
    };
    const address = { url, accessToken, basin: this.basin, stream: "$all" };
    return new EventStream<Paid, "deliver">({ ...address, fetch: noting, ...more, erased: "deliver" });
  }

  async call(method: string, path: string, body?: object): Promise<Record<string, unknown>> {
    const headers = { authorization: `Bearer ${accessToken}`, "content-type": "application/json" };
    const init = { method, headers: { ...headers, "s2-basin": this.basin }, body: JSON.stringify(body) };
    const response = await fetch(`${url}/v1/${path}`, init);
    assert.ok(response.ok, await response.clone().text());
    return JSON.parse((await response.text()) || "{}");
  }

  async withToken(ops: string[], prefix = ""): Promise<EventStream<Paid, "deliver">> {
    const scope = { basins: { exact: this.basin }, streams: { prefix }, ops };
    const issued = await this.call("POST", "access-tokens", { id: randomUUID(), scope, auto_prefix_streams: !!prefix });
    return this.open({ accessToken: String(issued.access_token) });
  }

  /** Checks the warnings since the last call. */
  expectWarnings(...parts: string[]): void {
    const logged = this.#warnings.splice(0);
    const shortened = logged.map((text) => parts.find((part) => text.includes(part)) ?? text);
    assert.deepEqual(shortened, parts);
  }

  /** The requests since the last call that are no reads. */
  takeWrites(): string[] {
    return this.requests.splice(0).filter((request) => !request.startsWith("GET"));
  }
}

async function perform({ all }: Bank, step: Step): Promise<object | void> {
  const client = all.forStream(step.stream);
  const describe = async ({ stream, streamPosition, timestamp, data }: Copy) => {
    const { events } = await all.forStream(stream!).read();
    assert.equal(timestamp, events[streamPosition!]?.timestamp);
    return { stream, streamPosition, data: data ?? null };
  };
  switch (step.do) {
    case "setUp":
      return client.setUp();
    case "append":
      return client.append(
        step.events.map(({ dueInMs, ...event }) => ({ ...event, dueAt: dueInMs && memory!.now().getTime() + dueInMs })),
      );
    case "read":
      return { copies: await Promise.all((await client.read(PAID)).events.map(describe)) };
    case "state":
      return { is: await client.state(sum) };
    case "decide": {
      const result = await client.decide(sum, () => step.events, { commandId: step.commandId });
      return { outcome: result!.isRepeat ? "repeat" : "stored" };
    }
    case "erase": {
      const { events, copies } = await client.erase([{ tags: [step.tag] }], { copiesOnly: step.copiesOnly });
      return { erased: { events, copies } };
    }
    case "passOn": {
      const { event } = await all.last(PAID);
      assert.ok(event && !event.erased);
      await client.append([{ type: "paid", data: event.data, metadata: event.metadata }]);
      return (await client.last()).event;
    }
    case "subscribe":
      return client.subscribe("saga", { url: HOOK, query: PAID, when: step.when, delayMs: step.delayMs });
    case "deliver": {
      const copies: object[] = [];
      memory!.advance(step.afterMs ?? 0);
      await memory!.deliver(client.fetchHandler({ saga: async (event) => copies.push(await describe(event)) }));
      return { copies };
    }
  }
}

const file = new URL("../../../scenarios/feeds.json", import.meta.url);
const scenarios: { name: string; steps: Step[] }[] = JSON.parse(readFileSync(file, "utf8"));
for (const { name, steps } of scenarios) {
  test(name, { skip: !memory && steps.some((step) => step.do === "subscribe") }, async (context) => {
    const bank = new Bank(context);
    for (const step of steps) {
      const seen = await perform(bank, step).catch((error: LeatError) => {
        if (!("error" in step)) throw error;
        return { error: error.code };
      });
      for (const field of EXPECTATIONS.filter((field) => field in step)) {
        assert.deepEqual(Reflect.get(seen ?? {}, field), Reflect.get(step, field));
      }
      bank.expectWarnings(...(step.warns ?? []));
    }
  });
}

test("forStream sends nothing, and its clients share the cached states", async (context) => {
  const { all, requests } = new Bank(context);
  assert.throws(() => all.forStream(".."), /cannot be the name of a stream/);
  await all.forStream("a").close();
  assert.equal(requests.length, 0);
  await all.setUp();
  for (const name of ["a", "ab"]) await all.forStream(name).append(paid(1, 2));
  for (const name of ["ab", "a"]) await all.forStream(name).state(sum);
  await all.forStream("a").dropStates();

  requests.length = 0;
  for (const name of ["a", "ab"]) assert.equal(await all.forStream(name).state(sum), 3);
  const cursors = requests.map((request) => /after=(\d+)/.exec(request)?.[1]);
  assert.deepEqual(cursors, [undefined, "1"]);
});

test("the clients of forStream remember together that a gateway refuses several reads", async (context) => {
  const blocked = context.mock.fn(refuse(403, "gateway"));
  const gateway = (target: string, init: RequestInit) => (target.includes("/query") ? blocked() : fetch(target, init));
  const all = new Bank(context).open({ fetch: gateway });
  await all.setUp();
  for (const name of ["a", "b"]) await all.forStream(name).decide({ sum, other: { ...sum, name: "other" } }, () => []);
  assert.equal(blocked.mock.callCount(), 1);
});

test("commands wait for those on their own stream, and for no others", async (context) => {
  // A wait for a turn then never times out.
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const all = new MemoryStore().open<Paid, "deliver">({ stream: "$all", erased: "deliver" });
  const other = gate();
  const saw: number[] = [];
  const decision = async (total: number) => {
    saw.push(total);
    await other.opened;
    return paid(1);
  };
  const commands = range(3).map(() => all.forStream("a").decide(sum, decision));
  await all.forStream("b").decide(sum, () => paid(1));
  other.open();
  await Promise.all(commands);
  assert.deepEqual(saw, [0, 1, 2]);
});

test("a refused first append creates no stream", async (context) => {
  const { all } = new Bank(context);
  await all.setUp();
  const account = all.forStream("a");
  await assert.rejects(account.append([{ type: "paid", data: 1, metadata: { tag: "x" } }]), { code: "invalid" });
  const foreign = { failIfEventsMatch: PAID, after: { position: 0, history: "0123456789abcdef" } };
  await assert.rejects(account.append(paid(1), foreign), { code: "other_history" });
  assert.equal((await account.read()).cursor.history, null);
  assert.deepEqual((await all.read()).events, []);
});

test("a watch of a missing stream sees its first event", async (context) => {
  const { all } = new Bank(context);
  await all.setUp();
  const states = all.forStream("a").watch(sum);
  assert.equal((await states.next()).value, 0);
  const next = states.next();
  await all.forStream("a").append(paid(1));
  assert.equal((await next).value, 1);
  await states.return();
});

test("concurrent setups with lost responses succeed, and a later one only reads", async (context) => {
  const bank = new Bank(context);
  let writes = 0;
  const lossy = (target: string, init: RequestInit) => {
    const forward = () => fetch(target, init);
    return init.method !== "GET" && writes++ % 2 === 0 ? loseResponse(forward, init.signal!) : forward();
  };
  await Promise.all(range(4).map(() => bank.open({ fetch: lossy }).setUp()));
  await bank.all.setUp();
  assert.deepEqual(bank.takeWrites(), []);
  bank.expectWarnings();
});

testOfLeat("setUp gives an existing feed only its index, and warns about each other setting", async (context) => {
  const bank = new Bank(context);
  const config = { default_stream_config: { retention_policy: { age: 604_800 } } };
  await bank.call("POST", "basins", { basin: bank.basin, config });
  await bank.call("PUT", bank.feedPath, { bodies: false });
  await bank.call("POST", "streams", { stream: "a" });
  await assert.rejects(bank.all.watch(sum).next(), { code: "no_index", message: /setUp/ });
  await bank.all.setUp();
  assert.match(bank.takeWrites().join(" "), /^PUT \S+\/index\S+$/);
  bank.expectWarnings("deletes events after 604800", "without history", "without bodies", "on append", "New streams");
});

testOfLeat("setUp finishes an enabling with the settings that it began with", async (context) => {
  const bank = new Bank(context);
  await bank.all.setUp();
  const answers = [Response.json({ name: "$all", state: "enabling" }), await refuse(503, "unavailable")()];
  const bodies: unknown[] = [];
  const interrupted = async (target: string, init: RequestInit) => {
    if (init.method !== "GET") bodies.push(init.body);
    return answers.shift() ?? fetch(target, init);
  };
  await bank.open({ fetch: interrupted }).setUp();
  assert.deepEqual(bodies, ["{}", "{}"]);
});

test("an ordinary stream named $all stays one, and its link reads no other stream", async (context) => {
  const bank = new Bank(context);
  await bank.all.forStream("a").setUp();
  await bank.call("POST", `streams?basin=${bank.basin}`, { stream: "$all" });
  bank.takeWrites();
  await assert.rejects(bank.all.setUp(), ORDINARY_STREAM);
  assert.deepEqual(bank.takeWrites(), []);
  await bank.all.append(paid(1));
  const page = new EventStream(await bank.all.link(PAID));
  assert.equal((await page.read()).events.length, 1);
  await assert.rejects(page.forStream("a").read(), { code: "permission_denied" });
  assert.equal((await bank.all.erase(PAID, { confirmAll: true })).events, 1);
  bank.expectWarnings();
});

testOfLeat("setUp also fails at an ordinary $all if the token may not see its settings", async (context) => {
  const bank = new Bank(context);
  await bank.call("POST", "basins", { basin: bank.basin });
  await bank.call("POST", "streams", { stream: "$all" });
  const ops = ["read", "create-stream", "get-basin-config", "reconfigure-basin", "reconfigure-stream"];
  await assert.rejects((await bank.withToken(ops)).setUp(), ORDINARY_STREAM);
});

testOfLeat("beside a feed of another name, setUp fails, and an erasure there needs copiesOnly", async (context) => {
  const bank = new Bank(context);
  await bank.call("POST", "basins", { basin: bank.basin });
  await bank.call("PUT", bank.feedPath, { name: "changes", ...FOREVER });
  await assert.rejects(bank.all.setUp(), { code: "resource_already_exists", message: /is named "changes"/ });
  assert.deepEqual(bank.takeWrites(), []);
  await assert.rejects(bank.all.forStream("changes").erase(PAID), { code: "invalid", message: /copies_only/ });
  await bank.all.forStream("changes").erase(PAID, { copiesOnly: true, confirmAll: true });
  bank.expectWarnings();
});

for (const config of BASINS) {
  testOfLeat(
    `setUp warns if it may not enable the feed, and reads fail: ${JSON.stringify(config)}`,
    async (context) => {
      const bank = new Bank(context);
      await bank.call("POST", "basins", { basin: bank.basin, config });
      for (const prefix of ["", "ann/"]) {
        for (const [right, missing] of [
          ["get-stream-config", "get-basin-config"],
          ["get-basin-config", "reconfigure-basin"],
        ]) {
          const client = await bank.withToken(["read", "create-stream", right!], prefix);
          await client.setUp();
          bank.expectWarnings(`does not permit \`${missing}\``);
          await assert.rejects(client.state(sum), { code: "stream_not_found" });
        }
      }
      assert.deepEqual((await bank.call("GET", "streams")).streams, []);
    },
  );
}

testOfLeat("beside a feed, setUp warns only if a restricted token cannot read it", async (context) => {
  const bank = new Bank(context);
  await bank.all.setUp();
  await (await bank.withToken(["read"])).setUp();
  bank.expectWarnings();
  await (await bank.withToken(["create-stream", "append"])).setUp();
  bank.expectWarnings("get-basin-config");
  await (await bank.withToken(["create-stream", "read"], "ann/")).setUp();
  bank.expectWarnings("get-basin-config");
  await assert.rejects(bank.open({ accessToken: "unknown" }).setUp(), { status: 401 });
});

testOfLeat("setUp warns about a missing index that the token may not create", async (context) => {
  const bank = new Bank(context);
  await bank.call("POST", "basins", { basin: bank.basin, config: { create_stream_on_append: true } });
  const ops = ["read", "create-stream", "get-basin-config", "reconfigure-basin"];
  for (const part of ["has no index", "does not permit `reconfigure-stream`"]) {
    await (await bank.withToken(ops)).setUp();
    bank.expectWarnings(part);
  }
  await bank.all.setUp();
  await (await bank.withToken(ops)).setUp();
  bank.expectWarnings();
});

testOfLeat("setUp creates the index although it may not see the settings of the basin", async (context) => {
  const bank = new Bank(context);
  const refusing = (target: string, init: RequestInit) =>
    target.split("?")[0]!.endsWith(`/basins/${bank.basin}`) ? refuse(403, "permission_denied")() : fetch(target, init);
  await bank.open({ fetch: refusing }).setUp();
  await bank.all.setUp();
  assert.deepEqual(bank.takeWrites(), []);
  bank.expectWarnings();
});

testOfLeat("a tenant cannot read the feed", async (context) => {
  const bank = new Bank(context);
  await bank.all.setUp();
  const tenant = await bank.withToken(["read", "append", "create-stream", "get-basin-config"], "ann/");
  await tenant.setUp();
  await tenant.forStream("a").decide(sum, () => paid(1));
  const failure = { code: "stream_not_found", message: /auto_prefix_streams/ };
  await assert.rejects(tenant.state(sum), failure);
  await assert.rejects(tenant.last(), failure);
  await assert.rejects(tenant.watch(sum).next(), failure);
  await assert.rejects(tenant.follow().next(), failure);
  bank.expectWarnings();

  await bank.call("PATCH", `basins/${bank.basin}`, { create_stream_on_append: false });
  await tenant.setUp();
  bank.expectWarnings("on append");
});

test("a link of the feed reads only its query, and its state is not that of a stream", async (context) => {
  const bank = new Bank(context);
  const all = bank.open({ codeVersion: "1" });
  await all.setUp();
  await all.forStream("a").append([...paid(1), { type: "noted", data: 4 }]);
  await all.forStream("b").append(paid(2));
  const page = bank.open({ ...(await all.link(sum)), accessToken: undefined, codeVersion: "1" });
  assert.equal(await page.state(sum), 3);
  await assert.rejects(page.read([{ types: ["noted"] }]), { code: "permission_denied" });
  bank.requests.length = 0;
  assert.equal(await page.forStream("a").state(sum), 1);
  assert.equal(bank.requests.length, 1);
});

for (const config of BASINS) {
  testOfLeat(`a link covers other streams once its stream is a feed: ${JSON.stringify(config)}`, async (context) => {
    const bank = new Bank(context);
    await bank.call("POST", "basins", { basin: bank.basin, config });
    const [account, changes] = [bank.all.forStream("a"), bank.all.forStream("changes")];
    await account.setUp();
    await account.append([...paid(1), { type: "noted", data: 4 }]);
    // Leat answers for a stream that an append would create as for an ordinary one, which a client remembers.
    const asker = config.create_stream_on_append ? bank.all.forStream("changes") : changes;
    const early = new EventStream(await asker.link(PAID));
    await assert.rejects(early.forStream("a").read(), { code: "permission_denied" });

    await bank.call("PUT", bank.feedPath, { name: "changes", history: true, ...FOREVER });
    const page = new EventStream(await changes.link(PAID));
    for (const reader of [page, page.forStream("a")]) {
      assert.deepEqual(
        (await reader.read()).events.map(({ data }) => data),
        [1],
      );
      await assert.rejects(reader.read([{ types: ["noted"] }]), { code: "permission_denied" });
    }

    await bank.call("DELETE", bank.feedPath);
    const late = new EventStream(await changes.link(PAID));
    await assert.rejects(late.forStream("a").read(), { code: "permission_denied" });
  });
}

test("only the first link of an ordinary stream asks whether it is a feed", async (context) => {
  const { all, requests } = new Bank(context);
  const account = all.forStream("a");
  await account.setUp();
  requests.length = 0;
  await account.link(PAID);
  const page = new EventStream(await account.link(PAID));
  assert.deepEqual(
    requests.map((request) => request.split(" ")[0]),
    ["GET", "POST", "POST"],
  );
  await assert.rejects(page.forStream("b").read(), { code: "permission_denied" });
});

test("if its read is refused, a link covers only its own stream", async (context) => {
  const bank = new Bank(context);
  await bank.all.setUp();
  for (const refusal of [
    refuse(403, "permission_denied"),
    refuse(403, "gateway"),
    refuse(409, "stream_deletion_pending"),
  ]) {
    const client = bank.open({ fetch: (target, init) => (init.method === "GET" ? refusal() : fetch(target, init)) });
    await assert.rejects(new EventStream(await client.link(PAID)).forStream("a").read(), { code: "permission_denied" });
  }
});

testOfLeat("a copy has the time of its original, whatever headers the writer has used", async (context) => {
  const bank = new Bank(context);
  await bank.all.setUp();
  const headers = Object.entries({ type: "paid", "leat-type": "record", "leat-timestamp": "7", "leat-seq-num": "7" });
  await bank.call("POST", "streams/a/records", { records: [{ headers, body: "1", timestamp: 1_000 }] });
  const [copy, original] = [(await bank.all.last()).event!, (await bank.all.forStream("a").last()).event!];
  assert.deepEqual([copy.timestamp, copy.streamPosition], [1_000, 0]);
  assert.deepEqual([original.timestamp, original.streamPosition], [1_000, undefined]);
  assert.equal(await bank.all.state({ ...sum, apply: (_, { timestamp }) => timestamp }), 1_000);
});

for (const bodies of [true, false]) {
  testOfLeat(
    `a resent reference is fetched, and fails only the code that reads missing data (bodies: ${bodies})`,
    async (context) => {
      const bank = new Bank(context);
      await bank.all.forStream("a").setUp();
      await bank.all.forStream("a").append(paid(1));
      await bank.call("PUT", bank.feedPath, { history: true, bodies, ...FOREVER });
      const { event } = await bank.all.last(PAID);
      bank.expectWarnings();

      const sent = { ...event, data: undefined, reference: true };
      const message = JSON.stringify({
        subscription_id: "saga",
        basin: bank.basin,
        resent: true,
        events: [sent, sent],
      });
      const { events } = await bank.all.receiveSqs(message, { subscription: "saga" });
      assert.deepEqual([events.length, events[0]?.streamPosition], [2, 0]);
      assert.equal(await bank.open().state({ ...sum, apply: (count: number) => count + 1 }), 1);
      const react = (saga: (event: Copy) => unknown) => bank.all.sqsHandler({ saga })({ Records: [{ body: message }] });
      await react(({ type }) => type);
      if (bodies) {
        assert.deepEqual(events, [event, event]);
        assert.equal(await bank.open().state(sum), 1);
      } else {
        const error = { code: "bad_event", position: event!.position, message: /only a reference.*forStream/ };
        assert.throws(() => events[0]!.data, error);
        await assert.rejects(bank.open().state(sum), error);
        context.mock.method(console, "error", () => {});
        await assert.rejects(react(({ data }) => data));
      }
      bank.expectWarnings();
    },
  );
}

test("a query of the feed can name a stream, also for a saved state and an erasure", async (context) => {
  const bank = new Bank(context);
  const { all } = bank;
  await all.setUp();
  await all.forStream("a").append(paid(...range(1_000).map(() => 1)));
  await all.forStream("b").append(paid(2));
  const sumOf = (stream: string) => ({ ...sum, query: [{ types: ["paid"], stream }] });
  for (const client of [all, bank.open()]) {
    assert.deepEqual([await client.state(sumOf("a")), await client.state(sumOf("b"))], [1_000, 2]);
  }
  assert.equal((await all.matching([{ types: ["paid"], stream: "a" }]).last()).event?.stream, "a");
  assert.equal((await all.erase([{ stream: "b" }], { copiesOnly: true })).events, 1);
  assert.equal(await all.state(sum), 1_000);
  bank.expectWarnings();
});

test("a type is enough for an erasure through forStream, but not in the feed", async (context) => {
  const { all } = new Bank(context);
  await all.setUp();
  for (const name of ["a", "b"]) await all.forStream(name).append(paid(1));
  const unconfirmed = { code: "invalid", message: /confirm_all/ };
  for (const query of [[], [...PAID, {}], [...PAID, { types: [], tags: undefined }]]) {
    await assert.rejects(all.forStream("a").erase(query), unconfirmed);
  }
  for (const feed of [all, all.forStream("$all")]) {
    await assert.rejects(feed.erase(PAID, { copiesOnly: true }), unconfirmed);
  }
  assert.equal((await all.forStream("a").erase([...PAID, { tags: ["x"] }])).events, 1);
  assert.equal((await all.erase([{ types: ["paid"], stream: "b" }], { copiesOnly: true })).events, 1);
});

test("only a query of the feed can name a stream, and that of a link cannot", async (context) => {
  const { all } = new Bank(context);
  await all.setUp();
  const account = all.forStream("a");
  const query = [{ types: ["paid"], stream: "a" }];
  await assert.rejects(account.read(query), { code: "stream_not_found" });
  await account.append(paid(1));
  const { cursor } = await account.read();
  for (const call of [
    () => account.read(query),
    () => account.append(paid(1), { failIfEventsMatch: query, after: cursor }),
    () => account.erase(query),
    () => account.subscribe("saga", { url: "http://127.0.0.1:1/", query }),
    () => all.link(query),
  ]) {
    await assert.rejects(call, { code: "invalid", message: /`stream`/ });
  }
});

test("a query with another stream is another query of a subscription", async (context) => {
  const bank = new Bank(context);
  await bank.all.setUp();
  const subscribe = (query: Query, changeQuery?: true) =>
    bank.all.subscribe("saga", { url: "http://127.0.0.1:1/", query, changeQuery });
  const patches = () => bank.takeWrites().filter((request) => request.startsWith("PATCH")).length;
  await subscribe([{ types: ["paid"], stream: "a" }]);
  await subscribe([{ stream: "a", types: ["paid"] }]);
  await assert.rejects(subscribe([{ types: ["paid"], stream: "b" }]), { code: "other_subscription" });
  assert.equal(patches(), 0);
  await subscribe([{ types: ["paid"], stream: "b" }], true);
  await subscribe([{ stream: "b" }], true);
  assert.equal(patches(), 2);
  await subscribe([], true);
  assert.equal(patches(), 1);
  bank.expectWarnings();
  await bank.all.unsubscribe("saga");
});

test("a handler refuses the reference of another stream, although the timestamps are equal", async () => {
  for (const [subscribed, other] of [
    ["a", "$all"],
    ["$all", "a"],
  ] as const) {
    const store = new MemoryStore();
    const all = store.open({ stream: "$all" });
    await all.forStream("a").setUp();
    await all.forStream(subscribed).subscribe("saga", { url: HOOK, query: [{ types: ["large"] }], batchBytes: 4_096 });
    await all.forStream("a").append([...paid(1), { type: "large", data: "x".repeat(5_000) }, ...paid(2)]);
    const types: string[] = [];
    const handlerOf = (name: string) => all.forStream(name).fetchHandler({ saga: ({ type }) => types.push(type) });
    await store.deliver(async (request) => {
      const delivery = { headers: request.headers, body: await request.clone().text() };
      await assert.rejects(all.forStream(other).receive(delivery, { subscription: "saga" }), { code: "other_history" });
      return handlerOf(subscribed)(request);
    });
    assert.deepEqual(types, ["large"]);
  }
});

test("a reference to a copy needs the same stream and stream position", async (context) => {
  const { all, basin } = new Bank(context);
  await all.setUp();
  await all.forStream("a").append(paid(1, 2));
  const [first, second] = (await all.read(PAID)).events;
  const receive = (changes: object) => {
    const events = [{ ...first, data: undefined, reference: true, ...changes }];
    return all.receiveSqs(JSON.stringify({ subscription_id: "saga", basin, events }), { subscription: "saga" });
  };
  await assert.rejects(receive({ position: second!.position }), { code: "other_history" });
  await assert.rejects(receive({ stream: "b" }), { code: "other_history" });
  assert.deepEqual((await receive({})).events, [first]);
  await all.forStream("a").erase(PAID);
  assert.equal((await receive({})).events[0]?.erased, true);
});

test("the option metadata, commands and batches also drop the names of the feed", async (context) => {
  const bank = new Bank(context);
  await bank.all.setUp();
  const metadata = { "leat-type": "record", "leat-seq-num": "0", trace: "t" };
  const account = bank.open({ metadata }).forStream("a");
  await account.appendSkippingStored([{ type: "paid", data: 1, id: "1" }]);
  await account.decide(sum, () => [{ type: "paid", data: 2, metadata }]);
  const stored = (await account.read()).events.map((event) => !event.erased && event.metadata);
  assert.deepEqual(stored, [{ trace: "t" }, { trace: "t" }]);
});

for (const [stream, runningMax] of Object.entries({ $all: 3, a: 1 })) {
  test(`concurrency without groupByTag keeps the order of each stream in ${stream}`, async (context) => {
    const bank = new Bank(context);
    const store = new MemoryStore();
    const client = store.open<Paid>({ stream });
    await client.subscribe("saga", { url: HOOK, query: PAID });
    for (const [data, name] of [..."abcabcabcaab"].entries()) {
      await store.open({ stream: name }).append([{ type: "paid", tags: [`payment:${data}`], data }]);
    }
    const running = new Set<string | undefined>();
    const sizes: number[] = [];
    const saga = async (event: Copy) => {
      assert.ok(!running.has(event.stream));
      sizes.push(running.add(event.stream).size);
      await nextTurn();
      running.delete(event.stream);
    };
    await store.deliver(client.fetchHandler({ saga }, { concurrency: 16 }));
    assert.equal(Math.max(...sizes), runningMax);
    bank.expectWarnings(...(stream === "a" ? ["add groupByTag"] : []));
  });
}
