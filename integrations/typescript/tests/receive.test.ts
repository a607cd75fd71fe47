// The forms of requests and messages, and the refusal of wrong ones. A store in memory signs the requests.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { test } from "node:test";
import { EventStream, LeatError } from "leat-events";
import type { WebhookRequest } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { added, numbers, range, refuse } from "./support.js";
import type { Added } from "./support.js";

const HOOK = "https://receiver.example/";
const MAILS = { subscription: "mails" };
const SIGNATURE = "webhook-signature";

type Call = { headers: Record<string, string>; body: string };

/** A store with one event, and the call that it has sent for it. */
async function signedCall(basin = "unit-tests") {
  const store = new MemoryStore();
  const stream = store.open<Added>({ basin });
  await stream.subscribe("mails", { url: HOOK });
  await stream.append(added(7));
  const calls: Call[] = [];
  await store.deliver(async (request) => {
    calls.push({ headers: { [SIGNATURE]: request.headers.get(SIGNATURE)! }, body: await request.text() });
    return new Response();
  });
  return { store, stream, call: calls[0]! };
}

const post = (call: Call) => new Request(HOOK, { method: "POST", ...call });
const message = (events: object[], more = {}) =>
  JSON.stringify({ subscription_id: "mails", basin: "unit-tests", events, ...more });

test("a request has the same events in each form", async () => {
  const { stream, call } = await signedCall();
  const { headers, body } = call;
  const bytes = Buffer.from(body);
  const forms: WebhookRequest[] = [
    post(call),
    call,
    { headers: new Headers(headers), body: bytes },
    { headers, body: new Uint8Array(bytes).buffer },
    { headers: { "Webhook-Signature": headers[SIGNATURE] }, body: bytes.toString("base64"), isBase64Encoded: true },
    { headers: null, multiValueHeaders: { [SIGNATURE]: [headers[SIGNATURE]] }, body },
    // The chunks split characters of the tag.
    Object.assign(Readable.from([...bytes].map((byte) => Buffer.of(byte))), { headers, body: {} }),
    Object.assign(Readable.from([]).resume(), { headers, body: JSON.parse(body), rawBody: bytes }),
  ];
  const expected = { subscription: "mails", events: (await stream.read()).events, isResent: false };
  for (const form of forms) assert.deepEqual(await stream.receive(form, MAILS), expected);
});

