// Forms that create and configure basins, buckets and streams.

import { call, checkPath, defaultRetention, details, inBasin, own } from "./api.js"
import { check, dialog, field, h, kept, onThisPage, select, toast } from "./dom.js"
import { saveRetention } from "./losses.js"
import { change } from "./outcome.js"

const UNITS = [["1", "seconds"], ["60", "minutes"], ["3600", "hours"], ["86400", "days"]]

/** A length of time: a number and its unit. The form data has the seconds under `name`, and nothing if it is empty. */
export function span(name, secs, label, hint, usualUnit = "86400") {
  const unit = UNITS.findLast(([length]) => secs && secs % Number(length) === 0)?.[0] ?? usualUnit
  const number = h("input", { type: "number", min: 0, name, value: secs ? secs / Number(unit) : "", "aria-label": label })
  const units = select(UNITS, { name: `${name}-unit`, value: unit, "aria-label": `Unit of ${label}` })
  return h("div", { class: "field" }, h("span", {}, label), h("div", { class: "pair" }, number, units), hint && h("small", {}, hint))
}

export const seconds = (data, name) =>
  data.get(name) === "" ? undefined : Number(data.get(name)) * Number(data.get(`${name}-unit`))

const CHOICES = {
  storage: [["standard", "standard: lower cost"], ["express", "express: lower latency"]],
  mode: [
    ["client-prefer", "from the client, or the arrival time"],
    ["client-require", "from the client, required"],
    ["arrival", "arrival time"],
  ],
}

/** Fields for a retention policy. With `inherits`, the default as text, it may be left unset. */
export function retentionFields(retention, inherits, infinite = "for ever, as an event store needs") {
  const kind = retention ? (retention.age === undefined ? "infinite" : "age") : ""
  const age = span("age", retention?.age ?? 604_800, "Delete records after")
  const kinds = select(
    [...(inherits ? [["", `${inherits} (default)`]] : []), ["age", "for a time"], ["infinite", infinite]],
    { name: "retention", value: kind, onchange: () => show() },
  )
  const show = () => {
    age.hidden = kinds.value !== "age"
    // The browser would also validate a hidden field.
    age.querySelector("input").disabled = age.hidden
  }
  show()
  return [field("Retention", kinds, "Records that outlive this time are deleted. For an event store, choose “for ever”."), age]
}

/** The retention policy in a form, if it is set. */
export function retentionPolicy(data) {
  const kind = data.get("retention")
  const age = seconds(data, "age")
  if (kind === "age" && !age) throw new Error("Enter how long records are kept.")
  return kind === "age" ? { age } : kind === "infinite" ? { infinite: {} } : undefined
}

/** Fields for the configuration of a stream. With `inherits`, the default retention as text, settings may be left unset. */
const streamFields = (config, inherits) => [retentionFields(config.retention_policy, inherits), otherFields(config, inherits)]

/** Fields for all settings of a stream but its retention. */
function otherFields(config, inherits) {
  const options = (name) => (inherits ? [["", "default"], ...CHOICES[name]] : CHOICES[name])
  return [
    field("Storage class", select(options("storage"), { name: "storage", value: config.storage_class ?? "" })),
    h(
      "details",
      {},
      h("summary", {}, "More settings"),
      field("Timestamps", select(options("mode"), { name: "mode", value: config.timestamping?.mode ?? "" })),
      check("Timestamps may lie in the future", { name: "uncapped", checked: config.timestamping?.uncapped }),
      span("empty", config.delete_on_empty?.min_age_secs, "Delete the stream when it was empty for", "Leave it empty to keep the stream. A stream with a subscription always stays."),
    ),
  ]
}

/**
 * The configuration in a form. What is not set is left out when something is `created`, `null` in the `defaults` of a basin,
 * and switched off when a stream is `changed`.
 */
function streamConfig(data, use) {
  const unset = use === "created" ? undefined : null
  const empty = seconds(data, "empty") ?? (use === "changed" ? 0 : unset)
  const uncapped = data.has("uncapped") || (use === "changed" ? false : unset)
  return {
    storage_class: data.get("storage") || unset,
    retention_policy: retentionPolicy(data) ?? unset,
    timestamping: { mode: data.get("mode") || unset, uncapped },
    delete_on_empty: empty === undefined ? undefined : { min_age_secs: empty },
  }
}

const isObject = (value) => typeof value === "object" && value !== null

/**
 * The fields of `after` that differ from `before`, or nothing if none does. A form sends only those, because the others
 * may have changed on the server, or be defaults that must not become choices.
 */
export function changes(before, after) {
  if (!isObject(before) || !isObject(after)) return before === after ? undefined : after
  const fields = Object.entries(after).map(([name, value]) => [name, changes(before[name], value)])
  return fields.some(([, value]) => value !== undefined) ? Object.fromEntries(fields) : undefined
}

export const UNCHANGED = "Nothing was saved, because you have changed nothing."

const NAME = { autocomplete: "off", spellcheck: "false", required: true, name: "name" }

/** A random text, with which a repeated request takes effect only once. */
export const randomId = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("")

/** A random token, with which a repeated request creates nothing twice. */
const once = () => ({ "s2-request-token": randomId() })

