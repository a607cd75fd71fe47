// Draws a series over time, with a title, its present value and what it means.

import { bytes, h, svg, time } from "./dom.js"

const [WIDTH, HEIGHT] = [360, 120]
const EDGE = { left: 4, right: 4, top: 14, bottom: 20 }
const MINUTE_MS = 60_000
const DAY_MS = 86_400_000
/** The time axis covers at least this, so that its labels stand apart and differ even if there is only one point. */
const SPAN_MS_MIN = MINUTE_MS

/** The smallest round number that is not below a value, and whose half is round, too. */
function roundUp(value) {
  if (value <= 0) return 1
  const power = 10 ** Math.floor(Math.log10(value))
  return [1, 2, 4, 6, 10].find((factor) => factor * power >= value * 0.999) * power
}

/**
 * The parts of a date and time that tell apart the labels of an axis with this span.
 * @param {number} at
 * @param {number} span
 */
function clock(at, span) {
  const [day, timeOfDay] = time(at).slice("2000-".length).split(" ")
  const minute = timeOfDay.slice(0, "00:00".length)
  if (span > 3 * DAY_MS) return day
  if (span > DAY_MS / 2) return `${day} ${minute}`
  return span > 10 * MINUTE_MS ? minute : timeOfDay
}

/**
 * A figure. `series` is a list of `{ name, points }` with points `[ms, value]`; `shape` is `line` or `bars`, whose width is
 * `interval`. `format` writes a value, and `value` is what the title shows.
 */
export function plot({ title, about, value, series, format, shape = "line", interval = 0, from, to, kind }) {
  const points = series.flatMap((one) => one.points)
  const head = [h("figcaption", {}, h("h3", {}, title), h("strong", { class: kind }, value), h("p", {}, about))]
  if (points.length === 0) return h("figure", { class: "card pad plot" }, head, h("p", { class: "none soft" }, "Nothing yet"))
  to ??= Math.max(...points.map(([at]) => at + interval))
  from ??= Math.min(to - SPAN_MS_MIN, ...points.map(([at]) => at))
  const highest = Math.max(...points.map(([, amount]) => amount))
  const unit = format === bytes ? 1024 ** Math.max(Math.floor(Math.log(highest) / Math.log(1024)), 0) : 1
  const top = roundUp(highest / unit) * unit
  const x = (at) => EDGE.left + ((at - from) / (to - from)) * (WIDTH - EDGE.left - EDGE.right)
  const y = (amount) => HEIGHT - EDGE.bottom - (amount / top) * (HEIGHT - EDGE.top - EDGE.bottom)
  const grid = [0, top / 2, top].map((amount) => svg("line", { class: "grid", x1: EDGE.left, x2: WIDTH - EDGE.right, y1: y(amount), y2: y(amount) }))
  // Rounding can give both lines the same label, such as 1 for half a request.
  const labelled = format(top / 2) === format(top) ? [top] : [top / 2, top]
  const amounts = labelled.map((amount) => svg("text", { x: EDGE.left, y: y(amount) - 3 }, format(amount)))
  const times = [from, (from + to) / 2, to].map((at, index) =>
    svg("text", { x: x(at), y: HEIGHT - 5, "text-anchor": ["start", "middle", "end"][index] }, clock(at, to - from)),
  )
  const drawn = series.map(({ points }, index) =>
    shape === "bars"
      ? points.map(([at, amount]) => svg("rect", { class: `fill s${index}`, x: x(at) + 1, width: Math.max(x(at + interval) - x(at) - 2, 1), y: y(amount), height: y(0) - y(amount), rx: 1 }))
      : svg("polyline", { class: `line s${index}`, points: points.map(([at, amount]) => `${x(at).toFixed(1)},${y(amount).toFixed(1)}`).join(" ") }),
  )
  // A line through a single point would be invisible.
  const dots = series.map(({ points }, index) =>
    shape === "line" && points.length === 1 && svg("circle", { class: `fill s${index}`, cx: x(points[0][0]), cy: y(points[0][1]), r: 3 }),
  )
  const marker = svg("line", { class: "marker", y1: EDGE.top, y2: y(0), visibility: "hidden" })
  const readout = h("output", { class: "readout" })
  const rest = series.length > 1 ? series.map(({ name }, index) => h("span", { class: `key s${index}` }, name)) : []
  readout.append(...rest)
  const nearest = (points, at) => points.reduce((best, point) => (Math.abs(point[0] - at) < Math.abs(best[0] - at) ? point : best), points[0])
  const summary = series.map(({ name, points }) => `${name}: ${points.length ? `latest ${format(points.at(-1)[1])}, highest ${format(Math.max(...points.map(([, amount]) => amount)))}` : "nothing"}`).join("; ")
  const drawing = svg(
    "svg",
    {
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
      role: "img",
      "aria-label": `${title}. ${summary}`,
      onpointermove(event) {
        const box = drawing.getBoundingClientRect()
        const at = from + (((event.clientX - box.left) / box.width) * WIDTH - EDGE.left) / (WIDTH - EDGE.left - EDGE.right) * (to - from) - interval / 2
        const found = series.filter(({ points }) => points.length).map(({ name, points }, index) => [name, index, ...nearest(points, at)])
        const place = x(found[0][2] + interval / 2)
        for (const [name, value] of Object.entries({ x1: place, x2: place, visibility: "visible" })) marker.setAttribute(name, value)
        readout.replaceChildren(`${clock(found[0][2], to - from)} `, ...found.map(([name, index, , amount]) => h("span", { class: `key s${index}` }, `${series.length > 1 ? `${name} ` : ""}${format(amount)}`)))
      },
      onpointerleave() {
        marker.setAttribute("visibility", "hidden")
        readout.replaceChildren(...rest)
      },
    },
    grid,
    times,
    drawn,
    dots,
    amounts,
    marker,
  )
  return h("figure", { class: "card pad plot" }, head, drawing, readout)
}
