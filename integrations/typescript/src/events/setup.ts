// Creates a stream and its basin, and warns about its retention.

import { hasWarning } from "../common/warnings.js";
import { hasCode } from "../errors.js";
import type { Client } from "./client.js";
import { FEED_NAME } from "./feed.js";
import type { Page } from "./pages.js";

export const FOREVER = { retention_policy: { infinite: {} } };
/** The retention of a stream for which nobody has chosen one. */
const BUILT_IN_RETENTION_SECS = 604_800;
/** The codes for a stream that is missing, or that the token may not read. */
const UNREADABLE = ["basin_not_found", "stream_not_found", "permission_denied"];

export async function setUp(client: Client): Promise<void> {
  try {
    await create(client);
    await checkRetention(client);
  } catch (error) {
    if (!hasCode(error, "permission_denied") || !(await isReadable(client))) throw error;
  }
}

/** Says how the stream of a client gets its index. */
export function remedyWithoutIndex({ options, path }: Client): string {
  return `Start one with ${options.stream === FEED_NAME ? "setUp, or with " : ""}PUT /v1/${path}/index.`;
}

async function create({ connection, options: { basin, stream } }: Client): Promise<void> {
  const post = (path: string, body: object, parameters = {}) =>
    connection.call({ path, parameters, body: JSON.stringify(body) }).catch((error: unknown) => {
      if (!hasCode(error, "resource_already_exists")) throw error;
    });
  await post("basins", { basin, config: { default_stream_config: FOREVER } }).catch((error: unknown) => {
    // The token may be for the streams of a basin that exists.
    if (!hasCode(error, "permission_denied")) throw error;
  });
  await post("streams", { stream, config: FOREVER }, { basin });
}

async function checkRetention(client: Client): Promise<void> {
  const { connection, options, path, warnings } = client;
  const request = { path, parameters: { basin: options.basin } };
  const { age } = (await connection.call<{ retention_policy: { age?: number } }>(request)).body.retention_policy;
  if (!age || (age === BUILT_IN_RETENTION_SECS && (await awaitsFirstEvent(client)))) return;
  const fact = `The stream ${JSON.stringify(options.stream)} deletes events after ${age} seconds`;
  warnings.once("retention", `${fact}: set its retention_policy to {"infinite":{}}.`);
}

export async function isReadable(client: Client): Promise<boolean> {
  try {
    await firstPage(client);
    return true;
  } catch (error) {
    if (UNREADABLE.some((code) => hasCode(error, code))) return false;
    throw error;
  }
}

/**
 * Whether the stream is empty. Its first event then makes the retention infinite, unless somebody
 * has chosen it. In that case, the answer to that append has the warning.
 */
async function awaitsFirstEvent(client: Client): Promise<boolean> {
  // A token that sets streams up need not be allowed to read them.
  const page = await firstPage(client).catch(() => undefined);
  return page?.head === null && hasWarning(page, "events_expire");
}

async function firstPage({ connection, options, path }: Client): Promise<Page> {
  const request = { path: `${path}/events`, parameters: { basin: options.basin, limit: 1 }, expects: "events" };
  return (await connection.call<Page>(request)).body;
}
