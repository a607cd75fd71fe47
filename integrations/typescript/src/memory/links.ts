// The links that a store in memory has issued, and what they permit.

import { toBase64Url, utf8 } from "../common/bytes.js";
import type { Query, QueryItem } from "../common/types.js";
import { checkRange, fieldsOf, invalid, namesStream, parseQuery, Refusal, required } from "./checks.js";
import { randomId } from "./log.js";

const LIFETIME_SECS = 3_600;
const LIFETIME_SECS_MAX = 30 * 86_400;

type Asked = { basin: string; stream: string; query: Query };
type Claims = { events: { basin: string; stream?: string; prefix?: string; query: Query }; exp: number };

export class Links {
  readonly #issued = new Map<string, Claims>();

  /** A link has the claims of a real one. The store remembers it, so it needs no signature. */
  issue(body: unknown, nowMs: number): object {
    const { basin, stream, prefix, query, expires_in } = fieldsOf(body, {
      basin: "text",
      stream: "text",
      prefix: "text",
      query: "list",
      expires_in: "number",
    });
    checkRange("`expires_in`", expires_in, 1, LIFETIME_SECS_MAX);
    const events = {
      basin: required(basin, "basin"),
      ...(prefix === undefined ? { stream: required(stream, "stream") } : { prefix }),
      query: parseQuery(required(query, "query")),
    };
    if (namesStream(events.query)) throw invalid("the items in the query of a link cannot name a `stream`");
    const claims = { events, exp: Math.floor(nowMs / 1_000) + (expires_in ?? LIFETIME_SECS) };
    const link = `memory.${toBase64Url(utf8(JSON.stringify(claims)))}.${randomId()}`;
    this.#issued.set(link, claims);
    return { link, expires_at: new Date(1_000 * claims.exp).toISOString() };
  }

  /** The query with which a link reads, if it asks for these events. */
  permit(link: string, asked: Asked, nowMs: number): Query {
    const claims = this.#issued.get(link);
    if (!claims || nowMs >= 1_000 * claims.exp) {
      throw new Refusal(401, "authn", "the link is not valid, or has expired");
    }
    const { basin, stream = asked.stream, prefix = "", query } = claims.events;
    const isPermitted = asked.query.every((item) => query.some((permitted) => liesWithin(item, permitted)));
    if (basin !== asked.basin || stream !== asked.stream || !stream.startsWith(prefix) || !isPermitted) {
      throw new Refusal(
        403,
        "permission_denied",
        `the link permits only the query ${JSON.stringify(query)} in the stream \`${stream}\``,
      );
    }
    return asked.query.length > 0 ? asked.query : query;
  }
}

function liesWithin({ types = [], tags = [] }: QueryItem, permitted: QueryItem): boolean {
  const hasTags = (permitted.tags ?? []).every((tag) => tags.includes(tag));
  const hasTypes =
    !permitted.types?.length || (types.length > 0 && types.every((type) => permitted.types?.includes(type)));
  return hasTags && hasTypes;
}
