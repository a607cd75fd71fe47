// A projection: the taken seats and the invoiced sum of each course.

import type { ReadEvent } from "./leat.ts";
import type { SchoolEvent } from "./rules.ts";

export class Overview {
  readonly #courses = new Map<string, { seats: number; taken: number; cents: number }>();

  apply({ type, tags, data, erased }: ReadEvent<SchoolEvent, "deliver">): void {
    const course = tags.find((tag) => tag.startsWith("course:"))?.slice("course:".length);
    if (course === undefined) return;
    const row = this.#courses.get(course) ?? { seats: 0, taken: 0, cents: 0 };
    this.#courses.set(course, row);
    if (type === "enrolled") row.taken += 1;
    else if (erased) throw new Error(`An erased event of type ${type} would make the numbers of ${course} wrong.`);
    else if (type === "opened") row.seats = data.seats;
    else if (type === "invoiced") row.cents += data.cents;
  }

  lines(): string[] {
    return [...this.#courses].map(([course, { seats, taken, cents }]) => `${course}: ${taken} of ${seats} seats, ${cents} cents invoiced`);
  }
}
