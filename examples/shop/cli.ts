// A command line in place of the shop's web site.

import { LeatError, UnknownOutcomeError } from "leat-events";
import * as z from "zod";
import { forget, order, pay, Refusal, register, schedule } from "./commands.ts";
import type { Price } from "./events.ts";
import { ordersOf, programme } from "./lists.ts";
import { seatsOf } from "./models.ts";
import { followOrder, linkTo } from "./page.ts";
import { subscribe } from "./reactions.ts";
import { announce } from "./reminders.ts";
import { shop } from "./services.ts";

/** The other commands start faster without the query builder. */
const loadViews = () => import("./views.ts");

/** The commands, each under its usage. */
const COMMANDS: Record<string, (...words: string[]) => Promise<void>> = {
  async "open URL_OR_QUEUE SECONDS_TO_PAY"(receiver, seconds) {
    await shop.setUp();
    const target = /^https?:/.test(receiver) ? { url: receiver } : { queue: receiver };
    await subscribe(shop, target, 1_000 * numberOf(seconds));
  },
  "schedule SHOW SEATS CENTS": (show, seats, cents) =>
    schedule(shop, show, numberOf(seats), { cents: numberOf(cents), currency: "EUR" }),
  "announce SHOW TIME": (show, time) => announce(shop, show, timeOf(time)),
  "register CUSTOMER EMAIL": (customer, email) => register(shop, customer, email, hashKey()),
  "order ORDER SHOW CUSTOMER": (id, show, customer) => order(shop, { order: id, show, customer }),
  "pay ORDER": (id) => pay(shop, id),
  "forget CUSTOMER": (customer) => forget(shop, customer),
  "watch ORDER": async (id) => followOrder(await linkTo(shop, id), console.log),
  async shows() {
    for (const { show, price } of await shop.state(programme)) {
      const { free } = await shop.state(seatsOf(show));
      console.log(`${show}: ${free} free, ${textOf(price)}`);
    }
  },
  async "orders CUSTOMER"(customer) {
    const { events } = await ordersOf(shop, customer);
    for (const { type, data } of events) if (type === "ordered") console.log(`${data.order}: ${data.show}`);
  },
  async "search TEXT"(text) {
    const { search } = await loadViews();
    const found = await search(shop, text);
    console.log(found.map(({ customer, email }) => `${customer}: ${email}`).join("\n") || "nobody");
  },
  async best() {
    const { bestCustomers } = await loadViews();
    for (const row of await bestCustomers(shop, "EUR")) console.log(`${row.customer}: ${textOf(row)}`);
  },
  async revenue() {
    const { revenueOfShows } = await loadViews();
    for (const row of await revenueOfShows(shop)) console.log(`${row.show}: ${row.tickets} paid, ${textOf(row)}`);
  },
};

function textOf({ cents, currency }: Price): string {
  return `${(cents / 100).toFixed(2)} ${currency}`;
}

function numberOf(text: string): number {
  if (!/^\d{1,9}$/.test(text)) throw new Refusal(`${JSON.stringify(text)} must be a whole number`);
  return Number(text);
}

function timeOf(text: string): Date {
  const isTime = z.iso.datetime({ offset: true }).safeParse(text).success && text.startsWith("20");
  if (!isTime) throw new Refusal(`${JSON.stringify(text)} must be a time such as 2040-05-02T20:00:00+02:00`);
  return new Date(text);
}

function hashKey(): string {
  if (!process.env.SHOP_HASH_KEY) throw new Refusal("set SHOP_HASH_KEY to a secret, and keep it for good");
  return process.env.SHOP_HASH_KEY;
}

async function run(words: string[]): Promise<void> {
  for (const [usage, command] of Object.entries(COMMANDS)) {
    const expected = usage.split(" ");
    if (words[0] === expected[0] && words.length === expected.length && !words.includes("")) {
      return command(...words.slice(1));
    }
  }
  throw new Refusal(["usage:", ...Object.keys(COMMANDS)].join("\n  "));
}

try {
  await run(process.argv.slice(2));
} catch (error) {
  if (!(error instanceof Refusal || error instanceof LeatError || error instanceof UnknownOutcomeError)) throw error;
  console.error(error instanceof LeatError && error.code === "basin_not_found" ? "open the shop first" : error.message);
  process.exitCode = 1;
}
