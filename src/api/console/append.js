// Forms that append to a stream, trim it and fence it.

import { Failure, call, head, inBasin, isDurable, isTemporary, own, parse, readEvents, send, withKey } from "./api.js"
import { button, check, count, dialog, field, h, onThisPage, select, toast, visible } from "./dom.js"
import { randomId } from "./forms.js"
import { followersOf } from "./losses.js"
import { change, isIndefinite, outcomeOf } from "./outcome.js"
import { checkProtection } from "./protection.js"
import { parseJson, parseNames } from "./query.js"
import { base64Of, encode } from "./record.js"
import { eventsBody, showAppend, showEventAppend } from "./snippets.js"
import { DueTime } from "./timers.js"
import { checkVersion, metadataOf } from "./versions.js"

const plain = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" }

/** Range of the new records, for a message. */
const range = (start, end) => (end - start === 1 ? `record ${start}` : `records ${start} to ${end - 1}`)

const LOOK_FIRST = "Look at the stream before you retry."

const UNKNOWN = "It is unknown whether this was stored."

/** Whether each record needs a timestamp. Without the details, that is unknown. */
const needsTimestamps = (found) => found && found.config.timestamping?.mode === "client-require"

/** Sends the text of an append of events. Yields the first position, whether an earlier request has stored them, and the server's warning. */
async function appendEvents(stream, body) {
  const response = await send("POST", `${own(stream)}/events`, { body, headers: { ...inBasin(stream), "content-type": "application/json" } })
  const { first, warning } = parse(await response.text())
  // A function that ends early can leave an error of its platform, with the status 200.
  if (first === undefined) throw new Failure(0, "The response names no position.")
  return { first, warning, isRepeat: response.headers.get("leat-repeat") === "true" }
}

/** Opens the dialog for appends. It begins with the form of the `kind` `event` or `record`. `done` gets a message. */
export function appendTo(stream, { found, key, kind }, done) {
  if (isDurable(stream)) return appendMessages(stream, found, done)
  const forms = { event: eventForm(stream, found), record: recordForm(stream, found, key) }
  // The server cannot see the types and tags of an encrypted stream, and refuses its events.
  const isEncrypted = Boolean(key || found?.cipher)
  // The events API cannot send a timestamp.
  const takesEvents = !isEncrypted && !needsTimestamps(found)
  const place = h("div", { class: "fields" })
  const show = () => place.replaceChildren(...forms[choice.value].content.filter(Boolean))
  const kinds = [["event", "An event with a type and tags"], ["record", "Plain records"]]
  const choice = select(kinds, { value: takesEvents ? kind : "record", "aria-label": "What to append", onchange: show })
  show()
  const copyAs = () => {
    const form = box.querySelector("form")
    if (!form.reportValidity()) return
    const { input, showPrograms } = forms[choice.value]
    let given
    try {
      given = input(new FormData(form))
    } catch {
      // The same check fails again before anything is sent, and the dialog shows its message.
      form.requestSubmit()
      return
    }
    showPrograms(given)
  }
  async function submit(data) {
    const { input, verify, send, repeatAdvice } = forms[choice.value]
    const given = input(data)
    await verify?.(given)
    done(await outcomeOf(send(given), `${UNKNOWN} ${repeatAdvice}`))
  }
  const box = dialog("Append", [takesEvents && choice, place], { label: "Append", extra: button("Copy as…", copyAs), submit })
  place.querySelector("input, textarea").focus()
}

/** The last event alone may be erased, or from an earlier version of the application. */
const SAMPLE_EVENTS = 10

/** The newest events of a type, with which the form compares a new one. */
async function newestOfType(stream, type) {
  try {
    const { events } = await readEvents({ stream }, [{ types: [type] }], { backwards: true, limit: SAMPLE_EVENTS })
    return events.map((text) => JSON.parse(text))
  } catch (error) {
    // A token may permit only appends, and the stream may not exist yet.
    if (!isTemporary(error)) return []
    throw new Error(`Nothing was sent, because the newest events of this type could not be read. The cause: ${error.message}`, { cause: error })
  }
}

