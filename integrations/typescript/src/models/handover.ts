// Passes the state of a model from a backend to a page, beside a link.
//
// Leat gives no saved state to a link, and a bundler changes the code that is part of a saved name.

import { isObject } from "../common/json-values.js";
import type { Cursor, Options, Query } from "../common/types.js";
import { messageOf } from "../errors.js";
import type { Client } from "../events/client.js";
import { canonicalQuery } from "../events/queries.js";
import type { Signature } from "../events/stored-form.js";
import type { Folded, Snapshot } from "./fold.js";
import { NO_SAMPLE } from "./identity.js";
import type { Identity, Sample } from "./identity.js";

/** A page may show erased data meanwhile, and can do without its backend. */
const RENEWAL_MS_MAX = 5_000;

/** What the models of both sides must have in common. */
type Traits = {
  query: Query;
  initial: unknown;
  erased: string;
  lost: string;
  from: string;
  codeVersion: string;
  /** It is missing for a model without one. */
  version?: string;
};

/** The content of the field `start` of a link. The client for Python writes it, too, but without a sample. */
type Start = Traits & {
  name: string;
  /** Stands for the code of the backend. */
  savedName: string;
  declared: Signature[];
  folded?: { state: unknown; sample?: Sample; cursor: Cursor; edition: string };
};

/** Returns the field `start` for a link. If no fold may begin with this state, it only describes the model. */
export function startOf(folded: Folded, options: Options<"deliver">): string {
  const { identity, json, sample, cursor, edition, flaw } = folded;
  const declared = identity.declarations.signaturesOf(identity.model.query);
  const start: Start = {
    name: identity.model.name,
    savedName: identity.savedName,
    declared,
    ...traitsOf(identity, options),
  };
  if (!flaw && edition !== undefined) start.folded = { state: JSON.parse(json), sample, cursor, edition };
  // A backend may put the link into a script element, which the text of a user must not end.
  return JSON.stringify(start).replaceAll("<", "\\u003c");
}

/** Returns the state that has come with the link of a client, if it is one of this model. */
export function handedState(client: Client, identity: Identity): Snapshot | undefined {
  const folded = startFor(client, identity)?.folded;
  if (!folded) return undefined;
  const { state, sample = NO_SAMPLE, cursor, edition } = folded;
  return { json: JSON.stringify(state), sample, timestamp: 0, cursor, edition, unsaved: 0 };
}

/**
 * Asks the backend for a current state of the model, if the link is one that brings such a state. `edition` is that of
 * the stream, if the caller knows it.
 */
export async function renewedState(
  client: Client,
  identity: Identity,
  edition: string | undefined,
  signal?: AbortSignal,
): Promise<Snapshot | undefined> {
  const { link } = client.connection;
  if (!link.isRenewable || !startFor(client, identity)) return undefined;
  const known = link.lastRenewal;
  const handed = handedState(client, identity);
  // Another watch of the model has already fetched the state.
  if (handed && handed.edition === edition) return handed;
  const endMs = performance.now() + RENEWAL_MS_MAX;
  const renew = async () => {
    if (link.lastRenewal === known) await link.renew(Math.max(endMs - performance.now(), 1), signal);
  };
  try {
    await client.connection.retry(renew, () => performance.now() < endMs, signal);
  } catch (error) {
    signal?.throwIfAborted();
    const fact = `The model ${JSON.stringify(identity.model.name)} reads all its events`;
    client.warnings.once("renewal", `${fact}. ${messageOf(error)}`);
    return undefined;
  }
  return handedState(client, identity);
}

function startFor({ connection, options, warnings, isChild }: Client, identity: Identity): Start | undefined {
  const { name } = identity.model;
  if (isChild || connection.link.start === undefined) return undefined;
  const start = parseStart(connection.link.start);
  if (start.name !== name) return undefined;
  // After a deployment, an open page still has the code that belongs to its first link.
  if (start.savedName !== parseStart(connection.link.first.start ?? "{}").savedName) {
    const fact = `The backend has other code for the model ${JSON.stringify(name)} than when it made the first link`;
    warnings.once("other code of link", `${fact}, so this page reads all its events until it is loaded again.`);
    return undefined;
  }
  checkDeclarations(identity, start);
  const own = traitsOf(identity, options);
  const trait = differingTrait(own, start);
  if (trait) {
    const fact = `The model ${JSON.stringify(name)} differs in ${trait} from the one for which its link was made`;
    const values = `It has ${JSON.stringify(own[trait])} here, and ${JSON.stringify(start[trait])} in the backend`;
    const remedy = "Give both clients the same model, and the same options events, erased, lost and codeVersion.";
    const effect = "so it reads all its events, and may fail or get another state";
    warnings.once("other model of link", `${fact}. ${values}, ${effect}. ${remedy}`);
    return undefined;
  }
  // A bundler changes the text of equal code, and equal text can use the constants of the deployment before.
  if (!identity.isSaved) {
    const fact = `This page cannot tell whether its backend has the same code for the model ${JSON.stringify(name)}`;
    warnings.once("no version of link", `${fact}, so it reads all its events. Give the model a version.`);
    return undefined;
  }
  return start;
}

/** Without the declarations, the page would misread events, also if it folded all of them itself. */
function checkDeclarations(identity: Identity, start: Start): void {
  const own = identity.declarations.signaturesOf([]).map((type) => JSON.stringify(type));
  const missing = start.declared.find((type) => !own.includes(JSON.stringify(type)));
  if (!missing) return;
  const [name, version, storedAs] = missing.map((part) => JSON.stringify(part));
  const fact = `The backend of this link declares the event ${name} with version ${version} and storedAs ${storedAs}`;
  throw new TypeError(`${fact}, and this client does not. Give it the same declarations in the option events.`);
}

function traitsOf({ model, initialJson, erased }: Identity, options: Options<"deliver">): Traits {
  const { query, from = "start", version } = model;
  const { lost = "error", codeVersion = "" } = options;
  return { query, initial: JSON.parse(initialJson), erased, lost, from, codeVersion, version: version?.toString() };
}

function differingTrait(own: Traits, other: Traits): keyof Traits | undefined {
  if (canonicalQuery(own.query) !== canonicalQuery(other.query)) return "query";
  if ((own.version ?? "") !== (other.version ?? "")) return "version";
  const traits = ["initial", "erased", "lost", "from", "codeVersion"] as const;
  return traits.find((trait) => JSON.stringify(own[trait], sortKeys) !== JSON.stringify(other[trait], sortKeys));
}

function sortKeys(_: string, value: unknown): unknown {
  if (!isObject(value) || Array.isArray(value)) return value;
  return Object.fromEntries(Object.entries(value).sort(([one], [other]) => (one < other ? -1 : 1)));
}

function parseStart(text: string): Start {
  try {
    return JSON.parse(text);
  } catch {
    throw new TypeError("start must be the unchanged field start of what the method link returns.");
  }
}
