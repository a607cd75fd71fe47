// Lost responses and duplicate deliveries, for the programs of the manual.

import assert from "node:assert/strict";
import { mock } from "node:test";
import { EventStream, LeatError, UnknownOutcomeError } from "leat-events";

const ATTEMPTS_MAX = 20;
const LOST = "The response is lost.";

// Handlers log each failure that the tests cause.
mock.method(console, "error", () => {});

/** Runs an action, in which each write that stores events fails afterwards, as if the client had given up. */
export async function losingResponses(action) {
  const mocks = ["append", "appendSkippingStored", "decide"].map((name) => {
    const write = EventStream.prototype[name];
    return mock.method(EventStream.prototype, name, async function (...parameters) {
      const result = await write.apply(this, parameters);
      if (!result || result.isRepeat) return result;
      throw new UnknownOutcomeError(new LeatError("no_answer", LOST), async () => result);
    });
  });
  try {
    return await action();
  } finally {
    for (const method of mocks) method.mock.restore();
  }
}

/** Retries a command until it stores nothing new, and returns its last result. */
export async function retried(command) {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    try {
      return await losingResponses(command);
    } catch (error) {
      if (!String(error).includes(LOST)) throw error;
    }
  }
  assert.fail("Each retry stores further events.");
}

export class Deliveries {
  #store;
  #handler;
  #requests = [];

  constructor(store, handler) {
    this.#store = store;
    this.#handler = handler;
  }

  /** Delivers the events that are due. Each batch comes until no response is lost, and then once more. */
  run() {
    return this.#store.deliver(async (request) => {
      this.#requests.push(request);
      await retried(async () => {
        const text = await (await this.#handler(request.clone())).text();
        if (text.includes(LOST)) throw new Error(text);
      });
      return this.#handler(request.clone());
    });
  }

  /** Sends all batches again, newest first. */
  async replay() {
    assert.ok(this.#requests.length > 0);
    for (const request of this.#requests.toReversed()) {
      const response = await this.#handler(request.clone());
      assert.ok(response.ok || response.status === 422, await response.text());
    }
  }
}

/** A feed on the program's own Leat, because the store in memory cannot delete streams. */
export async function feedOnServer(basin, options) {
  const feed = new EventStream({ url: process.env.LEAT_URL, basin, stream: "$all", ...options });
  await feed.setUp();
  return feed;
}

export async function deleteStream(basin, name) {
  const response = await fetch(`${process.env.LEAT_URL}/v1/streams/${name}?basin=${basin}`, { method: "DELETE" });
  assert.equal(response.status, 202);
}

/** The types of the events that have all these tags. */
export async function typesOf(stream, ...tags) {
  return (await stream.read([{ tags }])).events.map(({ type }) => type);
}
