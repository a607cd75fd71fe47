// Asks Leat for a link that reads only the events of a query.

import type { Link, LinkOptions, Query } from "../common/types.js";
import { checkArray, checkOptions, checkWholeNumber, LeatError } from "../errors.js";
import type { Client } from "./client.js";
import { matchesWholeStream, queryOfLink } from "./queries.js";

export async function createLink(client: Client, query: Query, options: LinkOptions): Promise<Link> {
  const { connection, declarations } = client;
  checkArray(query, "The query of a link");
  checkOptions("link", options, ["expiresIn", "signal"]);
  // JSON turns NaN into null, which would mean an hour.
  checkWholeNumber("expiresIn", options.expiresIn, 0);
  if (matchesWholeStream(query)) {
    throw new TypeError("Each item in the query of a link needs a type or a tag, or the link would read all events.");
  }
  const { url, basin, stream } = client.options;
  // A reader of a feed needs access to all streams. The query still limits the events.
  const isFeed = await client.reader.isFeed({ signal: options.signal });
  const streams = isFeed ? { prefix: "" } : { stream };
  const body = JSON.stringify({ basin, ...streams, query: declarations.expand(query), expires_in: options.expiresIn });
  const answer = await connection
    .call<{ link: string; expires_at: string }>({ path: "links", body, expects: "link", signal: options.signal })
    .catch((error: unknown) => {
      throw declarations.explainDenial(error, query);
    });
  const { link, expires_at } = answer.body;
  if (!queryOfLink(link)) {
    throw new LeatError(
      "not_supported",
      "Leat has signed a link that is not limited to the query, so it would read all events.",
    );
  }
  return { url, basin, stream, link, expiresAt: expires_at };
}
