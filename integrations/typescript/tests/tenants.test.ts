// Tenants that share a stream, each with a token that is limited to its events.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { capacity, EventStream } from "leat-events";
import type { Model, Options } from "leat-events";
import { accessToken, numbers, range, setUp, testOfLeat, url } from "./support.js";
import type { Added } from "./support.js";

/** The options of a client whose token has `only_events` for a tag. */
async function limitedTo(tag: string, options: Options): Promise<Options> {
  const scope = {
    basins: { exact: options.basin },
    streams: { exact: options.stream },
    ops: ["read", "append"],
    erase: true,
    only_events: [{ tags: [tag] }],
  };
  const headers = { authorization: `Bearer ${accessToken}`, "content-type": "application/json" };
  const body = JSON.stringify({ id: randomUUID(), scope });
  const response = await fetch(`${url}/v1/access-tokens`, { method: "POST", headers, body });
  const issued = (await response.json()) as { access_token: string };
  return { ...options, accessToken: issued.access_token };
}

testOfLeat("a tenant's token runs commands, saves states, signs links and erases", async () => {
  const { stream, options } = await setUp();
  for (const tag of ["tenant:ann", "tenant:bob"]) {
    const limited = await limitedTo(tag, options);
    const tenant = new EventStream<Added>(limited);
    const own = [{ tags: [tag] }];
    const one = [{ type: "added" as const, tags: [tag], data: 1 }];
    const count: Model<number, Added> = { name: "count", version: 1, query: own, initial: 0, apply: (n) => n + 1 };
    const seats = capacity({ types: ["added"], tags: [tag] }, 12);

    // Both tenants use the same ids.
    for (const number of [...range(12), 0]) {
      await tenant.decide(seats, (free) => (free >= 1 ? one : []), { commandId: `sale-${number}` });
    }
    assert.equal(await tenant.state(count), 12);
    const pages: { events: unknown[] }[] = [];
    const watched = async (target: string, init: RequestInit) => {
      const response = await fetch(target, init);
      pages.push((await response.clone().json()) as { events: unknown[] });
      return response;
    };
    assert.equal(await new EventStream<Added>({ ...limited, fetch: watched }).state(count), 12);
    assert.deepEqual(
      pages.map(({ events }) => events),
      [[]],
      "a new client begins with the saved state",
    );

    const browser = new EventStream<Added>(await tenant.link(own));
    assert.equal(numbers(await browser.read()).length, 12);
    await assert.rejects(tenant.read([{ tags: ["other"] }]), { code: "permission_denied" });
    if (tag === "tenant:bob") assert.equal((await tenant.erase(own)).events, 12);
  }
  assert.equal(numbers(await stream.read([{ tags: ["tenant:ann"] }])).length, 12);
});

testOfLeat("a tenant sets up a stream that exists, and is refused one that is missing", async () => {
  const { options } = await setUp();
  await new EventStream(await limitedTo("tenant:ann", options)).setUp();
  for (const missing of [{ stream: "missing" }, { basin: "missing-basin" }]) {
    const tenant = new EventStream(await limitedTo("tenant:ann", { ...options, ...missing }));
    await assert.rejects(tenant.setUp(), { code: "permission_denied", message: /create-stream/ });
  }
});

testOfLeat("a tenant's commands store events with their own ids once", async () => {
  const { stream, options } = await setUp();
  for (const tag of ["tenant:ann", "tenant:bob"]) {
    const tenant = new EventStream<Added>(await limitedTo(tag, options));
    const seats = capacity({ types: ["added"], tags: [tag] }, 5);
    const sell = (id: string) => tenant.decide(seats, () => [{ type: "added", tags: [tag], data: 1, id }]);
    const sales = [await sell("a"), await sell("b"), await sell("a")];
    assert.deepEqual(
      sales.map((sale) => sale?.isRepeat),
      [false, false, true],
    );
  }
  assert.equal(numbers(await stream.read()).length, 4);
});

testOfLeat("a tenant cannot make other clients leave out a tag", async () => {
  const { stream, options } = await setUp();
  const ann = new EventStream<Added>(await limitedTo("tenant:ann", options));
  await ann.append([{ type: "added", tags: ["tenant:ann"], data: 1, metadata: { "client-tag": "tenant:ann" } }]);
  await stream.append([{ type: "added", tags: ["tenant:bob", "order:1"], data: 2 }]);
  await stream.read();
  await stream.append([{ type: "added", tags: ["tenant:ann", "order:1"], data: 3 }]);
  const query = [{ tags: ["tenant:ann", "order:1"] }];
  const sum: Model<number, Added> = { name: "sum", version: 1, query, initial: 0, apply: (n, { data }) => n + data };
  assert.equal(await stream.state(sum), 3);
});
