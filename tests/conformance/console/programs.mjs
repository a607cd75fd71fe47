// Runs the programs that "Copy as…" shows.

import { execFile } from "node:child_process"
import { writeFile } from "node:fs/promises"
import { join } from "node:path"
import { promisify } from "node:util"

export const run = promisify(execFile)

/**
 * Runs the programs in the topmost dialog and closes it. Yields what they print. `folder` has the packages for Node.
 * `edit` may change the text of each program first.
 */
export async function runPrograms(page, python, folder = ".", edit = (text) => text) {
  const shown = page.getByRole("dialog").last()
  const texts = {}
  for (const language of ["curl", "TypeScript", "Python"]) {
    await shown.getByRole("tab", { name: language }).click()
    texts[language] = edit(await shown.locator("pre").textContent(), language)
  }
  const script = join(folder, "program.mts")
  await writeFile(script, texts.TypeScript)
  const calls = [
    ["bash", "-c", texts.curl],
    ["node", script],
    [python, "-B", "-c", texts.Python],
  ]
  const printed = []
  for (const [program, ...given] of calls) printed.push((await run(program, given)).stdout)
  await page.keyboard.press("Escape")
  return printed
}
