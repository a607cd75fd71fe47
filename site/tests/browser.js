// Uses the built site in Chromium, below a path as on GitHub Pages. Requests to other hosts are blocked and fail.
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { chromium } from "playwright-core";

const folder = join(import.meta.dirname, "../../target/site/html");
const base = "http://127.0.0.1:8000/below/a/path/";
const read = (name) => readFileSync(join(folder, name), "utf8");
const files = readdirSync(folder, { recursive: true });
const pagesWith = (text) => files.filter((name) => name.endsWith(".html") && read(name).includes(text));

const programs = ['"${LEAT_TEST_CHROMIUM:-chromium}"', "chromium-browser", "google-chrome"];
const findBrowser = programs.map((program) => `command -v ${program}`).join(" || ");
const browser = await chromium.launch({
  executablePath: execSync(findBrowser, { encoding: "utf8" }).trim(),
});
after(() => browser.close());

// Runs a test with a page whose requests are answered from the folder.
function browserTest(name, use) {
  test(name, async () => {
    const context = await browser.newContext({ baseURL: base });
    const problems = [];
    context.on("weberror", (error) => problems.push(error.error().message));
    await context.route("**", (route) => {
      const url = route.request().url();
      const path = join(folder, url.slice(base.length).split("?")[0]);
      if (url.startsWith(base) && existsSync(path)) return route.fulfill({ path });
      problems.push(`blocked ${url}`);
      return route.abort();
    });
    await use(await context.newPage()).catch((error) => problems.push(error.message));
    await context.close();
    assert.deepEqual(problems, []);
  });
}

browserTest("the search finds the manual and each reference", async (page) => {
  for (const [words, path] of [
    ["Troubleshooting", "docs/reference/troubleshooting.html"],
    ["startLeat", "reference/typescript/leat-events/testing/functions/startLeat.html"],
    ["AsyncEventStream", "reference/python/leat_events/class-AsyncEventStream.html"],
    ["appendEvents", "reference/http/events/post-appendEvents.html"],
  ]) {
    await page.goto("index.html");
    await page.locator(".md-search__button").click();
    await page.getByRole("combobox").fill(words);
    await page.locator(`ol a[href*="${path}"][href*="?h="]`).first().click();
    await page.waitForURL((url) => url.href.startsWith(base + path));
    assert.match(await page.locator("article").textContent(), new RegExp(words));
  }
});

// Checks for each query that one of the first five results leads to the page.
async function assertFinds(page, path, queries) {
  const results = page.locator('ol a[href*="?h="]');
  await page.goto("index.html");
  await page.locator(".md-search__button").click();
  for (const query of queries) {
    await page.getByRole("combobox").clear();
    await results.first().waitFor({ state: "detached" });
    await page.getByRole("combobox").fill(query);
    await results
      .first()
      .waitFor()
      .catch(() => assert.fail(`"${query}" finds nothing`));
    const found = await results.evaluateAll((links) => links.slice(0, 5).map((link) => link.pathname));
    assert.ok(
      found.some((name) => name.endsWith(path)),
      `"${query}" finds ${found}`,
    );
  }
}

browserTest("the search finds the remedy for each error code", async (page) => {
  const cells = read("docs/reference/troubleshooting.html").match(/<tr>\s*<td>.*/g);
  const codes = cells.join().match(/(?<=<code>)\w+(?=<\/code>)/g);
  assert.ok(codes.includes("id_in_use"));
  await assertFinds(page, "docs/reference/troubleshooting.html", codes);
});

browserTest("the search finds the terms of other event stores", async (page) => {
  await assertFinds(page, "docs/events/terms.html", [
    "CQRS",
    "ConcurrencyException",
    "DLQ",
    "WrongExpectedVersion",
    "category",
    "causation id",
    "consumer lag",
    "decider",
    "deduplication",
    "eventual consistency",
    "expectedRevision",
    "materialized view",
    "multi-tenancy",
    "outbox",
    "schema registry",
    "subscribeToAll",
    "time travel",
    "tracking token",
  ]);
});

browserTest("the choice of a language holds on the next page", async (page) => {
  const [first, second] = pagesWith('class="tabbed-set');
  await page.goto(first);
  await page.locator(".tabbed-labels").getByText("Python").first().click();
  await page.goto(second);
  await page.locator(".tabbed-block .language-python").first().waitFor();
  assert.equal(await page.locator(".tabbed-block .language-ts:visible").count(), 0);
});

browserTest("each diagram is drawn", async (page) => {
  const marker = '<pre class="mermaid"';
  assert.notDeepEqual(pagesWith(marker), []);
  for (const name of pagesWith(marker)) {
    const count = read(name).split(marker).length - 1;
    await page.goto(name);
    const last = page.locator("div.mermaid").nth(count - 1);
    await last.waitFor().catch(() => assert.fail(`a diagram of ${name} is not drawn`));
  }
});

browserTest("the first page fits on a phone", async (page) => {
  await page.setViewportSize({ width: 375, height: 700 });
  await page.goto("index.html");
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
});

test("no page embeds a file of another host", () => {
  const pages = pagesWith("").filter((name) => /<\w+ [^>]*src="(https?:)?\/\//.test(read(name)));
  assert.deepEqual(pages, []);
});

test("each folder of the manual has its own section in the menu", () => {
  // The sections of llms.txt are those of the menu.
  const sections = read("llms.txt").split("\n## ");
  const folders = sections.flatMap((section) => {
    const names = new Set(section.match(/(?<=\/docs\/)(?!design\/)\w+(?=\/)/g));
    return names.size > 0 ? [[...names].join()] : [];
  });
  assert.deepEqual(folders, ["streams", "events", "operate", "reference"]);
});

test("the links of llms.txt lead to Markdown", () => {
  const links = [...read("llms.txt").matchAll(/\]\(<?([^)>]+)/g)].map((match) => match[1]);
  const published = new URL(".", links[0]).href;
  assert.ok(links.includes(`${published}docs/events/erase.md`));
  for (const link of links) assert.match(read(link.slice(published.length)), /^# /, link);
});
