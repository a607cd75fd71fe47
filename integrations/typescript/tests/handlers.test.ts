// What handlers answer, when their calls end, and in which order they react. A store in memory signs the requests.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { TestContext } from "node:test";
import { format } from "node:util";
import { BadEventError, LeatError, UnavailableError } from "leat-events";
import type { FetchHandler, HandlerReactions, Reactions, WebhookHandler } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { added, gate } from "./support.js";
import type { Added } from "./support.js";

const HOOK = "https://receiver.example/";

type Call = { headers: Record<string, string>; body: string };

/** A store with three events, the call that it sends for them, and a log of the positions that reactions get. */
async function setUp(context: TestContext) {
  const errors: string[] = [];
  context.mock.method(console, "error", (...parts: unknown[]) => errors.push(format(...parts)));
  const store = new MemoryStore();
  const stream = store.open<Added>();
  await stream.subscribe("mails", { url: HOOK });
  await stream.append(added(0, 1, 2));
  const capture = async (): Promise<Call> => {
    let call: Call | undefined;
    const refuse = async (request: Request) => {
      const headers: Record<string, string> = {};
      request.headers.forEach((value, name) => (headers[name] = value));
      call = { headers, body: await request.text() };
      return new Response("", { status: 503 });
    };
    await assert.rejects(store.deliver(refuse));
    return call!;
  };
  const tried: number[] = [];
  const logged = (reaction: HandlerReactions<Added>[string] = () => {}): HandlerReactions<Added> => ({
    mails(event, delivery) {
      tried.push(event.position);
      return reaction(event, delivery);
    },
  });
  return { store, stream, call: await capture(), capture, tried, logged, errors };
}

/** Replaces the clock of time limits. The returned function moves it. */
function stopClock(context: TestContext): (durationMs: number) => void {
  let now = performance.now();
  context.mock.method(performance, "now", () => now);
  return (durationMs) => void (now += durationMs);
}

const post = (call: Call, signal?: AbortSignal) => new Request(HOOK, { method: "POST", ...call, signal });
const within = (call: Call, limit: string) => ({ ...call, headers: { ...call.headers, "leat-timeout-ms": limit } });
/** The call behind a gateway that drops `leat-attempt`. */
const withoutAttempt = (call: Call) => ({
  ...call,
  headers: Object.fromEntries(Object.entries(call.headers).filter(([name]) => name !== "leat-attempt")),
});
const stopOf = ({ status, headers }: Response) => [status, headers.get("leat-next")];
const lambdaEvent = (call: Call, requestContext = {}) => ({ ...call, requestContext });
const remaining = (timeMs: number) => ({ getRemainingTimeInMillis: () => timeMs });

/** Messages with the positions 0, 1, … and the ids `m0`, `m1`, … */
function records(...kinds: { subscription?: string; group?: string }[]) {
  const Records = kinds.map(({ subscription = "mails", group }, position) => {
    const events = [{ position, timestamp: 1, type: "added", tags: [] }];
    const body = JSON.stringify({ subscription_id: subscription, basin: "unit-tests", events });
    return { messageId: `m${position}`, body, attributes: { MessageGroupId: group } };
  });
  return { Records };
}

test("a handler throws at the arguments of another platform, and at the context of a framework", async (context) => {
  const { stream, call, tried, logged } = await setUp(context);
  const response = { writeHead() {}, end() {} };
  const contexts = [[{ request: post(call), params: {} }], [{ ...call, request: post(call) }], [undefined], ["body"]];
  const wrong = {
    fetchHandler: [...contexts, [call], [lambdaEvent(call)], [call, response]],
    nodeHandler: [...contexts, [post(call)], [lambdaEvent(call), remaining(9_000)]],
    lambdaHandler: [...contexts, [call], [post(call)], [records({})]],
    webhookHandler: [...contexts, [records({})]],
  };
  for (const method of Object.keys(wrong) as (keyof typeof wrong)[]) {
    const handler = stream[method](logged()) as (...given: unknown[]) => Promise<unknown>;
    const error = { name: "TypeError", message: new RegExp(`^${method} needs`) };
    for (const given of wrong[method]) await assert.rejects(handler(...given), error);
  }
  assert.deepEqual(tried, []);
});

