// The types of `useWatch`. This file is only compiled. tests/conformance/examples/lists.mjs runs the hook.

import { capacity } from "leat-events";
import type { EventStream, Model, TypedModel } from "leat-events";
import { useWatch } from "leat-events/react";

type Paid = { type: "paid"; data: { cents: number } };
type Named = { type: "named"; data: { name: string } };

declare const bank: EventStream<Paid | Named>;
declare const pending: EventStream<Paid> | undefined;
declare const names: Model<string[], Paid | Named>;
declare const cents: Model<number, Paid>;
declare const typed: TypedModel<number, Paid>;
declare const foreign: Model<number, { type: "shipped"; data: null }>;

const { status, state, error } = useWatch(bank, names, { intervalMs: 5_000 });
if (status === "live") void (state satisfies string[]);
if (status === "failed") void (error satisfies Error);
// @ts-expect-error: There is no state while it is loading.
void state.length;

void (useWatch(pending, cents).state satisfies number | undefined);
void (useWatch(bank, cents).state satisfies number | undefined);
void (useWatch(bank, typed).state satisfies number | undefined);
useWatch(bank, capacity({ types: ["paid"] }, 10));
useWatch(pending, { name: "sum", query: [], initial: 0, apply: (sum, { data }) => sum + data.cents });

// @ts-expect-error: The stream has no such events.
useWatch(bank, foreign);
