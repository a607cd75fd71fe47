// Creates elements, dialogs and messages, and formats values.
//
// Data only ever becomes a text node or an attribute. Nothing here parses HTML.

const SVG = "http://www.w3.org/2000/svg"

/** Creates an element. `on…` properties are listeners, `class` and the like attributes; strings become text nodes. */
export function h(tag, properties = {}, ...children) {
  return fill(document.createElement(tag), properties, children)
}

/** Creates an SVG element. */
export function svg(tag, properties = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), properties, children)
}

function fill(element, properties, children) {
  for (const [name, value] of Object.entries(properties)) {
    if (value === undefined || value === null || value === false) continue
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value)
    else if (name === "value") element.value = value
    else element.setAttribute(name, value === true ? "" : value)
  }
  element.append(...children.flat(Infinity).filter((child) => child !== undefined && child !== null && child !== false))
  return element
}

let page = new AbortController()

/** A signal that ends when the page on screen is left. */
export const pageSignal = () => page.signal

/** Closes the dialogs of the page on screen, and stops those that are about to open. */
export function leavePage() {
  page.abort()
  page = new AbortController()
  for (const box of document.querySelectorAll("dialog")) box.close()
}

/** Waits for what a dialog needs. Throws an `AbortError` if the page was left meanwhile. */
export function onThisPage(promise) {
  const signal = pageSignal()
  return Promise.resolve(promise).finally(() => signal.throwIfAborted())
}

/** Makes a listener that ignores events until its action has ended, so that a double click acts once. It shows a failure. */
export function single(action) {
  let isRunning = false
  return async (event) => {
    event.preventDefault()
    if (isRunning) return
    isRunning = true
    try {
      await action()
    } catch (error) {
      if (error.name !== "AbortError") toast(error.message, "bad")
    }
    isRunning = false
  }
}

/** A button. If its action takes time, that must return a promise. */
export const button = (label, action, kind = "", properties = {}) =>
  h("button", { type: "button", class: kind, onclick: single(action), ...properties }, label)

/** An input with its label, and optionally a hint. */
export function field(label, input, hint) {
  const described = hint && h("small", { id: `hint-${(field.count = (field.count ?? 0) + 1)}` }, hint)
  if (described) input.setAttribute("aria-describedby", described.id)
  return h("label", { class: "field" }, h("span", {}, label), input, described)
}

/** A checkbox with its label. */
export const check = (label, properties) =>
  h("label", { class: "check" }, h("input", { type: "checkbox", ...properties }), label)

/** A selection of `[value, label]` pairs. */
export const select = (options, properties = {}) => {
  const element = h("select", properties, options.map(([value, label]) => h("option", { value }, label)))
  if (properties.value !== undefined) element.value = properties.value
  return element
}

/** Shows an element in the corner of the screen. */
export function showMessage(message) {
  const place = document.getElementById("toasts")
  place.append(message)
  // Opening it again brings it before a dialog.
  place.hidePopover()
  place.showPopover()
}

/** A short message that disappears. */
export function toast(text, kind = "") {
  const message = h("p", { class: `toast ${kind}` }, text)
  showMessage(message)
  setTimeout(() => message.remove(), kind === "bad" ? 10_000 : 4_000)
}

export async function copy(text, message = "Copied") {
  try {
    await navigator.clipboard.writeText(text)
  } catch {
    // Pages without TLS have no clipboard, except on localhost.
    const area = h("textarea", { value: text, class: "away" })
    const place = document.querySelector("dialog[open]") ?? document.body
    place.append(area)
    area.select()
    const isCopied = document.execCommand("copy")
    area.remove()
    if (!isCopied) return toast("Nothing was copied, because the browser does not permit it.", "bad")
  }
  toast(message)
}

/**
 * Shows a form in a dialog. `submit` gets the form data, and the data with which the form began. If it throws, the dialog
 * stays open with the message, or another one shows it. It also stays open if `submit` yields `false`. Yields the dialog.
 * @param {string} title
 * @param {unknown} content
 * @param {{ submit?: (data: FormData, initial: FormData) => unknown, label?: string, kind?: string, close?: string, extra?: Node }} options
 */
