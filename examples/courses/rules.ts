// The events of the school, and the commands that keep its rules.

import { createHmac } from "node:crypto";
import type { EventStream, Query } from "./leat.ts";

const COURSES_MAX = 2;

type Seat = { course: string; student: string; cents: number };
/** Only `registered` has personal data. All other events name a student by an id, so they can stay when a student is forgotten. */
export type SchoolEvent =
  | { type: "registered"; data: { student: string; email: string } }
  | { type: "opened"; data: { course: string; seats: number; cents: number } }
  | { type: "enrolled"; data: Seat }
  | { type: "invoiced"; data: Seat };
export type School = EventStream<SchoolEvent, "deliver">;

/** A command would break a rule. */
export class Refusal extends Error {}

/** Tags outlast an erasure, so that of the address is a hash. Its key keeps readers of the stream from testing guesses. */
export async function register(school: School, student: string, email: string, hashKey: string): Promise<void> {
  const hash = createHmac("sha256", hashKey).update(email.toLowerCase()).digest("hex");
  const tags = [`student:${student}`, `email:${hash}`];
  const query = tags.map((tag) => ({ types: ["registered"] as const, tags: [tag] }));
  await school.decide(query, (events) => {
    if (events.some((event) => event.tags.includes(`student:${student}`))) throw new Refusal(`${student} was registered before`);
    // The address of a forgotten student is free again.
    if (events.some((event) => !event.erased)) throw new Refusal("the address is taken");
    return [{ type: "registered", tags, data: { student, email } }];
  });
}

/** The events to erase when a student is forgotten. By the tag alone, the courses would lose the data of their seats too. */
export function personalDataOf(student: string): Query<SchoolEvent["type"]> {
  return [{ types: ["registered"], tags: [`student:${student}`] }];
}

export async function open(school: School, course: string, seats: number, cents: number): Promise<void> {
  const tags = [`course:${course}`];
  await school.decide([{ types: ["opened"], tags }], (events) => {
    if (events.length > 0) throw new Refusal(`${course} exists already`);
    return [{ type: "opened", tags, data: { course, seats, cents } }];
  });
}

/** The query has the events of the course and those of the student, so one append keeps the limits of both. */
export async function enrol(school: School, course: string, student: string): Promise<void> {
  const tags = [`course:${course}`, `student:${student}`];
  const query = tags.map((tag) => ({ types: ["opened", "enrolled"] as const, tags: [tag] }));
  await school.decide(query, (events) => {
    const offer = events.find((event) => event.type === "opened")?.data;
    if (!offer) throw new Refusal(`there is no course ${course}`);
    // Seats are counted by their tags, so one stays taken even if its event is erased.
    const seats = events.filter((event) => event.type === "enrolled");
    const ofCourse = seats.filter((seat) => seat.tags.includes(`course:${course}`));
    const ofStudent = seats.filter((seat) => seat.tags.includes(`student:${student}`));
    if (ofCourse.some((seat) => ofStudent.includes(seat))) return [];
    if (ofCourse.length >= offer.seats) throw new Refusal(`${course} is full`);
    if (ofStudent.length >= COURSES_MAX) throw new Refusal(`${student} has ${COURSES_MAX} courses already`);
    return [{ type: "enrolled", tags, data: { course, student, cents: offer.cents } }];
  });
}
