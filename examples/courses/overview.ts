// A projection: the taken seats and the invoiced sum of each course.

import type { SchoolEvent } from "./rules.ts";

export class Overview {
  readonly #courses = new Map<string, { seats: number; taken: number; cents: number }>();

  apply({ type, data }: SchoolEvent): void {
    const row = this.#courses.get(data.course) ?? { seats: 0, taken: 0, cents: 0 };
    if (type === "opened") row.seats = data.seats;
    if (type === "enrolled") row.taken += 1;
    if (type === "invoiced") row.cents += data.cents;
    this.#courses.set(data.course, row);
  }

  lines(): string[] {
    return [...this.#courses].map(([course, { seats, taken, cents }]) => `${course}: ${taken} of ${seats} seats, ${cents} cents invoiced`);
  }
}