test("a handler answers in the form of its platform", async (context) => {
  const { stream, call } = await signedCall();
  const seen: number[] = [];
  const handler = stream.webhookHandler({ mails: ({ data }) => seen.push(data) });
  const server = createServer(handler).listen(0, "127.0.0.1");
  context.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  const send = (body: string) =>
    fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`, { method: "POST", ...call, body });
  const statusesFor = async (body: string) => [
    (await handler(post({ ...call, body }))).status,
    (await handler({ ...call, body }, { functionName: "mailer" })).statusCode,
    (await send(body)).status,
  ];
  assert.deepEqual(await statusesFor(call.body), [200, 200, 200]);
  assert.deepEqual(await statusesFor(call.body.replace('"data":7', '"data":8')), [401, 401, 401]);
  assert.deepEqual(seen, [7, 7, 7]);
});

test("a handler fails in a framework that would send its result with the status 200", async () => {
  const { stream, call } = await signedCall();
  class FrameworkRequest {
    headers = call.headers;
    body = JSON.parse(call.body);
  }
  const handler = stream.webhookHandler({ mails: () => assert.fail("must not react") });
  await assert.rejects(handler(new FrameworkRequest(), { send() {} }), /call receive/);
  assert.equal((await stream.receive(Object.assign(new FrameworkRequest(), call), MAILS)).events.length, 1);
});

test("a wrong, old or foreign request is refused with its cause", async (context) => {
  const { stream, call } = await signedCall();
  const handler = stream.webhookHandler({ mails: () => assert.fail("must not react") });
  const refuses = async (request: WebhookRequest, status: number, cause: RegExp, receiver = handler) => {
    const { statusCode, body } = await receiver(request);
    assert.equal(statusCode, status);
    assert.match(body, cause);
  };
  const signedWith = (header: string) => ({ ...call, headers: { [SIGNATURE]: header } });
  await refuses({ headers: {}, body: call.body }, 401, /no header/);
  await refuses(signedWith("v1,abc"), 401, /has a secret/);
  await refuses(signedWith(`${call.headers[SIGNATURE]}A`), 401, /form/);
  await refuses(
    signedWith(call.headers[SIGNATURE]!.replace(/\d+/, (seconds) => `${Number(seconds) + 1}`)),
    401,
    /does not fit/,
  );
  await refuses((await signedCall()).call, 401, /not among/);
  await refuses(call, 403, /"mails"/, stream.webhookHandler({ others: () => {} }));
  const foreign = await signedCall("other-basin");
  await refuses(foreign.call, 403, /"other-basin"/, foreign.store.open().webhookHandler({ mails: () => {} }));
  await refuses({ ...call, body: "x".repeat((8 << 20) + 1) }, 413, /8 MiB/);
  await refuses({ ...call, headers: { ...call.headers, "content-length": "9000000" } }, 413, /8 MiB/);
  await refuses(
    { ...call, body: new ReadableStream({ pull: (endless) => endless.enqueue(new Uint8Array(1 << 20)) }) },
    413,
    /8 MiB/,
  );
  const now = Date.now();
  const clock = context.mock.method(Date, "now");
  for (const offsetMs of [-900_000, 302_000]) {
    clock.mock.mockImplementation(() => now + offsetMs);
    await refuses(call, 401, /300 seconds/);
  }
});

test("keys are loaded once, again for an unknown id at most every five seconds, and after five minutes", async (context) => {
  let now = Date.now();
  context.mock.method(Date, "now", () => now);
  const [first, second] = [await signedCall(), await signedCall()];
  let publisher = first.store.fetch;
  let loads = 0;
  const countingFetch = (url: string, init: RequestInit) => {
    loads++;
    return publisher(url, init);
  };
  const stream = new EventStream({
    url: "http://leat.invalid",
    basin: "unit-tests",
    stream: "events",
    fetch: countingFetch,
  });
  const outcome = (call: Call) =>
    stream.receive(call, MAILS).then(
      () => "accepted",
      ({ code }: LeatError) => code,
    );
  assert.deepEqual(await Promise.all(range(3).map(() => outcome(first.call))), Array(3).fill("accepted"));
  for (let n = 0; n < 20; n++) assert.equal(await outcome(second.call), "bad_signature");
  assert.equal(loads, 1);

  // A load that fails leaves the known keys.
  now += 5_001;
  publisher = refuse(404, "gateway");
  assert.deepEqual(
    [await outcome(second.call), await outcome(second.call), await outcome(first.call), loads],
    ["gateway", "gateway", "accepted", 2],
  );
  now += 5_001;
  publisher = second.store.fetch;
  assert.deepEqual([await outcome(second.call), await outcome(first.call), loads], ["accepted", "bad_signature", 3]);

  now += 300_001;
  publisher = first.store.fetch;
  await second.stream.append(added(8));
  const signedByWithdrawnKey = second.store.deliver(stream.webhookHandler({ mails: () => {} }));
  await assert.rejects(signedByWithdrawnKey, /401: The key/);
});

test("a failed reaction gets 500, an outage of Leat 503, and a stranger no details", async (context) => {
  const { mock } = context.mock.method(console, "error", () => {});
  const { stream, call } = await signedCall();
  const statusAfter = async (error: Error) =>
    (await stream.webhookHandler({ mails: () => Promise.reject(error) })(call)).statusCode;
  const errors = [
    new Error("bug"),
    new LeatError("event_erased", ""),
    new LeatError("bad_signature", ""),
    new LeatError("no_answer", ""),
  ];
  assert.deepEqual(await Promise.all(errors.map(statusAfter)), [500, 500, 500, 503]);
  const cut = new EventStream({
    url: "http://internal.invalid",
    basin: "unit-tests",
    stream: "events",
    fetch: refuse(404, "gateway"),
  });
  const { statusCode, body } = await cut.webhookHandler({ mails: () => {} })(call);
  assert.deepEqual([statusCode, body.includes("internal"), mock.callCount()], [503, false, 5]);
});

test("a body that was already parsed or read, and wrong options, are named", async () => {
  const { stream, call } = await signedCall();
  const read = post(call);
  await read.text();
  for (const request of [{ ...call, body: JSON.parse(call.body) }, read]) {
    await assert.rejects(stream.receive(request, MAILS), /body parser/);
  }
  await assert.rejects(stream.receive({ body: call.body }, MAILS), /A request must be/);
  // @ts-expect-error A receiver names its subscriptions.
  await assert.rejects(stream.receive(call), /needs the option subscription/);
  // @ts-expect-error Only a client can deliver erased events, because that changes their type.
  await assert.rejects(stream.receive(call, { ...MAILS, erased: "deliver" }), /erased must be/);
  // @ts-expect-error A reaction has the name of its subscription.
  assert.throws(() => stream.webhookHandler(() => {}), /a function for each subscription/);
});

test("a message of SQS has one event in each form, also a large one, and fails with its reaction", async () => {
  const store = new MemoryStore();
  const stream = store.open<Added>();
  await stream.subscribe("mails", { queue: "jobs" });
  await stream.append([...added(1), { type: "added", data: 2, metadata: { scan: "x".repeat(300_000) } }]);
  await assert.rejects(store.deliverSqs(stream.sqsHandler({ mails: () => assert.fail("no mail") })), /no mail/);
  const bodies: string[] = [];
  await store.deliverSqs(async ({ Records }) => void bodies.push(Records[0]!.body));
  assert.match(bodies[1]!, /"reference":true/);
  const { events } = await stream.read();
  for (const [index, body] of bodies.entries()) {
    for (const form of [body, { body }, { Body: body }]) {
      assert.deepEqual((await stream.receiveSqs(form, MAILS)).events, [events[index]]);
    }
  }
  const seen: number[] = [];
  await stream.sqsHandler({ mails: ({ data }) => seen.push(data) })({ Records: bodies.map((body) => ({ body })) });
  assert.deepEqual(seen, numbers(await stream.read()));
});

test("a bad message holds back only its FIFO group, and an outage all messages", async () => {
  const stream = new MemoryStore().open<Added>();
  const triedUntil = async (error: Error, groups: (string | undefined)[]) => {
    const Records = groups.map((MessageGroupId, position) => {
      const body = message([{ position, timestamp: 1, type: "added", tags: [] }]);
      return { body, attributes: { MessageGroupId } };
    });
    const tried: number[] = [];
    const handler = stream.sqsHandler({
      mails({ position }) {
        tried.push(position);
        if (position === 1) throw error;
      },
    });
    await assert.rejects(handler({ Records }), error);
    return tried;
  };
  assert.deepEqual(await triedUntil(new Error("bug"), [undefined, undefined, undefined]), [0, 1, 2]);
  assert.deepEqual(await triedUntil(new Error("bug"), ["a", "b", "b", "a", "b"]), [0, 1, 3]);
  assert.deepEqual(await triedUntil(new LeatError("no_answer", ""), ["a", "b", "c"]), [0, 1]);
});

test("a reaction learns that its event was parked, and is no repeat", async () => {
  const deliveries: object[] = [];
  const handler = new MemoryStore().open().sqsHandler({ mails: (_event, delivery) => deliveries.push(delivery) });
  const events = [{ position: 0, timestamp: 1, type: "added", tags: [] }];
  await handler({ Records: [{ body: message(events) }, { body: message(events, { resent: true }) }] });
  assert.deepEqual(
    deliveries,
    [false, true].map((isResent) => ({ subscription: "mails", isResent })),
  );
});

test("a reference whose event was lost since can be skipped", async () => {
  const placeholder = { position: 0, timestamp: 9, type: null, tags: [], lost: true };
  const repaired = async () => Response.json({ events: [placeholder], head: 0, oldest: 0 });
  const stream = new EventStream({
    url: "http://leat.invalid",
    basin: "unit-tests",
    stream: "events",
    fetch: repaired,
  });
  const body = message([{ position: 0, timestamp: 1, type: "added", tags: [], reference: true }]);
  await assert.rejects(stream.receiveSqs(body, MAILS), { code: "event_lost" });
  assert.deepEqual((await stream.receiveSqs(body, { ...MAILS, lost: "skip" })).events, []);
});

test("a message from elsewhere, in the other format, or with a reference to another event is refused", async () => {
  const { stream } = await signedCall();
  const receive = (body: string) => stream.receiveSqs(body, MAILS);
  await assert.rejects(receive("hello"), { code: "bad_delivery" });
  await assert.rejects(receive(message([], { basin: "other-basin" })), { code: "other_subscription" });
  await assert.rejects(receive(message([], { subscription_id: "constructor" })), { code: "other_subscription" });
  await assert.rejects(receive(message([{ position: 0, type: "record", body: "7" }])), {
    code: "bad_delivery",
    message: /format "events"/,
  });
  await assert.rejects(receive(message([{ position: 0, timestamp: 1, type: null, tags: [], reference: true }])), {
    code: "other_history",
  });
  assert.equal((await receive(message([], { resent: true }))).isResent, true);
});

test("a gap in a feed is not answered with the advice to untrim", async () => {
  const gone = async () => Response.json({ code: "events_gone", message: "", oldest: 9 }, { status: 409 });
  const feed = new EventStream({ url: "http://leat.invalid", basin: "unit-tests", stream: "$all", fetch: gone });
  await assert.rejects(feed.read(), /trimmed\. Check the retention of the feed\. To go on anyway/);
});

test("a reference whose event is gone counts as expired", async () => {
  const gone = async () => Response.json({ code: "events_gone", message: "", oldest: 9 }, { status: 409 });
  const stream = new EventStream({ url: "http://leat.invalid", basin: "unit-tests", stream: "events", fetch: gone });
  const body = message([{ position: 5, timestamp: 1, type: "added", tags: [], reference: true }]);
  await assert.rejects(stream.receiveSqs(body, MAILS), { code: "events_gone", position: 5, oldest: 6 });
  await assert.rejects(stream.receiveSqs(body, MAILS), /--untrim.*onExpired, which leaves out the missing events/);
  const gaps: object[] = [];
  const { events } = await stream.receiveSqs(body, { ...MAILS, onExpired: (gap) => gaps.push(gap) });
  assert.deepEqual([events, gaps], [[], [{ subscription: "mails", position: 5, count: 1 }]]);
});