test("the types of handlers pass the check of Next.js, and a test can call a reaction without a signal", () => {
  // Next.js infers from the last signature.
  type IsRoute<Handler> = Handler extends (request: infer Given) => Promise<infer Result>
    ? [Given, Result] extends [Request, Response]
      ? true
      : false
    : false;
  const routes: [IsRoute<WebhookHandler>, IsRoute<FetchHandler>] = [true, true];
  const reactions: Reactions<Added> = { mails: () => routes };
  const event = { ...added(1)[0]!, position: 0, timestamp: 1 };
  assert.equal(reactions.mails!(event, { subscription: "mails", isResent: false }), routes);
});

test("a load balancer gets the form of headers that it has sent", async (context) => {
  const { stream, call } = await setUp(context);
  const reactions = { mails: () => Promise.reject(new BadEventError("never")) };
  const multiValueHeaders = Object.fromEntries(Object.entries(call.headers).map(([name, value]) => [name, [value]]));
  for (const handler of [stream.lambdaHandler(reactions), stream.webhookHandler(reactions)]) {
    const single = await handler(lambdaEvent(call, { elb: {} }));
    assert.deepEqual([single.headers["leat-refused"], single.multiValueHeaders], ["0", undefined]);
    const multiple = await handler({ requestContext: { elb: {} }, multiValueHeaders, body: call.body });
    const { statusCode, isBase64Encoded, multiValueHeaders: lists } = JSON.parse(JSON.stringify(multiple));
    assert.deepEqual([statusCode, isBase64Encoded, lists["leat-refused"]], [422, false, ["0"]]);
  }
});

test("a bad event is parked alone, and an outage parks nothing", async (context) => {
  const { store, stream, call, tried, logged } = await setUp(context);
  const failing = (error: Error) => stream.fetchHandler(logged(({ data }) => data === 1 && Promise.reject(error)));
  const pauseAfter = async (retryAfterMs: number) => {
    const { status, headers } = await failing(new UnavailableError("down", { retryAfterMs }))(post(call));
    return [status, headers.get("retry-after")];
  };
  assert.deepEqual(
    [await pauseAfter(1_500), await pauseAfter(NaN)],
    [
      [503, "2"],
      [503, null],
    ],
  );
  await assert.rejects(store.deliver(failing(new UnavailableError("down"))), /503: down/);
  const ofLeat = [new LeatError("authn", "", { status: 401 }), new LeatError("timed_out", "")];
  for (const error of ofLeat) await assert.rejects(store.deliver(failing(error)), /503/);
  assert.deepEqual(store.parked("mails"), []);
  tried.length = 0;
  await store.deliver(failing(new BadEventError("never")));
  assert.deepEqual([tried, store.parked("mails")], [[1, 2], [1]]);
  assert.throws(() => store.parked("mail"), /no subscription "mail"/);
});

test("the store in memory parks only for the status 422 with a position of the batch", async (context) => {
  const { store } = await setUp(context);
  for (const [status, position] of [
    [422, "3"],
    [422, ""],
    [500, "1"],
    [200, "1"],
  ] as const) {
    const answer = () => new Response("", { status, headers: { "leat-refused": position } });
    await assert.rejects(store.deliver(answer), /has answered/);
  }
  assert.deepEqual(store.parked("mails"), []);
});

test("no reaction begins after the time limit, also if no timer could fire", async (context) => {
  const { stream, capture, tried, logged } = await setUp(context);
  const call = withoutAttempt(await capture());
  const pass = stopClock(context);
  const handler = stream.lambdaHandler(logged(() => pass(20_000)));
  const outcomeOf = async (...given: Parameters<typeof handler>) => [
    (await handler(...given)).statusCode,
    tried.splice(0),
  ];
  assert.deepEqual(await outcomeOf(lambdaEvent(within(call, "10000"))), [504, [0]]);
  assert.deepEqual(await outcomeOf(lambdaEvent(within(call, "50000"))), [200, [0, 1, 2]]);
  // Without the header, the handler assumes the largest timeout, which is 30 seconds.
  assert.deepEqual(await outcomeOf(lambdaEvent(within(call, ""))), [504, [0, 1]]);
  assert.deepEqual(await outcomeOf(lambdaEvent(call), remaining(20_400)), [504, [0]]);
  // A cold start has used the time, but the time in a sample event means nothing.
  assert.deepEqual(await outcomeOf(lambdaEvent(call, { timeEpoch: Date.now() - 31_000 })), [504, []]);
  assert.deepEqual(await outcomeOf(lambdaEvent(call, { requestTimeEpoch: 1 })), [504, [0, 1]]);
});

