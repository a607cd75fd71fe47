// Runs the calls of examples/shop for shop.py, each with a new client. It reads one call from each line.

import { createInterface } from "node:readline";
import { EventStream } from "leat-events";
import { forget, order, pay } from "../../examples/shop/commands.ts";
import { events } from "../../examples/shop/events.ts";
import type { Shop } from "../../examples/shop/events.ts";
import { search } from "../../examples/shop/views.ts";

const CALLS: Record<string, (shop: Shop, value: never) => Promise<unknown>> = { forget, order, pay, search };

for await (const line of createInterface({ input: process.stdin })) {
  const { name, value, url, accessToken, basin, codeVersion } = JSON.parse(line);
  const shop = new EventStream({ url, accessToken, basin, stream: "shop", codeVersion, events, erased: "skip" });
  const result = await CALLS[name](shop, value as never);
  await shop.close();
  console.log(JSON.stringify(result ?? null));
}
