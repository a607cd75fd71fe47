// Drops the tables that other versions of a view have left in its folder or database.
//
// Each version has tables of its own, and only a process that runs it applies erasures to them. After a deployment,
// nobody does, so an erasure drops them. A process that still runs such a version finds no tables, and builds them
// again.
//
// The name of a place has only the start of the view's name, which `orders` shares with `orders_by_day`. So the id of
// each build says which view has made it. A crash leaves the remaining places to the next call of `erase`.

import { messageOf } from "../errors.js";
import { retry } from "../http/retries.js";
import { familyOf, readable, titleOf } from "./definition.js";
import type { Definition, Identity } from "./definition.js";
import type { Place } from "./driver.js";
import type { Parts } from "./parts.js";
import { Tables } from "./tables.js";

/** The id of a build that names its view. Tables that were built up to 0.1.15 have a plain UUID instead. */
const OWNED_BUILD = /^([\da-f]{12})-/;
const USUAL_VERSIONS = Array.from({ length: 100 }, (_, version) => version);
/** The hash at the end of a place's name. */
const PLACE_END = /_[\da-f]{24}(\.sqlite)?$/;

/** Tries all places that are not in `kept`, and then throws the first failure. */
export async function dropOtherVersions<Db>(
  parts: Parts<Db>,
  identity: Identity,
  kept: readonly string[],
): Promise<void> {
  const failures: Error[] = [];
  const places = await parts.tables.place.neighbours(identity.viewPrefix, "erasure");
  for (const place of places.filter((other) => !kept.includes(locationOf(other)))) {
    try {
      await dropIfOfView(place, parts, identity);
    } catch (cause) {
      failures.push(new Error(`Dropping ${locationOf(place)} has failed: ${messageOf(cause)}`, { cause }));
    } finally {
      place.close?.();
    }
  }
  if (failures[0]) throw failures[0];
}

async function dropIfOfView<Db>(
  place: Place<Db>,
  { definition, warnings }: Parts<Db>,
  identity: Identity,
): Promise<void> {
  const build = await new Tables(place, definition, identity).buildId();
  if (build !== undefined) {
    const owner = OWNED_BUILD.exec(build)?.[1];
    const isOfView = owner === undefined ? hasNameOfView(place, definition, identity) : owner === identity.owner;
    if (!isOfView && owner === undefined) {
      const fact = `${titleOf(definition)} cannot tell whether ${locationOf(place)} is one of its former versions`;
      const remedy = "If it is, drop it yourself, because it may have erased data.";
      warnings.once(`owner of ${locationOf(place)}`, `${fact}, because a release before 0.2.0 has built it. ${remedy}`);
    }
    if (!isOfView) return;
    await place.transaction("schema", (session) => session.drop());
  }
  // A file without tables needs this too, because an earlier call can have ended between the drop and the scrub.
  await scrub(place, definition.timeoutMs);
  place.removeIfEmpty?.();
}

/** Whether the name of a place has the hash of this view with one of the versions that it is likely to have had. */
function hasNameOfView<Db>(place: Place<Db>, { name, version }: Definition<Db>, { prefix }: Identity): boolean {
  const location = locationOf(place);
  const placeName = location.slice(location.lastIndexOf(prefix));
  const shown = placeName.replace(PLACE_END, "").slice(prefix.length + readable(`${name}_`).length);
  const versions = [version, ...USUAL_VERSIONS, shown, shown.replaceAll("_", "."), shown.replaceAll("_", "-")];
  return versions.some((other) => placeName.startsWith(familyOf(prefix, name, other)));
}

/** Waits until the readers of a file let it be rewritten without the dropped rows. */
async function scrub<Db>(place: Place<Db>, timeoutMs: number): Promise<void> {
  const inUse = new Error("another process keeps reading the file");
  const attempt = async () => {
    if ((await place.scrub?.()) === "postponed") throw inUse;
  };
  await retry(attempt, { timeoutMs, mayRepeat: (error) => error === inUse });
}

/** The path of a file, or the name of a schema. */
export function locationOf<Db>({ location }: Place<Db>): string {
  return "file" in location ? location.file : location.schema;
}
