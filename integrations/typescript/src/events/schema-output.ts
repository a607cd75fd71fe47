// Runs a schema, and tests whether it always gives the same output.

import { copyOf, pathText } from "./data.js";
import type { EventType, SchemaIssue } from "./define.js";
import { withShiftedClock } from "./shifted-clock.js";

/** Changes each part of a date, from its year to its millisecond. */
const CLOCK_SHIFT_MS = Date.UTC(1971, 4, 3, 13, 31, 31, 1);
/** Fake timers and some runtimes stop the clock. */
const CLOCK_READS_MAX = 200_000;

/** The output of a schema, or why there is none. `fault` has no data. */
type Parsed = { value: unknown; fault?: undefined } | { fault: string; issues?: readonly SchemaIssue[] };

export function parse({ schema }: Pick<EventType, "schema">, data: unknown): Parsed {
  if (!schema) return { value: data };
  let result: ReturnType<(typeof schema)["~standard"]["validate"]>;
  try {
    result = schema["~standard"].validate(data);
  } catch (error) {
    return { fault: "makes its schema throw", issues: [{ message: String(error) }] };
  }
  if ("then" in result) {
    // Zod also returns a promise if a transform throws. Nobody awaits it.
    result.then(undefined, () => undefined);
    return { fault: "makes its schema throw, or that is asynchronous" };
  }
  if (!result.issues) return { value: result.value };
  // The messages of a schema can quote the data.
  const paths = result.issues.map(({ path = [] }) => path.map((part) => (typeof part === "object" ? part.key : part)));
  const places = [...new Set(paths.map((path) => pathText(path)))].slice(0, 3);
  return { fault: `does not fit its schema in ${places.join(", ")}`, issues: result.issues };
}

/** Whether a schema puts a random value or the time into its output for this data. */
export function varies(type: EventType, data: unknown): boolean {
  if (!type.schema) return false;
  const run = () => {
    const parsed = parse(type, copyOf(data));
    return parsed.fault === undefined ? textOf(parsed.value) : undefined;
  };
  const startMs = Date.now();
  const first = run();
  const input = textOf(data) ?? "";
  if (first === undefined || first === input) return false;
  // A function that the schema has kept, such as `Date.now`, does not see a shifted clock.
  if (showsTimeSince(startMs, first) && !showsTimeSince(startMs, input)) spinToNextMillisecond();
  if (run() !== first) return true;
  // A check such as "lies in the past" fails in one direction.
  const shifted = withShiftedClock(-CLOCK_SHIFT_MS, run) ?? withShiftedClock(CLOCK_SHIFT_MS, run);
  return shifted !== undefined && shifted !== first;
}

/** Describes the fields of JSON at all depths. A schema fills in the same defaults for all data of one form. */
export function formOf(data: unknown): string {
  if (typeof data !== "object" || data === null) return data === null ? "null" : typeof data;
  if (Array.isArray(data)) return `[${[...new Set(data.map(formOf))].sort()}]`;
  return `{${Object.entries(data).map(([name, value]) => `${name}:${formOf(value)}`)}}`;
}

/** A text that is equal for equal outputs. An output that contains itself has none. */
export function textOf(output: unknown): string | undefined {
  try {
    return JSON.stringify(output, (_name, value) => {
      if (typeof value === "bigint") return String(value);
      if (typeof value !== "object" || value === null) return value;
      if (Symbol.iterator in value) return [...value];
      // A schema may only have changed the order of the fields.
      return Object.fromEntries(Object.entries(value).sort(([one], [other]) => (one < other ? -1 : 1)));
    });
  } catch {
    return undefined;
  }
}

function showsTimeSince(startMs: number, text: string): boolean {
  const found = text.match(/\d{13}|\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)?/g) ?? [];
  const times = found.map((time) => Number(time) || Date.parse(time));
  return times.some((timeMs) => startMs <= timeMs && timeMs <= Date.now());
}

function spinToNextMillisecond(): void {
  const startMs = Date.now();
  for (let reads = 0; reads < CLOCK_READS_MAX; reads++) {
    if (Date.now() !== startMs) return;
  }
}
