// Keeps events of other types from a reaction that was written for some types.
//
// The query of a subscription is stored in Leat, where another release or an operator can change it, so the compiler
// cannot know what arrives. Skipping such an event would lose it, and the event is not at fault. So the check fails
// with `unknown_version`, at which Leat retries and parks nothing.

import { LeatError } from "../errors.js";

/** Returns a reaction for all events, which calls `react` for those of these types, and fails at any other. */
export function withTypeCheck<Context>(
  types: readonly string[],
  react: (event: never, context: Context) => unknown,
): (event: { type: string; position: number }, context: Context) => unknown {
  const hasNames = Array.isArray(types) && types.length > 0 && types.every((type) => typeof type === "string");
  if (!hasNames || typeof react !== "function") {
    throw new TypeError('reaction needs an array of at least one type, and a function, as in (["paid"], sendMail).');
  }
  return (event, context) => {
    const { type, position } = event;
    if (types.includes(type)) return react(event as never, context);
    const fact = `The event at position ${position} has the type ${JSON.stringify(type)}`;
    const rule = `its reaction takes only ${JSON.stringify(types)}`;
    const remedy = "Deploy a reaction for that type, or change the query of the subscription.";
    throw new LeatError("unknown_version", `${fact}, but ${rule}. ${remedy}`, { position });
  };
}
