// The HTTP interface of the service, as one function from a request to a response.

import { readFileSync } from "node:fs";
import { S2 } from "@s2-dev/streamstore";
import { Rejected } from "./order.ts";
import { Overview } from "./overview.ts";
import { Receiver, SUBSCRIPTION } from "./receiver.ts";
import { BASIN, isWorthRepeating, Orders, PREFIX } from "./store.ts";

/** Has the saved list. In the basin of the orders, each saved row would be a new event in the feed. */
const VIEWS = `${BASIN}-views`;
const LINK_SECONDS = 3_600;
const BODY_MAX = 16_384;

export type App = (request: Request) => Promise<Response>;

/** Sends a request that Leat adds to the S2 API, and that the SDK therefore lacks. */
function send(url: URL, accessToken: string, method: string, body: unknown): Promise<Response> {
  const headers = { authorization: `Bearer ${accessToken}`, "content-type": "application/json" };
  return fetch(url, { method, headers, body: JSON.stringify(body) });
}

/** Creates the basins and the feed. Events are kept forever: without this setting, Leat deletes old records. */
export async function setUp(endpoint: string, accessToken: string): Promise<void> {
  const s2 = new S2({ accessToken, endpoints: { account: endpoint, basin: endpoint } });
  const defaultStreamConfig = { retentionPolicy: { infinite: {} } };
  for (const basin of [BASIN, VIEWS]) await s2.basins.ensure({ basin, config: { createStreamOnAppend: true, defaultStreamConfig } });
  const response = await send(new URL(`/v1/basins/${BASIN}/feed`, endpoint), accessToken, "PUT", { history: true });
  if (!response.ok) throw new Error(`Leat did not enable the feed: ${response.status} ${await response.text()}`);
}

/** Makes Leat send the events of all orders to this address. */
export async function subscribe(endpoint: string, accessToken: string, url: string): Promise<void> {
  const subscription = new URL(`/v1/basins/${BASIN}/subscriptions/${SUBSCRIPTION}`, endpoint);
  const settings = { url, prefix: PREFIX, types: ["record", "reference", "lost"], position: 0, batch_events: 20, timeout_ms: 10_000 };
  let response = await send(subscription, accessToken, "PUT", settings);
  // It exists with another address.
  if (response.status === 409) response = await send(subscription, accessToken, "PATCH", { url });
  if (!response.ok) throw new Error(`Leat did not accept the subscription: ${response.status} ${await response.text()}`);
}

/** With `intervalMs`, the page asks Leat at that interval instead of waiting there. */
export function createApp(endpoint: string, accessToken: string, intervalMs?: number): App {
  const s2 = new S2({ accessToken, endpoints: { account: endpoint, basin: endpoint } });
  const basin = s2.basin(BASIN);
  const orders = new Orders(basin);
  const overview = new Overview(basin.stream("$all"), s2.basin(VIEWS).stream("overview"));
  const receiver = new Receiver(basin, endpoint);
  const page = readFileSync(new URL("page.html", import.meta.url));

  /** Returns an address from which a browser can read the events of one order for an hour, and nothing else. */
  async function linkTo(id: string): Promise<string> {
    const stream = orders.stream(id).name;
    const response = await send(new URL("/v1/links", endpoint), accessToken, "POST", { basin: BASIN, stream, expires_in: LINK_SECONDS });
    if (!response.ok) throw new Error(`Leat did not sign a link: ${response.status} ${await response.text()}`);
    const { link } = (await response.json()) as { link: string };
    return new URL(`/v1/streams/${stream}/records?${new URLSearchParams({ basin: BASIN, link })}`, endpoint).href;
  }

  async function answer(request: Request): Promise<Response> {
    const [resource, id, action, ...rest] = new URL(request.url).pathname.slice(1).split("/");
    if (request.method === "GET" && resource === "") {
      return new Response(page, { headers: { "content-type": "text/html; charset=utf-8" } });
    }
    if (request.method === "POST" && resource === "events" && id === undefined) return receiver.receive(request);
    if (resource !== "orders" || rest.length > 0) return Response.json({ message: "Not found." }, { status: 404 });
    if (request.method === "GET" && id === undefined) return Response.json(await overview.list());
    if (!/^[A-Za-z0-9-]{1,64}$/.test(id ?? "")) throw new Rejected(400, "An order id has 1 to 64 letters, digits and -.");
    if (request.method === "GET" && action === "link") return Response.json({ url: await linkTo(id!), intervalMs });
    if (request.method === "GET" && action === "receipt") {
      const receipt = await receiver.receiptOf(id!);
      return receipt ? Response.json(receipt) : Response.json({ message: "This order has no receipt yet." }, { status: 404 });
    }
    if (request.method !== "POST" || !action) return Response.json({ message: "Not found." }, { status: 404 });

    const key = request.headers.get("idempotency-key");
    if (!key || key.length > 100) throw new Rejected(400, "Send a new Idempotency-Key with each command.");
    // The same key for another command is another request.
    return Response.json(await orders.execute(id!, `${action} ${key}`, action, await detailsOf(request)));
  }

  return async (request) => {
    try {
      return await answer(request);
    } catch (error) {
      if (error instanceof Rejected) return Response.json({ message: error.message }, { status: error.status });
      console.error(error);
      if (isWorthRepeating(error)) return Response.json({ message: "Send the same request again." }, { status: 503 });
      return Response.json({ message: "Something is wrong with the service." }, { status: 500 });
    }
  };
}

async function detailsOf(request: Request): Promise<Record<string, unknown>> {
  const text = await request.text();
  if (text.length > BODY_MAX) throw new Rejected(400, "The body is too large.");
  try {
    const details = JSON.parse(text || "{}");
    if (typeof details === "object" && details !== null) return details;
  } catch {
    // Answered below.
  }
  throw new Rejected(400, "The body must be a JSON object.");
}
