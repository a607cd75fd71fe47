// The events of the school, and the commands that keep its rules.

import type { EventStream } from "./leat.ts";

const COURSES_MAX = 2;

type Seat = { course: string; student: string; cents: number };
export type SchoolEvent =
  | { type: "opened"; data: { course: string; seats: number; cents: number } }
  | { type: "enrolled"; data: Seat }
  | { type: "invoiced"; data: Seat };
export type School = EventStream<SchoolEvent>;

/** A command would break a rule. */
export class Refusal extends Error {}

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
    const seats = events.filter((event) => event.type === "enrolled").map(({ data }) => data);
    const ofCourse = seats.filter((seat) => seat.course === course);
    const ofStudent = seats.filter((seat) => seat.student === student);
    if (ofCourse.some((seat) => seat.student === student)) return [];
    if (ofCourse.length >= offer.seats) throw new Refusal(`${course} is full`);
    if (ofStudent.length >= COURSES_MAX) throw new Refusal(`${student} has ${COURSES_MAX} courses already`);
    return [{ type: "enrolled", tags, data: { course, student, cents: offer.cents } }];
  });
}
