// Logs each kind of warning of a client once.

type Kind =
  | "retention"
  | "other results"
  | "lossy codec"
  | "lossy initial"
  | "shared initial"
  | "skipped unit"
  | "copied tag"
  | "unknown option"
  | `${"no copy" | "same version" | "cleanup" | "outage"} of ${string}`;

export class Warnings {
  readonly #logged = new Set<Kind>();

  once(kind: Kind, message: string): void {
    if (!this.#logged.has(kind)) console.warn(message);
    this.#logged.add(kind);
  }
}