function eventForm(stream, found) {
  const dueTime = new DueTime()
  // The data stays a text, so that no number is rounded.
  const input = (form) => {
    const data = form.get("data").trim()
    if (data !== "") parseJson(data, "The data")
    return { type: form.get("type").trim(), tags: parseNames(form.get("tags")), id: form.get("id"), data, metadata: metadataOf(form.get("version")), dueAt: dueTime.value() }
  }
  /** The bodies that were sent without a definite response. */
  const mayBeStored = new Set()
  const madeId = randomId()
  const expires = found?.config.retention_policy.age !== undefined
  return {
    content: [
      field("Type", h("input", { name: "type", required: true, placeholder: "paid", oninput: () => dueTime.resetConsent(), ...plain })),
      field("Tags", h("input", { name: "tags", placeholder: "order:42 customer:7", ...plain }), "A tag with spaces or commas needs double quotes."),
      field("Data as JSON", h("textarea", { name: "data", rows: 5, placeholder: '{"cents": 900}', class: "code", ...plain })),
      ...dueTime.content,
      field("Version", h("input", { name: "version", type: "number", min: 1, max: 1_000_000, placeholder: "1" }), "Clients upcast the data from this version."),
      field("Id", h("input", { name: "id", required: true, value: madeId, ...plain }), "The idempotency key: an event with this id is stored only once, however often you retry."),
      expires && h("p", { class: "soft" }, "With its first event, a stream keeps everything for ever, unless somebody has chosen a retention for it or its basin."),
    ],
    repeatAdvice: "Press “Append” to retry: with the same id, the event is stored only once.",
    input,
    async verify(event) {
      const newest = await newestOfType(stream, event.type)
      checkVersion(event, newest)
      dueTime.verify(newest)
    },
    showPrograms: (event) => showEventAppend(stream, event),
    async send(event) {
      const body = eventsBody(event)
      const { first, isRepeat, warning } = await appendEvents(stream, body).catch((error) => {
        // An earlier attempt has stored the event, and it was erased before this retry. A typed id can be from an earlier append.
        if (error.body?.reason === "erased" && mayBeStored.has(body)) {
          if (event.id === madeId) return { first: error.body.position, isRepeat: true, warning: undefined }
          throw new Failure(409, `It is unknown whether the event was stored: the erased event ${error.body.position} has its id. To store the data again, use a new id.`)
        }
        if (isIndefinite(error)) mayBeStored.add(body)
        throw error
      })
      // A toast could disappear before it is read.
      if (warning) dialog(`Warning about event ${first}`, h("p", { class: "notice" }, warning), { close: "Close" })
      return isRepeat ? `This was already stored as event ${first}` : `Appended event ${first}`
    },
  }
}

const bodies = (data) => (data.has("lines") ? data.get("body").split("\n").filter((line) => line !== "") : [data.get("body")])

const body = () => h("textarea", { name: "body", rows: 6, spellcheck: "false", class: "code" })
const lines = () => check("Each line is a record of its own", { name: "lines" })

/** The field for the timestamp of new records, if the stream may require one. */
function timestampField(found) {
  if (needsTimestamps(found) === false) return null
  const last = found?.tail.seq_num > 0 ? ` The last record has ${found.tail.timestamp}.` : ""
  const need = found ? `This stream requires one.${last}` : "Only for a stream that requires one."
  const input = h("input", { name: "timestamp", inputmode: "numeric", pattern: "\\d+", title: "A whole number", required: Boolean(found), ...plain })
  return field("Timestamp", input, `${need} In milliseconds since 1970, it is now ${Date.now()}. No later record can have a lower one.`)
}

/** Digits as a number of JSON, which may be too large for a number of JavaScript. */
const exactly = (digits) => (Number.isSafeInteger(Number(digits)) ? Number(digits) : JSON.rawJSON(String(BigInt(digits))))

function recordForm(stream, found, key) {
  const input = (data) => {
    const headers = data.get("headers").split("\n").filter((line) => line.trim() !== "").map((line) => {
      const at = line.indexOf(":")
      if (at < 1) throw new Error(`Write each header as “name: value”, not “${line}”.`)
      return [line.slice(0, at).trim(), line.slice(at + 1).trim()]
    })
    const timestamp = data.get("timestamp") ? exactly(data.get("timestamp")) : undefined
    const records = bodies(data).map((text) => ({ body: text, ...(headers.length ? { headers } : {}), timestamp }))
    if (records.length === 0) throw new Error("Enter at least one line.")
    const match = data.get("match")
    return {
      records,
      ...(match === "" ? {} : { match_seq_num: Number(match) }),
      ...(data.get("fence") === "" ? {} : { fencing_token: data.get("fence") }),
    }
  }
  const content = [
    field("Body", body()),
    lines(),
    timestampField(found),
    h("details", {}, h("summary", {}, "Headers"), field("One per line, as name: value", h("textarea", { name: "headers", rows: 3, ...plain, class: "code" }))),
    h(
      "details",
      { open: Boolean(found?.fencing_token) },
      h("summary", {}, "Conditions"),
      field("Only if the next sequence number is", h("input", { name: "match", type: "number", min: 0, placeholder: found ? String(found.tail.seq_num) : "" })),
      field("Only if the fencing token is", h("input", { name: "fence", maxlength: 36, value: found?.fencing_token ?? "", ...plain })),
    ),
  ]
  return {
    content,
    repeatAdvice: LOOK_FIRST,
    input,
    showPrograms: (json) => showAppend(stream, json, Boolean(found?.cipher)),
    async send(json) {
      const headers = { ...inBasin(stream), ...withKey(key) }
      const { start, end } = await call("POST", `${own(stream)}/records`, { json, headers })
      return `Appended ${range(start.seq_num, end.seq_num)}`
    },
  }
}

