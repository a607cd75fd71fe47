// Checks that the labels of the console's charts can be read.

import assert from "node:assert/strict"

const START = new Date("2027-03-01T12:00:00Z")
const [SECOND, MINUTE, HOUR, DAY] = [1_000, 60_000, 3_600_000, 86_400_000]
/** The console takes a sample at this interval, and needs two for the first point. */
const SAMPLE_MS = 2 * SECOND
/** Times between the first and the last point, on both sides of each change of the labels' format. */
const SPANS = [0, SAMPLE_MS, MINUTE, 10 * MINUTE, 11 * MINUTE, 12 * HOUR, DAY, 2 * DAY, 3 * DAY, 4 * DAY, 30 * DAY]
const WIDTHS = [320, 700, 1200]

/** Runs in the browser, and describes what is wrong with each chart. */
function findFaults() {
  const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom
  return [...document.querySelectorAll(".plot svg")].flatMap((chart) => {
    const frame = chart.getBoundingClientRect()
    const labels = [...chart.querySelectorAll("text")].map((label) => ({
      text: label.textContent,
      box: label.getBoundingClientRect(),
    }))
    const faults = []
    for (const [index, { text, box }] of labels.entries()) {
      if (box.left < frame.left || box.right > frame.right) faults.push(`${text} is cut off`)
      for (const earlier of labels.slice(0, index)) {
        if (overlap(box, earlier.box)) faults.push(`${text} overprints ${earlier.text}`)
        else if (text === earlier.text) faults.push(`${text} stands twice`)
      }
    }
    const marks = [...chart.querySelectorAll("rect, circle, polyline")]
    if (!marks.some((mark) => mark.getBBox().width > 0)) faults.push("no point is visible")
    return faults.map((fault) => `${chart.ariaLabel}: ${fault}`)
  })
}

/** At any width, the page's charts show their points, and no label overprints or repeats another one. */
export async function checkLabels(page, name) {
  const before = page.viewportSize()
  for (const width of WIDTHS) {
    await page.setViewportSize({ ...before, width })
    assert.deepEqual(await page.evaluate(findFaults), [], `${name}, ${width} pixels wide`)
  }
  await page.setViewportSize(before)
}

/** The metrics of a server. The memory is the number of the sample, so that the page shows which one it has. */
const metrics = (sample) =>
  [
    `leat_memory_held_bytes ${sample}`,
    `leat_store_requests_total{operation="get"} ${100 * sample}`,
    `leat_store_request_duration_seconds_bucket{le="0.01"} ${50 * sample}`,
    `leat_store_request_duration_seconds_bucket{le="0.1"} ${99 * sample}`,
    `leat_store_request_duration_seconds_bucket{le="+Inf"} ${100 * sample}`,
  ].join("\n")

/** Checks the page of the store from its first point on, with a clock that only this test moves. */
export async function checkChartsOverTime(browser, url) {
  const page = await browser.newPage({ timezoneId: "UTC" })
  await page.clock.install({ time: START.getTime() - DAY })
  await page.clock.pauseAt(START)
  let samples = 0
  await page.route(`${url}/metrics`, (route) => route.fulfill({ body: metrics(++samples) }))
  // The history has a single request, so that the middle of its scale is half a request.
  await page.route(/\/v1\/metrics\?/, (route) => {
    const start = Number(new URL(route.request().url()).searchParams.get("start"))
    return route.fulfill({ json: { values: [{ accumulation: { name: "total", values: [[start, 1]] } }] } })
  })
  const hasSample = (number) => page.locator(".tile").getByText(`${number} B`, { exact: true }).waitFor()

  await page.goto(`${url}/#/store`)
  await hasSample(1)
  await page.getByRole("img", { name: /^Requests in 30 days/ }).waitFor()
  for (const [index, span] of SPANS.entries()) {
    await page.clock.fastForward(index === 0 ? SAMPLE_MS : span - SPANS[index - 1])
    await hasSample(index + 2)
    assert.equal(await page.locator(".plot svg").count(), 8)
    await checkLabels(page, `points that span ${span} ms`)
  }
  await page.getByLabel("Period").selectOption("1")
  await page.getByRole("img", { name: /^Requests in 24 hours/ }).waitFor()
  await checkLabels(page, "24 hours")

  const latency = page.locator(".plot", { hasText: "Latency of the store" })
  assert.deepEqual(await latency.locator("strong, .key").allTextContents(), ["p50 10 ms", "p50", "p99"])
  assert.match(await latency.getByRole("img").getAttribute("aria-label"), /p50: latest 10 ms.*p99: latest 100 ms/)
  await page.close()
}