test("the signal aborts at the time limit, and an error that this causes parks nothing", async (context) => {
  const { stream, call, logged } = await setUp(context);
  await stream.fetchHandler(logged())(post(call));
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const reasons: string[] = [];
  const handler = stream.fetchHandler({
    mails(_event, { signal }) {
      context.mock.timers.tick(30_000);
      reasons.push(signal.reason.name);
      throw new BadEventError("the mail was not sent");
    },
  });
  assert.deepEqual([(await handler(post(call))).status, reasons], [504, ["TimeoutError"]]);
});

test("a call waits for the reaction of an abandoned one, also in another handler", async (context) => {
  const { stream, call } = await setUp(context);
  const [begun, stall] = [gate(), gate()];
  const written: number[] = [];
  const stalling = stream.fetchHandler({
    async mails({ position }) {
      begun.open();
      await stall.opened;
      written.push(position);
    },
  });
  const sender = new AbortController();
  const request = post(call, sender.signal);
  const abandoned = stalling(request);
  await begun.opened;
  sender.abort();
  const pass = stopClock(context);
  const prompt = stream.fetchHandler({ mails: ({ position }) => written.push(position) });
  // Time passes only while the call waits.
  const realTimeout = setTimeout;
  const timers = context.mock.method(globalThis, "setTimeout", (callback: () => void, delayMs: number) => {
    if (delayMs < 100) pass(1_000);
    return realTimeout(callback, delayMs);
  });
  const impatient = await prompt(post(within(call, "20000")));
  timers.mock.restore();
  assert.deepEqual([impatient.status, written], [503, []]);
  const repeat = prompt(post(call));
  stall.open();
  assert.deepEqual([(await abandoned).status, (await repeat).status, written], [504, 200, [0, 0, 1, 2]]);
});

test("a reaction that hangs holds its subscription back for only 30 seconds after its call", async (context) => {
  const { stream, call, tried, logged } = await setUp(context);
  const { mock } = context.mock.method(console, "warn", () => {});
  const pass = stopClock(context);
  const [begun, hang] = [gate(), gate()];
  const hanging = stream.fetchHandler({ mails: () => Promise.all([begun.open(), hang.opened]) })(post(call));
  await begun.opened;
  pass(60_001);
  assert.equal((await stream.fetchHandler(logged())(post(call))).status, 200);
  assert.deepEqual([tried, mock.callCount()], [[0, 1, 2], 1]);
  hang.open();
  assert.equal((await hanging).status, 504);
});

test("a call that arrives after its repeat begins no reaction", async (context) => {
  const { stream, call, capture, tried, logged } = await setUp(context);
  const later = Date.now() + 31_000;
  context.mock.method(Date, "now", () => later);
  const handler = stream.fetchHandler(logged());
  assert.equal((await handler(post(await capture()))).status, 200);
  assert.deepEqual([(await handler(post(call))).status, tried], [503, [0, 1, 2]]);
});

test("with the option, a queue gets back only the messages that have failed or were held back", async (context) => {
  const { stream } = await setUp(context);
  const failedAfter = async (error: Error, ...kinds: Parameters<typeof records>) => {
    const react = ({ position }: { position: number }) => position === 1 && Promise.reject(error);
    const handler = stream.sqsHandler({ mails: react, others: react }, { reportBatchItemFailures: true });
    const { batchItemFailures } = await handler(records(...kinds));
    return batchItemFailures.map(({ itemIdentifier }) => itemIdentifier);
  };
  const other = { subscription: "others" };
  assert.deepEqual(await failedAfter(new Error("bug"), {}), []);
  assert.deepEqual(await failedAfter(new BadEventError("never"), {}, {}, {}, { subscription: "x" }), ["m1", "m3"]);
  assert.deepEqual(await failedAfter(new Error("bug"), ...[..."abab"].map((group) => ({ group }))), ["m1", "m3"]);
  assert.deepEqual(await failedAfter(new LeatError("no_answer", ""), {}, {}, other), ["m1", "m2"]);
  const kinds = [{}, {}, { group: "a" }, other, { ...other, group: "a" }];
  assert.deepEqual(await failedAfter(new UnavailableError("down"), ...kinds), ["m1", "m2", "m4"]);
});