export function createBasin(done) {
  const name = h("input", { ...NAME, minlength: 8, maxlength: 48, pattern: "[a-z0-9][a-z0-9\\-]*[a-z0-9]" })
  const headers = once()
  return dialog(
    "Create a basin",
    [
      field("Name", name, "8 to 48 lowercase letters, digits and hyphens"),
      retentionFields(undefined, kept()),
      basinChecks({}),
      h("details", {}, h("summary", {}, "Other defaults for its streams"), otherFields({}, kept())),
    ],
    {
      label: "Create",
      async submit(data) {
        const config = { ...basinFlags(data), default_stream_config: streamConfig(data, "created") }
        await change("POST", "v1/basins", { json: { basin: name.value, config }, headers })
        done(name.value)
      },
    },
  )
}

const CIPHERS = [["", "no"], ["aegis-256", "with AEGIS-256"], ["aes-256-gcm", "with AES-256-GCM"]]

const basinChecks = (config) => [
  check("Create missing streams when something is appended", { name: "on-append", checked: config.create_stream_on_append }),
  check("Create missing streams when they are read", { name: "on-read", checked: config.create_stream_on_read }),
  field("Encrypt new streams", select(CIPHERS, { name: "cipher", value: config.stream_cipher ?? "" }), "Clients send a key with each append and read. Nobody can read the records without it."),
]

const basinFlags = (data) => ({
  stream_cipher: data.get("cipher") || null,
  create_stream_on_append: data.has("on-append"),
  create_stream_on_read: data.has("on-read"),
})

export async function configureBasin(basin) {
  const path = `v1/basins/${encodeURIComponent(basin)}`
  const config = await onThisPage(call("GET", path))
  return dialog(
    "Configure the basin",
    [basinChecks(config), h("h3", {}, "Defaults for new streams"), streamFields(config.default_stream_config ?? {}, kept())],
    {
      async submit(data, initial) {
        const settings = (data) => ({ ...basinFlags(data), default_stream_config: streamConfig(data, "defaults") })
        const json = changes(settings(initial), settings(data))
        if (!json) return toast(UNCHANGED)
        await change("PATCH", path, { json })
        toast("Saved. Existing streams keep their configuration; the command “leat retention” changes the retention of all.")
      },
    },
  )
}

export function createBucket(done) {
  const name = h("input", { ...NAME, minlength: 4, maxlength: 64, pattern: "[a-z0-9_\\-]+" })
  return dialog("Create a bucket", field("Name", name, "4 to 64 lowercase letters, digits, hyphens and underscores"), {
    label: "Create",
    async submit() {
      await change("PUT", `ds/${encodeURIComponent(name.value)}`)
      done(name.value)
    },
  })
}

export function createStream(kind, container, done) {
  const name = h("input", { ...NAME, maxlength: 512 })
  const create = kind === "basins" ? createS2 : createDurable
  return create(container, name, (stream) => done({ kind, container, name: stream }))
}

async function createS2(container, name, done) {
  // A token may permit to create streams, but not to read the configuration of their basin.
  const inherited = await onThisPage(defaultRetention(container).then(kept, () => "as set for the basin"))
  const headers = { ...inBasin({ container }), ...once() }
  return dialog("Create a stream", [field("Name", name, "Any text, for example order-42 or orders/42"), streamFields({}, inherited)], {
    label: "Create",
    async submit(data) {
      checkPath(own({ kind: "basins", container, name: name.value }))
      const json = { stream: name.value, config: streamConfig(data, "created") }
      await change("POST", "v1/streams", { json, headers })
      done(name.value)
    },
  })
}

const createDurable = (container, name, done) => {
  const types = ["application/json", "text/plain; charset=utf-8", "application/octet-stream"]
  const list = h("datalist", { id: "types" }, types.map((value) => h("option", { value })))
  return dialog(
    "Create a stream",
    [
      field("Name", name),
      field("Content type", h("input", { name: "type", value: types[0], list: "types", required: true }), "In JSON streams, each element of an array is a message."),
      list,
      span("ttl", undefined, "Time to live (TTL)", "The stream is deleted when it was not used for this long. Leave it empty to keep the stream."),
    ],
    {
      label: "Create",
      async submit(data) {
        const ttl = seconds(data, "ttl")
        const headers = { "content-type": data.get("type"), "if-none-match": "*", ...(ttl ? { "stream-ttl": String(ttl) } : {}) }
        await change("PUT", own({ kind: "buckets", container, name: name.value }), { headers }).catch((error) => {
          throw error.status === 412 ? new Error("A stream with this name exists already.") : error
        })
        done(name.value)
      },
    },
  )
}

export async function configureStream(stream, done) {
  const load = async () => (await call("GET", details(stream))).config
  dialog("Configure the stream", streamFields(await onThisPage(load())), {
    async submit(data, initial) {
      const json = changes(streamConfig(initial, "changed"), streamConfig(data, "changed"))
      if (!json) return toast(UNCHANGED)
      const save = async () => {
        await change("PATCH", own(stream), { json, headers: inBasin(stream) })
        toast("Saved")
        done()
      }
      if (!json.retention_policy) return save()
      return saveRetention(stream, { loadCurrent: load, wanted: json }, save)
    },
  })
}
