// Programs that do what is on screen: for curl, TypeScript and Python.

import { base, call, hasToken, inBasin, isDurable, own } from "./api.js"
import { button, copy, dialog, h, toast } from "./dom.js"
import { parseQuery } from "./query.js"
import { encode } from "./record.js"

const LANGUAGES = [["curl", "curl"], ["typescript", "TypeScript"], ["python", "Python"]]

/** Shows programs, one per language. */
function show(title, programs) {
  const code = h("pre", { class: "code", tabindex: 0 })
  const tabs = LANGUAGES.map(([name, label]) => {
    const tab = button(label, () => choose(name), "", { role: "tab", "data-name": name })
    return tab
  })
  let chosen = localStorage.getItem("leat-language") ?? "curl"
  function choose(name) {
    chosen = name
    localStorage.setItem("leat-language", name)
    for (const tab of tabs) tab.setAttribute("aria-selected", String(tab.dataset.name === name))
    code.textContent = programs[name]
  }
  choose(chosen)
  const variables = [programs.curl.includes("$LEAT_TOKEN") && "LEAT_TOKEN to your token", programs.curl.includes("$LEAT_KEY") && "LEAT_KEY to the key"].filter(Boolean)
  const note = variables.length > 0 && h("p", { class: "soft" }, `First set ${variables.join(" and ")}.`)
  const list = h("div", { role: "tablist", class: "tabs", "aria-label": "Language" }, tabs)
  dialog(title, [list, code, note], { close: "Close", extra: button("Copy", () => copy(code.textContent), "main") })
}

const quote = (text) => `'${text.replaceAll("'", `'\\''`)}'`
const json = JSON.stringify
const address = base.href.replace(/\/$/, "")

/** A request for curl. */
function curl(path, { headers = {}, query = {}, body, isEncrypted } = {}) {
  const url = new URL(path, base)
  for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value)
  const parts = [`curl ${quote(url.href)}`]
  if (hasToken()) parts.push(`-H "authorization: Bearer $LEAT_TOKEN"`)
  if (isEncrypted) parts.push(`-H "s2-encryption-key: $LEAT_KEY"`)
  for (const [name, value] of Object.entries(headers)) parts.push(`-H ${quote(`${name}: ${value}`)}`)
  if (body !== undefined) parts.push(`-d ${quote(body)}`)
  return parts.join(" \\\n  ")
}

// The SDKs need some token, even if the server does not.
const typescript = (imports, lines) => `import { ${imports} } from "@s2-dev/streamstore";

const endpoint = ${json(address)};
const s2 = new S2({
  accessToken: ${hasToken() ? "String(process.env.LEAT_TOKEN)" : `"unused"`},
  endpoints: { account: endpoint, basin: endpoint },
});
${lines}
`

const python = (imports, lines) => `import asyncio${hasToken() || lines.includes("os.environ") ? "\nimport os" : ""}

from s2_sdk import S2, Endpoints${imports}


async def main():
    endpoint = ${json(address)}
    token = ${hasToken() ? `os.environ["LEAT_TOKEN"]` : `"unused"`}
    async with S2(token, endpoints=Endpoints(endpoint, endpoint)) as s2:
${lines.replace(/^(?=.)/gm, "        ")}


asyncio.run(main())
`

/** A stream in an SDK, with its key from the environment if it is encrypted. */
const handle = {
  typescript: ({ container, name }, isEncrypted) =>
    `s2.basin(${json(container)}).stream(${json(name)}${isEncrypted ? ", { encryptionKey: String(process.env.LEAT_KEY) }" : ""})`,
  python: ({ container, name }, isEncrypted) =>
    `s2.basin(${json(container)}).stream(${json(name)}${isEncrypted ? `, encryption_key=os.environ["LEAT_KEY"]` : ""})`,
}

const tokenOf = {
  typescript: () => (hasToken() ? "\n  headers: { authorization: `Bearer ${process.env.LEAT_TOKEN}` }," : ""),
  python: () => (hasToken() ? `headers = {"authorization": f"Bearer {os.environ['LEAT_TOKEN']}"}` : "headers = {}"),
}

/** The streams of a basin or bucket. */
export function showListing(kind, container) {
  const title = "List the streams"
  if (kind === "basins") {
    return show(title, {
      curl: curl("v1/streams", { headers: inBasin({ container }) }),
      typescript: typescript("S2", `