export function dialog(title, content, { submit, label = "Save", kind = "main", close = "Cancel", extra } = {}) {
  const problem = h("p", { class: "problem", role: "alert", hidden: true })
  const ok = submit && h("button", { class: kind }, label)
  const id = `dialog-${(dialog.count = (dialog.count ?? 0) + 1)}`
  const form = h(
    "form",
    {
      async onsubmit(event) {
        event.preventDefault()
        if (!submit) return box.close()
        problem.hidden = true
        ok.disabled = true
        try {
          if ((await submit(new FormData(form), initial)) !== false) box.close()
        } catch (error) {
          // A toast could disappear before it is read.
          if (!box.open && error.name !== "AbortError") {
            dialog(title, [h("p", {}, "The request of this dialog went on after it was closed, and has ended with an error."), problem], { close: "Close" })
          }
          problem.textContent = error.message
          problem.hidden = false
          problem.scrollIntoView({ block: "nearest" })
        }
        ok.disabled = false
      },
    },
    h("h2", { id }, title),
    content,
    problem,
    h("footer", {}, extra, h("span", { class: "grow" }), button(close, () => box.close()), ok),
  )
  // The browser cannot point to an invalid field in a folded part.
  form.addEventListener("invalid", ({ target }) => target.closest("details")?.setAttribute("open", ""), true)
  const initial = new FormData(form)
  const box = h("dialog", { "aria-labelledby": id, onclose: () => box.remove() }, form)
  document.body.append(box)
  box.showModal()
  return box
}

/** Asks for the name of what is deleted or revoked. */
export function confirmName(title, warning, name, submit, label = "Delete") {
  const typed = h("input", { name: "typed", autocomplete: "off", spellcheck: "false", required: true })
  const box = dialog(title, [h("p", {}, warning), field(["Type ", h("code", {}, visible(name)), " to confirm"], typed)], {
    label,
    kind: "danger",
    submit: () => {
      if (typed.value !== name && typed.value !== visible(name)) throw new Error("This is not the name.")
      return submit()
    },
  })
  typed.focus()
  return box
}

/** A box for what cannot be shown, or is not there yet. */
export const empty = (title, text, ...actions) =>
  h("div", { class: "empty" }, h("h2", {}, title), text && h("p", {}, text), h("div", { class: "actions" }, actions))

/** A label for a state. */
export const badge = (text, kind = "", title) => h("span", { class: `badge ${kind}`, title }, text)

// Formats.

/** Spaces that a browser would hide, and characters without a shape. A whole emoji matches first, because it contains such characters. */
const UNSEEN = /(\p{Extended_Pictographic}(?:\ufe0f|\p{Emoji_Modifier}|\u200d\p{Extended_Pictographic})*)|^ +| +$| {2,}|(?! )[\p{Cc}\p{Z}\p{Default_Ignorable_Code_Point}]/gu

/** A name with signs for what cannot be seen, so that two names do not look alike. */
export const visible = (name) =>
  name.replace(UNSEEN, (found, emoji) => emoji ?? (found[0] === " " ? "␣".repeat(found.length) : `⟨U+${found.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}⟩`))

/** A number with a comma between thousands. */
export const count = (number) => String(number).replace(/\B(?=(\d{3})+$)/g, ",")
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`

export function bytes(number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]
  let unit = 0
  while (number >= 1024 && unit < units.length - 1) {
    number /= 1024
    unit += 1
  }
  return `${unit === 0 || number >= 100 ? Math.round(number) : number.toFixed(1)} ${units[unit]}`
}

const SPANS = [["day", 86_400], ["hour", 3_600], ["minute", 60], ["second", 1]]

export function duration(secs) {
  const [unit, length] = SPANS.find(([, length]) => secs >= length && secs % length === 0) ?? SPANS[3]
  return plural(secs / length, unit)
}

/** How long a retention policy keeps records. Without one, the default of the server applies. */
export function kept(policy) {
  const { age } = policy ?? { age: 604_800 }
  return age === undefined ? "until trimmed" : duration(Number(age))
}

export function ago(time, now = Date.now()) {
  const secs = Math.round((now - new Date(time).getTime()) / 1000)
  if (Math.abs(secs) < 5) return "just now"
  const [unit, length] = SPANS.find(([, length]) => Math.abs(secs) >= length)
  const span = plural(Math.floor(Math.abs(secs) / length), unit)
  return secs < 0 ? `in ${span}` : `${span} ago`
}

const pad = (number, digits = 2) => String(number).padStart(digits, "0")

/** Local date and time. */
export function time(value, withMs = false) {
  const at = new Date(value)
  const day = `${at.getFullYear()}-${pad(at.getMonth() + 1)}-${pad(at.getDate())}`
  const clock = `${pad(at.getHours())}:${pad(at.getMinutes())}:${pad(at.getSeconds())}`
  return `${day} ${clock}${withMs ? `.${pad(at.getMilliseconds(), 3)}` : ""}`
}

/** A time as how long ago it was, with the date as its title. */
export const since = (value) =>
  value ? h("time", { datetime: value, title: time(value) }, ago(value)) : h("span", { class: "soft" }, "never")

export function usd(amount) {
  if (amount === 0) return "$0"
  if (amount < 0.01) return "< $0.01"
  return `$${amount.toFixed(2)}`
}

/** Address of a page; a name may contain anything. */
export const link = (...parts) => `#/${parts.map(encodeURIComponent).join("/")}`