test("a queue's handler throws if it cannot name the failed messages, or if all have failed", async (context) => {
  const { stream } = await setUp(context);
  const reactions: Reactions<Added> = { mails: ({ position }) => position === 0 && assert.fail("no mail") };
  const handler = stream.sqsHandler(reactions, { reportBatchItemFailures: true });
  await assert.rejects(handler(records({})), /no mail/);
  await assert.rejects(handler({ Records: records({}, {}).Records.map(({ body }) => ({ body })) }), /no mail/);
  // @ts-expect-error The text "false" would turn the option on.
  assert.throws(() => stream.sqsHandler(reactions, { reportBatchItemFailures: "false" }), /true or false/);
  const store = new MemoryStore();
  await store.open().subscribe("mails", { queue: "jobs" });
  await store.open().append(added(0));
  const report = async () => ({ batchItemFailures: [{ itemIdentifier: "m0" }] });
  await assert.rejects(store.deliverSqs(report), /reported its message/);
});

test("a resent event has the history in which it was parked", async (context) => {
  const { stream } = await setUp(context);
  const sent = { ...JSON.parse(records({}).Records[0]!.body), history: "new", parked_in: "old", resent: true };
  assert.equal((await stream.receiveSqs(JSON.stringify(sent), { subscription: "mails" })).history, "old");
});

test("a function whose time runs out keeps the messages that are done", async (context) => {
  const { stream, tried, logged } = await setUp(context);
  const pass = stopClock(context);
  const handler = stream.sqsHandler(
    logged(() => pass(9_600)),
    { reportBatchItemFailures: true },
  );
  const { batchItemFailures } = await handler(records({}, {}, {}), remaining(10_000));
  assert.deepEqual([tried, batchItemFailures.map(({ itemIdentifier }) => itemIdentifier)], [[0], ["m1", "m2"]]);
});

test("work that a reaction returns is awaited, or is an error", async (context) => {
  const { store, stream, call, tried, logged } = await setUp(context);
  const gap = { position: 0, type: null, tags: [], expired: 1 };
  const body = JSON.stringify({ subscription_id: "mails", basin: "unit-tests", events: [gap] });
  for (const generator of [function* () {}, async function* () {}]) {
    for (const mails of [generator, async () => generator()]) {
      await assert.rejects(store.deliver(stream.fetchHandler({ mails })), /500: .*"mails" has returned a generator/);
      await assert.rejects(stream.receiveSqs(body, { subscription: "mails", onExpired: mails }), /a generator/);
    }
  }
  const late = () => new Promise((resolve) => setTimeout(() => resolve(tried.push(-1))));
  const { status } = await stream.fetchHandler(logged(() => [Promise.reject(new Error("bug")), late()]))(post(call));
  assert.deepEqual([status, tried], [500, [0, -1]]);
});

test("each lazy statement that a reaction returns in an array runs once", async (context) => {
  const { stream, call, tried, logged } = await setUp(context);
  const [first, second] = [-1, -2].map((id) => ({
    then: (resolve: (rows: number) => void) => resolve(tried.push(id)),
  }));
  const { status } = await stream.fetchHandler(logged(() => [first, [second, first], null]))(post(call));
  assert.deepEqual([status, tried.slice(0, 3)], [200, [0, -1, -2]]);
  assert.notEqual(tried[3], -1);
});

test("whatever a reaction throws is a failure with a text", async (context) => {
  const { stream, call } = await setUp(context);
  for (const thrown of [undefined, null, "", Object.create(null), Object.assign(new Error(), { message: 7 })]) {
    const reactions = { mails: () => Promise.reject(thrown) };
    const { statusCode, body } = await stream.lambdaHandler(reactions)(lambdaEvent(call));
    assert.deepEqual([statusCode, typeof body], [500, "string"]);
    await assert.rejects(stream.sqsHandler(reactions)(records({})), (error) => Boolean(error));
  }
});