const page = await s2.basin(${json(container)}).streams.list({});
for (const stream of page.streams) console.log(stream.name);`),
      python: python("", `page = await s2.basin(${json(container)}).list_streams()
for stream in page.items:
    print(stream.name)`),
    })
  }
  const path = `ds/${encodeURIComponent(container)}/streams`
  return show(title, fetching(path, { print: "streams" }))
}

/** Plain requests, where no SDK has the operation. */
function fetching(path, { query = {}, print }) {
  const url = new URL(path, base)
  for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value)
  return {
    curl: curl(path, { query }),
    typescript: `const response = await fetch(${json(url.href)}, {${tokenOf.typescript()}
});
const { ${print} } = await response.json();
console.log(${print});
`,
    python: `import json${hasToken() ? "\nimport os" : ""}
from urllib.request import Request, urlopen

${tokenOf.python()}
with urlopen(Request(${json(url.href)}, headers=headers)) as response:
    print(json.load(response)[${json(print)}])
`,
  }
}

/** The records on screen: `from` is `{ seq_num }`, `{ timestamp }` or `{ tail_offset }`. */
export function showRead(stream, from, count, isEncrypted) {
  const title = "Read these records"
  if (isDurable(stream)) return showDurableRead(title, stream, from)
  const [[name, value]] = Object.entries(from)
  const camel = { seq_num: "seqNum", timestamp: "timestamp", tail_offset: "tailOffset" }[name]
  const type = { seq_num: "SeqNum", timestamp: "Timestamp", tail_offset: "TailOffset" }[name]
  const start = name === "timestamp" ? `new Date(${value})` : value
  return show(title, {
    curl: curl(`${own(stream)}/records`, { headers: inBasin(stream), query: { ...from, count }, isEncrypted }),
    typescript: typescript("S2", `
const stream = ${handle.typescript(stream, isEncrypted)};
const batch = await stream.read({
  start: { from: { ${camel}: ${start} } },
  stop: { limits: { count: ${count} } },
});
for (const record of batch.records) console.log(record.seqNum, record.body);
await stream.close();`),
    python: python(`, ReadLimit, ${type}`, `stream = ${handle.python(stream, isEncrypted)}
batch = await stream.read(start=${type}(${value}), limit=ReadLimit(count=${count}))
for record in batch.records:
    print(record.seq_num, record.body)`),
  })
}

async function showDurableRead(title, stream, from) {
  // A time or a distance from the end becomes an offset.
  const at = from.seq_num ?? (await call("GET", `v1/buckets/${encodeURIComponent(stream.container)}/streams/${encodeURIComponent(stream.name)}/records`, { query: { ...from, count: 1, clamp: true, wait: 1 } })).records[0]?.seq_num ?? 0
  const offset = Number(at).toString(16).padStart(16, "0")
  const url = new URL(own(stream), base).href
  show(title, {
    curl: curl(own(stream), { query: { offset } }),
    typescript: `import { stream } from "@durable-streams/client";

const read = await stream({
  url: ${json(url)},
  offset: ${json(offset)},${tokenOf.typescript()}
});
console.log(await read.text());
`,
    python: `${hasToken() ? "import os\n\n" : ""}from durable_streams import stream

${tokenOf.python()}
with stream(${json(url)}, offset=${json(offset)}, headers=headers) as read:
    print(read.read_text())
