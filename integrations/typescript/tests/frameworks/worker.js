// A Worker with one client for all of its requests. The test adds the line that exports `handler`.

import { EventStream } from "./client/index.js";
import options from "./options.json";

const stream = new EventStream(options);
const count = { name: "count-1", query: [{ types: ["counted"] }], initial: 0, apply: (count) => count + 1 };

const forward = ({ data }, { subscription, signal }) =>
  stream.append([{ type: "forwarded", id: `${subscription}:${data}`, data }], { signal });
const webhook = stream.fetchHandler({ a: forward, b: forward, c: forward });

export async function handler(request, ...rest) {
  if (new URL(request.url).pathname === "/hook") return webhook(request, ...rest);
  await stream.decide(count, (data) => [{ type: "counted", data }]);
  return new Response("counted");
}