test("an outage that outlasts a function parks nothing, but a batch that is too long is halved", async (context) => {
  const { stream, call } = await setUp(context);
  const pass = stopClock(context);
  const statusIfHanging = async (hanging: number) => {
    const handler = stream.lambdaHandler({
      mails({ position }) {
        if (position < hanging) return;
        pass(2_900);
        throw new UnavailableError("no answer");
      },
    });
    return (await handler(lambdaEvent(call), remaining(3_000))).statusCode;
  };
  assert.deepEqual([await statusIfHanging(0), await statusIfHanging(1)], [503, 504]);
});

test("a generic wrapper around webhookHandler takes a Lambda event or a Request", async (context) => {
  const { stream, call, logged } = await setUp(context);
  const wrap = <Given extends unknown[], Result>(inner: (...given: Given) => Promise<Result>) => inner;
  const handler = wrap(stream.webhookHandler(logged()));
  const answer: { statusCode: number } = await handler(lambdaEvent(call), remaining(9_000));
  const response: Response = await handler(post(call));
  assert.deepEqual([answer.statusCode, response.status], [200, 200]);
});

test("only the answer to a Lambda event can carry a failure as JSON", async (context) => {
  const { stream, call } = await setUp(context);
  const reactions = { mails: () => Promise.reject(new UnavailableError("down")) };
  for (const handler of [stream.lambdaHandler(reactions), stream.webhookHandler(reactions)]) {
    for (const fields of [{ httpMethod: "POST" }, { raw_path: "/" }, { requestContext: { timeEpoch: "1" } }]) {
      assert.equal(JSON.parse(JSON.stringify(await handler({ ...call, ...fields }))).statusCode, 503);
    }
  }
  const response = await stream.fetchHandler(reactions)(post(call));
  assert.throws(() => JSON.stringify(response), /must not be sent as JSON/);
});

test("after half of its time, each handler asks for another call, which is no failure", async (context) => {
  const { store, stream, call, tried, logged, errors } = await setUp(context);
  const pass = stopClock(context);
  const reactions = logged(() => pass(8_000));
  assert.deepEqual(stopOf(await stream.fetchHandler(reactions)(post(call))), [413, "2"]);
  const { statusCode, headers } = await stream.lambdaHandler(reactions)(lambdaEvent(call), remaining(10_000));
  assert.deepEqual([statusCode, headers["leat-next"]], [413, "1"]);
  const written: unknown[] = [];
  await stream.nodeHandler(reactions)(call, {
    writeHead: (status, fields) => written.push(status, fields["leat-next"], fields.connection),
    end() {},
  });
  assert.deepEqual(written, [413, "2", undefined]);
  tried.length = 0;
  await store.deliver(stream.fetchHandler(reactions));
  assert.deepEqual([tried, errors], [[0, 1, 2], []]);
});

test("a handler answers in time although a reaction hangs, and the next call waits for that", async (context) => {
  const { stream, call, tried, logged, errors } = await setUp(context);
  const [begun, hang] = [gate(), gate()];
  const handler = stream.fetchHandler(logged(({ data }) => data === 1 && Promise.all([begun.open(), hang.opened])));
  const pass = stopClock(context);
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const hanging = handler(post(call));
  await begun.opened;
  context.mock.timers.tick(29_400);
  context.mock.timers.tick(100);
  assert.deepEqual(stopOf(await hanging), [504, "1"]);
  assert.match(errors.at(-1)!, /"added" at position 1, .* before the reaction has returned/);
  context.mock.timers.reset();
  const realTimeout = setTimeout;
  context.mock.method(globalThis, "setTimeout", (callback: () => void, delayMs: number) => {
    if (delayMs < 100) pass(5_000);
    return realTimeout(callback, delayMs);
  });
  assert.deepEqual(
    [stopOf(await handler(post(call))), tried],
    [
      [503, null],
      [0, 1],
    ],
  );
});

