// A reaction: one invoice for each enrolment.

import type { StoredEvent } from "./leat.ts";
import type { School, SchoolEvent } from "./rules.ts";

/** Returns whether it has written an invoice. An event may come again after a restart, or to several processes at once. */
export async function invoice(school: School, { type, tags, data }: StoredEvent<SchoolEvent>): Promise<boolean> {
  if (type !== "enrolled") return false;
  const appended = await school.decide([{ types: ["invoiced"], tags }], (invoices) => (invoices.length > 0 ? [] : [{ type: "invoiced", tags, data }]));
  return appended !== undefined;
}
