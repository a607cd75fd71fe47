// Changes how reads are answered: with short pages, or one read at a time.

/** Returns the request with a limit for each of its reads. */
export function withShortPages(url: string, init: RequestInit, limit: number): [string, RequestInit] {
  const target = new URL(url);
  const { pathname, searchParams } = target;
  if (init.method === "GET" && pathname.endsWith("/events")) {
    searchParams.set("limit", String(Math.min(limit, Number(searchParams.get("limit") ?? limit))));
    return [target.href.replaceAll("+", "%20"), init];
  }
  if (!pathname.endsWith("/events/query")) return [url, init];
  const reads: object[] = JSON.parse(String(init.body)).reads;
  return [url, { ...init, body: JSON.stringify({ reads: reads.map((read) => ({ ...read, limit })) }) }];
}

/** Answers a request with several reads so that the client sends each alone. Something can then happen between them. */
export function sendAlone(body: unknown): Response | undefined {
  if (!String(body).startsWith('{"reads":')) return undefined;
  return Response.json({ pages: JSON.parse(String(body)).reads.map(() => null) });
}
