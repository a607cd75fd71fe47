// Logs each kind of warning of a client once, and recognises the warnings of Leat.
//
// A warning is only for a delay, a cost, a setting that the user has chosen, or a guess. A call whose result is known
// to be wrong fails instead.

type WarningCode = "events_expire" | "incomplete_feed" | "uncollected_changes" | "other_due_time";

/** The fields of a page or receipt that has a warning. The text is for people, and only the codes are for programs. */
export type Warned = { warning?: string; warning_details?: { code: WarningCode; position?: number; index?: number }[] };

export function hasWarning({ warning_details: details = [] }: Warned, code: WarningCode): boolean {
  return details.some((detail) => detail.code === code);
}

export class Warnings {
  readonly #logged = new Set<string>();

  once(kind: string, message: string): void {
    if (!this.#logged.has(kind)) console.warn(message);
    this.#logged.add(kind);
  }
}