test("a reaction that returns because its signal has aborted is not done", async (context) => {
  const { stream, call, logged } = await setUp(context);
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const reactions = logged(({ position }, { signal }) => {
    while (position === 2 && !signal.aborted) context.mock.timers.tick(100);
  });
  assert.deepEqual(stopOf(await stream.fetchHandler(reactions)(post(call))), [504, "2"]);
  const handler = stream.sqsHandler(reactions, { reportBatchItemFailures: true });
  const { batchItemFailures } = await handler(records({}, {}, {}), remaining(10_000));
  assert.deepEqual(batchItemFailures, [{ itemIdentifier: "m2" }]);
});

test("a call that has no time left blames no event", async (context) => {
  const { stream, call, logged } = await setUp(context);
  const { statusCode, headers } = await stream.lambdaHandler(logged())(lambdaEvent(call), remaining(0));
  assert.deepEqual([statusCode, headers["leat-next"]], [504, undefined]);
});

test("without leat-attempt, an outage after some progress makes Leat halve the batch", async (context) => {
  const { stream, call } = await setUp(context);
  const answerIfDownAt = async (down: number) => {
    const outage = new UnavailableError("429", { retryAfterMs: 9_000 });
    const handler = stream.fetchHandler({ mails: ({ position }) => position === down && Promise.reject(outage) });
    const { status, headers } = await handler(post(withoutAttempt(call)));
    return [status, headers.get("retry-after")];
  };
  assert.deepEqual(await answerIfDownAt(0), [503, "9"]);
  assert.deepEqual(await answerIfDownAt(1), [504, null]);
});

test("an event that cannot be read fails at its turn, and the log names it", async (context) => {
  const { store, stream, tried, logged, errors } = await setUp(context);
  await store.open().append([{ type: "100%s" }]);
  await store.open().erase([{ types: ["100%s"] }], { confirmAll: true });
  for (const attempt of [1, 2]) {
    await assert.rejects(store.deliver(stream.fetchHandler(logged())), /500: .* was erased/);
    assert.match(errors.at(-1)!, new RegExp(`"mails" .* "100%s" at position 3, in attempt ${attempt}: LeatError`));
  }
  assert.deepEqual(tried, [0, 1, 2]);
});

test("a reaction sees its attempt, if the sender names it", async (context) => {
  const { store, stream, call, logged, errors } = await setUp(context);
  const attempts: unknown[] = [];
  const reactions = logged(({ position }, { attempt }) => {
    attempts.push(attempt);
    if (position === 1 && attempt === 1) throw new Error("once");
  });
  await stream.fetchHandler(reactions)(post(withoutAttempt(call)));
  assert.deepEqual(attempts.splice(0), [undefined, undefined, undefined]);
  await stream.subscribe("jobs", { queue: "jobs", from: "start" });
  const handler = stream.sqsHandler({ jobs: reactions.mails! });
  await assert.rejects(store.deliverSqs(handler), /once/);
  await store.deliverSqs(handler);
  assert.deepEqual(attempts, [1, 1, 2, 1]);
  assert.match(errors.at(-1)!, /"jobs" .* "added" at position 1, in attempt 1/);
});

test("the store in memory takes a leat-next only if it names an event of the call", async (context) => {
  const { store, stream, tried, logged } = await setUp(context);
  const answering = (status: number, headers: Record<string, string>) =>
    assert.rejects(
      store.deliver(() => new Response("", { status, headers })),
      /has answered/,
    );
  for (const next of ["0", "3", "-1", "1.0", "1, 1", ""]) await answering(413, { "leat-next": next });
  await answering(200, { "leat-next": "9" });
  await answering(422, { "leat-next": "2", "leat-refused": "1" });
  await store.deliver(stream.fetchHandler(logged()));
  assert.deepEqual(tried, [0, 1, 2]);
});

test("concurrency needs a whole number, a tag and a webhook", async (context) => {
  const { stream, logged } = await setUp(context);
  assert.throws(() => stream.nodeHandler(logged(), { concurrency: 2, groupByTag: "" }), /start of a tag/);
  for (const concurrency of [0, 1.5, NaN]) {
    assert.throws(() => stream.nodeHandler(logged(), { concurrency, groupByTag: "a" }), /at least 1/);
  }
  // @ts-expect-error The trigger of a queue has its own concurrency.
  assert.throws(() => stream.sqsHandler(logged(), { concurrency: 2 }), /no option "concurrency"/);
});
