// The pages of the shop that need SQL: a search, a list in another order, and sums.

import { DummyDriver, Kysely, SqliteAdapter, SqliteIntrospector, SqliteQueryCompiler } from "kysely";
import type { Compilable } from "kysely";
import type { OfType } from "leat-events";
import { view } from "leat-events/sqlite";
import type { Db } from "leat-events/sqlite";
import type { Price, Shop, ShopEvent } from "./events.ts";

export type Customer = { customer: string; email: string };
export type Spending = { customer: string } & Price;
export type Revenue = { show: string; tickets: number } & Price;

export const customers = view<OfType<ShopEvent, "registered">>({
  name: "customers",
  version: 1,
  query: [{ types: ["registered"] }],
  schema: "CREATE VIRTUAL TABLE customers USING fts5 (customer, email)",
  apply(db, { position, tags, data }) {
    const customer = tags.find((tag) => tag.startsWith("customer:"))?.slice("customer:".length) ?? "";
    db.prepare("INSERT INTO customers (rowid, customer, email) VALUES (?, ?, ?)").run(position, customer, data.email);
  },
  erase: (db, { position }) => db.prepare("DELETE FROM customers WHERE rowid = ?").run(position),
});

export function search(shop: Shop, text: string): Promise<Customer[]> {
  const prefix = `"${text.replaceAll('"', '""')}"*`;
  const sql = "SELECT customer, email FROM customers WHERE customers MATCH ? ORDER BY rank, rowid LIMIT 20";
  return shop.select(customers, (db) => db.prepare(sql).all(prefix) as Customer[]);
}

/** It needs no `erase`, because the shop erases no sales. If somebody does, the view is built again. */
export const spending = view<OfType<ShopEvent, "paid">>({
  name: "spending",
  version: 1,
  query: [{ types: ["paid"] }],
  schema: `
    CREATE TABLE spending (customer TEXT, currency TEXT, cents INTEGER, PRIMARY KEY (customer, currency));
    CREATE INDEX by_cents ON spending (currency, cents DESC, customer)`,
  apply(db, { data }) {
    const sql = "INSERT INTO spending VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents";
    db.prepare(sql).run(data.customer, data.price.currency, data.price.cents);
  },
});

export function bestCustomers(shop: Shop, currency: string): Promise<Spending[]> {
  const sql = "SELECT * FROM spending WHERE currency = ? ORDER BY cents DESC, customer LIMIT 20";
  return shop.select(spending, (db) => db.prepare(sql).all(currency) as Spending[]);
}

/** Kysely only writes the statements, and knows the types of their rows. */
const builder = new Kysely<{ revenue: Revenue }>({
  dialect: {
    createAdapter: () => new SqliteAdapter(),
    createDriver: () => new DummyDriver(),
    createIntrospector: (kysely) => new SqliteIntrospector(kysely),
    createQueryCompiler: () => new SqliteQueryCompiler(),
  },
});

function run<Row>(db: Db, statement: Compilable<Row>): Row[] {
  const { sql, parameters } = statement.compile();
  return db.prepare(sql).all(...(parameters as (string | number)[])) as Row[];
}

export const revenue = view<OfType<ShopEvent, "paid">>({
  name: "revenue",
  version: 1,
  query: [{ types: ["paid"] }],
  schema: "CREATE TABLE revenue (show TEXT PRIMARY KEY, tickets INTEGER, cents INTEGER, currency TEXT)",
  apply(db, { data }) {
    const { cents, currency } = data.price;
    const statement = builder
      .insertInto("revenue")
      .values({ show: data.show, tickets: 1, cents, currency })
      .onConflict((conflict) =>
        conflict.doUpdateSet((row) => ({ tickets: row("tickets", "+", 1), cents: row("cents", "+", cents) })),
      );
    run(db, statement);
  },
});

export function revenueOfShows(shop: Shop): Promise<Revenue[]> {
  return shop.select(revenue, (db) => run(db, builder.selectFrom("revenue").selectAll().orderBy("show")));
}
