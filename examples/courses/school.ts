// The command line of the school.

import { invoice } from "./invoices.ts";
import { EventStream, LeatError, UnknownOutcomeError } from "./leat.ts";
import { Overview } from "./overview.ts";
import { enrol, open, personalDataOf, Refusal, register } from "./rules.ts";
import type { SchoolEvent } from "./rules.ts";

const USAGE = `usage: school.ts open COURSE SEATS CENTS | enrol COURSE STUDENT... | invoice [--follow] | show [--follow]
                 | register STUDENT EMAIL | forget STUDENT`;

const { LEAT_URL = "http://127.0.0.1:4437", LEAT_ROOT_TOKEN, LEAT_TOKEN = LEAT_ROOT_TOKEN, SCHOOL_HASH_KEY } = process.env;
const BASIN = "school-example";
const STREAM = "school";
const school = new EventStream<SchoolEvent, "deliver">({ url: LEAT_URL, accessToken: LEAT_TOKEN, basin: BASIN, stream: STREAM, erased: "deliver" });

async function run([command, first, ...rest]: string[]): Promise<void> {
  const reading = first === undefined ? "catchUp" : first === "--follow" && rest.length === 0 ? "follow" : undefined;
  if (command === "open" && first && rest.length === 2) {
    if (!rest.every((text) => /^\d{1,9}$/.test(text))) throw new Refusal(`seats and cents must be whole numbers, but are ${rest.join(" and ")}`);
    await school.setUp();
    await open(school, first, Number(rest[0]), Number(rest[1]));
    console.log(`${first} is open`);
  } else if (command === "enrol" && first && rest.length > 0) {
    await enrolAtOnce(first, new Set(rest));
  } else if (command === "register" && first && rest[0] && rest.length === 1) {
    if (!SCHOOL_HASH_KEY) throw new Refusal("set SCHOOL_HASH_KEY to a secret, and keep it for good");
    await register(school, first, rest[0], SCHOOL_HASH_KEY);
    console.log(`${first} is registered`);
  } else if (command === "forget" && first && rest.length === 0) {
    await forget(first);
    console.log(`${first} is forgotten`);
  } else if (command === "invoice" && reading) {
    for await (const { events } of school[reading]([{ types: ["enrolled"] }])) {
      for (const event of events) {
        // An erased enrolment has no price any more.
        if (event.type !== "enrolled" || event.erased) continue;
        if (await invoice(school, event)) console.log(`invoiced a seat in ${event.data.course}`);
      }
    }
  } else if (command === "show" && reading) {
    const overview = new Overview();
    const print = () => console.log(overview.lines().join("\n"));
    for await (const { events } of school[reading]()) {
      for (const event of events) overview.apply(event);
      if (reading === "follow") print();
    }
    print();
  } else {
    throw new Refusal(USAGE);
  }
}

/** Sends a command for each student at the same time, and counts the answers. */
async function enrolAtOnce(course: string, students: Set<string>): Promise<void> {
  const explain = (error: unknown) => (error instanceof Refusal ? `refused: ${error.message}` : Promise.reject(error));
  const answers = await Promise.all([...students].map((student) => enrol(school, course, student).then(() => "enrolled", explain)));
  for (const answer of new Set(answers.sort())) console.log(`${answers.filter((other) => other === answer).length} ${answer}`);
}

/** Erases the personal data of a student. The answer 202 means that the request must be repeated. */
async function forget(student: string): Promise<void> {
  const url = `${LEAT_URL.replace(/\/+$/, "")}/v1/streams/${STREAM}/erase?basin=${BASIN}`;
  const headers = { "content-type": "application/json", ...(LEAT_TOKEN && { authorization: `Bearer ${LEAT_TOKEN}` }) };
  for (let status = 202; status === 202; ) {
    const response = await fetch(url, { method: "POST", headers, body: JSON.stringify({ query: personalDataOf(student) }) });
    const answer = await response.text();
    if (!response.ok) throw new Refusal(`${student} is not forgotten yet: ${answer}`);
    status = response.status;
  }
}

try {
  await run(process.argv.slice(2));
} catch (error) {
  if (!(error instanceof Refusal || error instanceof LeatError || error instanceof UnknownOutcomeError)) throw error;
  console.error(error instanceof LeatError && error.code === "basin_not_found" ? "open a course first" : error.message);
  process.exitCode = 1;
}
