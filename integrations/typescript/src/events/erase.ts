// Erases events, and repeats the request until the erasure is complete.

import { isBuiltIn } from "../common/built-ins.js";
import type { EraseOptions, Erasure, Positions, Query, QueryItem } from "../common/types.js";
import { checkArray, checkOptions, checkWholeNumber, isOptions, LeatError } from "../errors.js";
import { isAbort, isIndefinite } from "../http/connection.js";
import type { Client } from "./client.js";
import { COMMAND_PREFIX } from "./command-tag.js";
import { matchesWholeStream } from "./queries.js";
import type { Declarations } from "./stored-form.js";

/** The code of an answer after which the erasure has not advanced. */
const STALLED = "erasure_incomplete";

type Answer = {
  records: number;
  copies: number;
  searched: number;
  is_complete: boolean;
  types?: Record<string, number>;
  other_tags?: Record<string, number>;
  has_more_types?: boolean;
  has_more_tags?: boolean;
};

export async function erase(client: Client, selection: Query | Positions, options: EraseOptions): Promise<Erasure> {
  const { connection, declarations } = client;
  const { query, positions } = checkSelection(selection);
  const { dryRun, confirmAll, copiesOnly, signal } = options;
  // The caller of `forStream` has named the aggregate, as a tag would. But a feed has the copies of all aggregates.
  const namesAggregate = client.isChild && !copiesOnly && query !== undefined && !matchesWholeStream(query);
  const flags = { dry_run: dryRun, confirm_all: namesAggregate || confirmAll, copies_only: copiesOnly };
  const body = JSON.stringify({ query: query && declarations.expand(query), positions, ...flags });
  const request = {
    path: `${client.path}/erase`,
    parameters: { basin: client.options.basin },
    body,
    expects: "is_complete",
    signal,
  };
  if (dryRun) return previewOf((await connection.call<Answer>(request)).body, declarations);

  let hasBegun = false;
  let searched = -1;
  const advance = async () => {
    const { body: answer } = await connection.call<Answer>(request, (error) => (hasBegun ||= isIndefinite(error)));
    hasBegun = true;
    if (!answer.is_complete && answer.searched === searched) {
      throw new LeatError(STALLED, `It stays at ${searched} searched positions.`);
    }
    searched = answer.searched;
    return answer;
  };
  try {
    for (;;) {
      const answer = await connection.retry(
        advance,
        (error) => error instanceof LeatError && error.code === STALLED,
        signal,
      );
      if (answer.is_complete) return { events: answer.records, copies: answer.copies, isComplete: true };
    }
  } catch (cause) {
    if (!hasBegun) throw declarations.explainDenial(cause, query ?? []);
    const reason = isAbort(cause, signal) || !isBuiltIn(cause, "Error") ? "The signal has aborted." : cause.message;
    throw new LeatError(
      STALLED,
      `The erasure may have begun, and is not known to be complete: call erase again. ${reason}`,
      { cause },
    );
  }
}

function checkSelection(selection: Query | Positions): Partial<Positions> & { query?: Query } {
  if (!isOptions(selection) || !("positions" in selection)) {
    checkArray(selection, "The query of an erasure");
    (selection as Query).forEach(checkTags);
    return { query: selection as Query };
  }
  checkOptions("The first argument of erase", selection, ["positions"]);
  checkArray(selection.positions, "The positions of an erasure");
  for (const position of selection.positions) checkWholeNumber("A position", position ?? NaN, 0);
  return selection;
}

/** Refuses the copied tags of an event, with which an erasure would miss the entity's events of other commands. */
function checkTags(item: QueryItem): void {
  const tags = Array.isArray(item?.tags) ? [...new Set(item.tags)] : [];
  const tag = tags.find((tag) => typeof tag === "string" && tag.startsWith(COMMAND_PREFIX));
  if (tag === undefined || tags.length === 1) return;
  const fact = `An item of this erasure has the tag ${JSON.stringify(tag)} beside other tags`;
  const remedy = "Leave that tag out, or select single events with { positions }.";
  throw new LeatError("invalid", `${fact}, so it would miss the events of other commands. ${remedy}`);
}

function previewOf(answer: Answer, declarations: Declarations): Erasure {
  const isCut = answer.has_more_types === true || answer.has_more_tags === true;
  const { records, copies, other_tags } = answer;
  const counts = new Map<string, number>();
  for (const [storedName, count] of Object.entries(answer.types ?? {})) {
    const name = declarations.nameOf(storedName);
    counts.set(name, (counts.get(name) ?? 0) + count);
  }
  const types = answer.types && Object.fromEntries(counts);
  return { events: records, copies, isComplete: answer.is_complete && !isCut, types, otherTags: other_tags };
}
