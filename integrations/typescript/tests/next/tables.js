// The tables for the example of Drizzle in the manual. drizzle-kit writes `public` before the enum and the reference.

import { bigint, pgEnum, pgTable, text } from "drizzle-orm/pg-core";

export const priority = pgEnum("priority", ["low", "high"]);

export const tickets = pgTable("tickets", {
  position: bigint({ mode: "number" }).primaryKey(),
  subject: text(),
  priority: priority().default("low"),
});

export const replies = pgTable("replies", {
  ticket: bigint({ mode: "number" }).references(() => tickets.position),
});
