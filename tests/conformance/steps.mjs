// Numbered steps. The first step that fails ends the process with an error.

let passed = 0

/** Runs one step. */
export async function step(name, body) {
  try {
    await body()
  } catch (error) {
    console.error(`FAILED: ${name}`)
    console.error(error)
    process.exit(1)
  }
  passed += 1
  console.log(`ok ${passed} ${name}`)
}

/** Ends the process with an error after this time. */
export function watchdog(ms) {
  setTimeout(() => {
    console.error(`FAILED: no end after ${ms} ms; still active: ${process.getActiveResourcesInfo().join(", ")}`)
    process.exit(1)
  }, ms)
}

/** Prints the number of steps, which the test checks, and ends the process. */
export function finish() {
  console.log(`${passed} steps passed`)
  process.exit(0)
}

/** Waits until the condition is true. */
export async function until(what, isSo, ms = 10_000) {
  const end = Date.now() + ms
  while (!(await isSo())) {
    if (Date.now() > end) throw new Error(`${what}: not after ${ms} ms`)
    await new Promise((resolve) => setTimeout(resolve, 20))
  }
}