`,
  })
}

/** Programs with the clients for events. In their lines, the client is called `stream`. */
const withEventClient = {
  typescript: ({ container, name }, options, lines) => {
    const token = hasToken() ? ["accessToken: process.env.LEAT_TOKEN"] : []
    const all = [`url: ${json(address)}`, ...token, `basin: ${json(container)}`, `stream: ${json(name)}`, ...options]
    return `import { EventStream } from "leat-events";

const stream = new EventStream({
${all.map((option) => `  ${option},`).join("\n")}
});
${lines}
`
  },
  python: ({ container, name }, options, lines) => {
    const token = hasToken() ? [`token=os.environ["LEAT_TOKEN"]`] : []
    const modules = [lines.includes("json.loads(") && "import json\n", hasToken() && "import os\n", lines.includes("=datetime.") && "from datetime import datetime\n"].filter(Boolean).join("")
    const classes = ["Cursor", "Event"].filter((name) => lines.includes(`${name}(`))
    return `${modules && `${modules}\n`}from leat_events import ${[...classes, "EventStream"].join(", ")}

stream = EventStream(${[json(address), json(container), json(name), ...token, ...options].join(", ")})
${lines}
`
  },
}

/** How the clients for events read the newest matches, or those from `start` on. */
function clientReads(start, limit) {
  if (!start) return { typescript: `readBackwards(query, { limit: ${limit} })`, python: `read(query, backwards=True, limit=${limit})` }
  const options = [`limit: ${limit}`]
  const given = [`limit=${limit}`]
  if (start.from_time !== undefined) {
    // It is `null` if the address has no valid time.
    const time = json(new Date(start.from_time))
    options.unshift(`fromTime: new Date(${time})`)
    given.unshift(`from_time=datetime.fromisoformat(${time})`)
  } else if (start.after !== undefined) {
    options.unshift(`after: { position: ${start.after}, history: null }`)
    given.unshift(`after=Cursor(${start.after}, None)`)
  }
  return { typescript: `read(query, { ${options.join(", ")} })`, python: `read(query, ${given.join(", ")})` }
}

/** The newest events that match the text of a query, or the first ones from `start` on: `{ from_time }`, `{ after }` or `{}`. */
export function showQuery({ stream, filter = {} }, text, limit, start = undefined) {
  const title = "Read these events"
  let query
  try {
    query = parseQuery(text)
  } catch (error) {
    return toast(error.message, "bad")
  }
  const range = { ...filter, ...(start ?? { backwards: true }), limit }
  const headers = { ...inBasin(stream), "content-type": "application/json" }
  const request = curl(`${own(stream)}/events/query`, { headers, query: range, body: json({ query }) })
  // The clients cannot select the streams of a feed.
  if (filter.prefix || filter.types || query.some((item) => item?.stream)) {
    const plain = fetching(`${own(stream)}/events`, { query: { basin: stream.container, ...range, query: json(query) }, print: "events" })
    return show(title, { ...plain, curl: request })
  }
  const reads = clientReads(start, limit)
  return show(title, {
    curl: request,
    typescript: withEventClient.typescript(stream, [`erased: "deliver"`], `const query = ${json(query)};
const { events } = await stream.${reads.typescript};
for (const event of events) console.log(JSON.stringify(event));`),
    python: withEventClient.python(stream, [`erased="deliver"`], `query = ${json(query)}
for event in stream.${reads.python}.events:
    print(event)`),
  })
}

/** The server takes JSON with this field only as `data_base64`. */
const RESERVED = /"\$serde_json::private::RawValue"\s*:/

/** The body of a request that appends an event. Its `data` is a text of JSON, or empty. */
export function eventsBody({ type, tags, id, data, metadata, dueAt }) {
  const described = metadata ? `,"metadata":${json(metadata)}` : ""
  const due = dueAt ? `,"due_at":${json(dueAt)}` : ""
  const content = RESERVED.test(data) ? `,"data_base64":${json(encode(data))}` : data && `,"data":${data}`
  return `{"events":[{"type":${json(type)},"tags":${json(tags)},"id":${json(id)}${due}${described}${content}}]}`
}

/** JSON that a program could change if it were a value there: it rounds numbers, takes a field for the prototype, or `null` for no data. */
const FRAGILE = /[\d.]{16}|\d[eE][+-]?\d{3}|__proto__|^null$/

/** An append of an event. */
export function showEventAppend(stream, event) {
  const { type, tags, id, data, metadata, dueAt } = event
  const fields = [`type: ${json(type)}`, `tags: ${json(tags)}`, `id: ${json(id)}`]
  const given = [json(type), json(tags), `id=${json(id)}`]
  if (dueAt) {
    fields.push(`dueAt: ${json(dueAt)}`)
    given.push(`due_at=datetime.fromisoformat(${json(dueAt)})`)
  }
  if (metadata) {
    fields.push(`metadata: ${json(metadata)}`)
    given.push(`metadata=${json(metadata)}`)
  }
  if (FRAGILE.test(data) || RESERVED.test(data)) {
    fields.push(`data_base64: ${json(encode(data))}`)
    given.push(`data=${json(data)}.encode()`)
  } else if (data !== "") {
    fields.push(`data: ${data}`)
    given.push(`data=json.loads(${json(data)})`)
  }
  return show("Append this event", {
    curl: curl(`${own(stream)}/events`, { headers: { ...inBasin(stream), "content-type": "application/json" }, body: eventsBody(event) }),
    typescript: withEventClient.typescript(stream, [], `const { first } = await stream.append([{
${fields.map((field) => `  ${field},`).join("\n")}
}]);
console.log(first);`),
    python: withEventClient.python(stream, [], `event = Event(${given.join(", ")})
print(stream.append([event]).first)`),
  })
}

/** An append: `input` is the body of the request. */
export function showAppend(stream, input, isEncrypted) {
  const bodies = input.records.map(({ body }) => body)
  const { match_seq_num: matched, fencing_token: token } = input
  const conditions = [matched !== undefined && `matchSeqNum: ${matched}`, token !== undefined && `fencingToken: ${json(token)}`].filter(Boolean)
  const required = [matched !== undefined && `match_seq_num=${matched}`, token !== undefined && `fencing_token=${json(token)}`].filter(Boolean)
  const headersOf = (record, pair) => (record.headers?.length ? `, headers${pair}` : "")
  const timestampOf = (record, separator) => (record.timestamp === undefined ? "" : `, timestamp${separator}${json(record.timestamp)}`)
  return show("Append these records", {
    curl: curl(`${own(stream)}/records`, { headers: { ...inBasin(stream), "content-type": "application/json" }, body: json(input), isEncrypted }),
    typescript: typescript("AppendInput, AppendRecord, S2", `
const stream = ${handle.typescript(stream, isEncrypted)};
const ack = await stream.append(AppendInput.create([
${input.records.map((record, at) => `  AppendRecord.string({ body: ${json(bodies[at])}${headersOf(record, `: ${json(record.headers)}`)}${timestampOf(record, ": ")} }),`).join("\n")}
]${conditions.length ? `, { ${conditions.join(", ")} }` : ""}));
console.log(ack.tail.seqNum);
await stream.close();`),
    python: python(", AppendInput, Record", `stream = ${handle.python(stream, isEncrypted)}
records = [
${input.records.map((record, at) => `    Record(body=${json(bodies[at])}.encode()${headersOf(record, `=[${(record.headers ?? []).map(([name, value]) => `(${json(name)}.encode(), ${json(value)}.encode())`).join(", ")}]`)}${timestampOf(record, "=")}),`).join("\n")}
]
ack = await stream.append(AppendInput(records=records${required.map((part) => `, ${part}`).join("")}))
print(ack.tail.seq_num)`),
  })
}
