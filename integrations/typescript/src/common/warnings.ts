// Logs each kind of warning of a client once.

export class Warnings {
  readonly #logged = new Set<string>();

  once(kind: string, message: string): void {
    if (!this.#logged.has(kind)) console.warn(message);
    this.#logged.add(kind);
  }
}