/** The messages of one request are stored together. Only JSON streams can take several at once. */
function appendMessages(stream, found, done) {
  const type = found?.durable.content_type ?? "application/json"
  const isJson = /^application\/json/i.test(type)
  const fields = [
    field(isJson ? "JSON: a value, or an array of messages" : `Message of type ${type}`, body()),
    isJson && lines(),
    h("details", {}, h("summary", {}, "Conditions"), field("Only if the next message is number", h("input", { name: "match", type: "number", min: 0, placeholder: found ? String(found.tail.seq_num) : "" }))),
  ]
  dialog("Append", fields, {
    label: "Append",
    async submit(data) {
      const texts = bodies(data)
      if (isJson) for (const text of texts.filter(Boolean)) parseJson(text, "The message")
      const content = data.has("lines") ? `[${texts.join(",")}]` : texts[0]
      if (content === "" || (isJson && /^\s*\[\s*\]\s*$/.test(content))) throw new Error("Enter at least one message.")
      const headers = { "content-type": type }
      if (data.get("match") !== "") {
        const state = await head("HEAD", own(stream))
        const next = parseInt(state.get("stream-next-offset"), 16)
        if (next !== Number(data.get("match"))) throw new Failure(412, `Nothing was stored: the next message is number ${count(next)}.`)
        headers["if-match"] = state.get("etag")
      }
      const sent = head("POST", own(stream), { headers, body: content })
      const answer = await outcomeOf(sent, `${UNKNOWN} ${LOOK_FIRST}`)
      done(`Appended up to message ${parseInt(answer.get("stream-next-offset"), 16) - 1}`)
    },
  })
}

/** Appends a command: a record whose only header has an empty name. */
async function command(stream, { found, key }, name, value) {
  // The server raises 0 to the last timestamp. The present time would raise a stream of counters for good.
  const timestamp = needsTimestamps(found) === false ? undefined : 0
  const records = [{ headers: [["", btoa(name)]], body: value, timestamp }]
  const headers = { ...inBasin(stream), ...withKey(key), "s2-format": "base64" }
  await change("POST", `${own(stream)}/records`, { json: { records, fencing_token: found?.fencing_token || undefined }, headers })
}

/** Asks where to trim. `start` says where the records begin, and is known if the details are. */
export async function trim(stream, { found, start, key }, done) {
  const [followers] = await onThisPage(Promise.all([followersOf(stream), checkProtection(stream, "trim")]))
  const losses = h("div", { class: "fields" })
  const showLosses = () => {
    // A trim that removes no record costs nobody an event.
    losses.replaceChildren(...(to.valueAsNumber > (start?.first ?? 0) ? followers.notesOn(to.valueAsNumber) : []))
    losses.hidden = !losses.hasChildNodes()
  }
  const to = h("input", { type: "number", min: 0, max: found?.tail.seq_num ?? Number.MAX_SAFE_INTEGER, required: true, value: start?.first, oninput: showLosses })
  showLosses()
  const stored = () => (start.first >= found.tail.seq_num ? "no records" : `${start.isExact ? "" : "at most "}the records ${start.first} to ${found.tail.seq_num - 1}`)
  const content = [
    h("p", {}, `Deletes the records of “${visible(stream.name)}” before a sequence number. Readers stop seeing them after ten seconds. You cannot undo this.`),
    field("First record to keep", to, start && `The stream has ${stored()}.`),
    losses,
  ]
  dialog("Trim the stream", content, {
    label: "Trim",
    kind: "danger",
    async submit() {
      const first = to.valueAsNumber
      const bytes = new DataView(new ArrayBuffer(8))
      bytes.setBigUint64(0, BigInt(first))
      await command(stream, { found, key }, "trim", base64Of(new Uint8Array(bytes.buffer)))
      toast(`Trimmed. The records before ${first} disappear within half a minute.`)
      done()
    },
  })
}

export function fence(stream, found, key, done) {
  const current = found?.fencing_token ?? ""
  const token = h("input", { maxlength: 36, ...plain })
  const content = [
    h("p", {}, "From now on, appends that name another fencing token are refused. This way, a new writer excludes an old one."),
    current !== "" && h("p", {}, "The current token is ", h("code", {}, current), "."),
    field("New fencing token", token, "At most 36 bytes. Leave it empty to remove the token."),
  ]
  dialog("Fence the stream", content, {
    label: "Set the token",
    async submit() {
      await command(stream, { found, key }, "fence", encode(token.value))
      done()
    },
  })
}
