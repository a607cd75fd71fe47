// Prepares the call of `decide`, and runs a decision on the events of a query.

import { copyJson } from "../common/json-values.js";
import { untilAborted } from "../common/signals.js";
import type { Decided, DecideOptions, Decision, Query } from "../common/types.js";
import { checkArray, hasCode } from "../errors.js";
import type { LeatError } from "../errors.js";
import { withFirstId } from "../events/append.js";
import { withoutCopiedTag } from "../events/command-tag.js";
import { readAll } from "../events/long-read.js";
import { START } from "../events/pages.js";
import type { Found } from "../events/found.js";
import { isModel } from "../models/model.js";
import { Command, isLostRace } from "./command.js";
import type { Call, CommandClient } from "./command.js";
import { hashInput } from "./input.js";
import { CommandId } from "./repeats.js";

/** `subject` is a query, a model, or an object of models. */
export async function decide(
  client: CommandClient,
  subject: unknown,
  decision: Decision<never>,
  options: DecideOptions,
): Promise<Decided | undefined> {
  const { writer } = client;
  const { commandId, signal } = options;
  const metadata = writer.metadataOfCall();
  const hashing = hashInput(options);
  const id = commandId === undefined ? undefined : new CommandId(client, commandId, hashing && (await hashing));
  const decideOn = async (input: unknown, query: Query) => {
    const decided = await untilAborted(decision(input as never), signal);
    checkArray(decided, "The result of a decision");
    const events = writer.prepare(decided, query, metadata);
    return id ? id.tagged(events) : events;
  };
  const call = { subject, decideOn, id, signal };
  return Array.isArray(subject) ? decideOnEvents(client, subject, call) : new Command(client, call).run();
}

async function decideOnEvents(client: CommandClient, given: Query, call: Call): Promise<Decided | undefined> {
  const { connection, declarations, reader, writer } = client;
  const { decideOn, id, signal } = call;
  if (given.some(isModel)) {
    throw new TypeError("Several models must be in an object, such as { course, student }, but are in an array.");
  }
  const query = given.map(withoutCopiedTag);
  const boundary = declarations.expand(id && query.length > 0 ? [...query, id.item] : query);
  // A decision that changes its argument must not change that of the next attempt.
  const inputOf = (events: Found[]) => reader.delivered(copyJson(events));
  let known = { events: [] as Found[], cursor: START };
  const adviseModel = (error: unknown) => {
    const oldest = hasCode(error, "events_gone") ? (error as LeatError).oldest : undefined;
    if (oldest === undefined) throw error;
    throw reader.eventsGone(oldest, 'If the decision is right without them, use a model with from: "oldest"');
  };
  const attempt = async () => {
    const options = { signal, keepsMarks: true };
    const answer = reader.page(boundary, known.cursor, options);
    const firstPage = await answer.catch(adviseModel);
    // A repeat with an input does not need the rest of a long read.
    const search = id?.inputHash && firstPage.has_more ? await id.search({ signal }) : undefined;
    const searched = search?.earlier?.recognise(query);
    if (searched) return searched;
    const { events, cursor } = await readAll(reader, boundary, known.cursor, { ...options, answer }).catch(adviseModel);
    const earlier = id?.findIn(events);
    const recognised = earlier?.recognise(query);
    if (recognised) return recognised;
    for (const event of events) declarations.unmark(event);
    known = { events: known.events.concat(events), cursor };
    if (earlier) {
      // The condition of the earlier command has ensured that it has seen exactly these events.
      const before = inputOf(known.events.filter(({ position }) => position < earlier.first));
      return earlier.confirm(query, () => decideOn(before, query), signal);
    }
    const decided = await decideOn(inputOf(known.events), query);
    if (decided.length === 0) return undefined;
    const condition = { failIfEventsMatch: boundary, after: cursor };
    return writer.appendDecided(withFirstId(decided), condition, 0, { signal });
  };
  return connection.retry(attempt, (error) => isLostRace(call, error), signal);
}
