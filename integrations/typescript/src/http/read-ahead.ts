// Requests the next page of a long read while the present one is parsed and handled.

import type { Exchange, Exchanged, Request } from "./connection.js";

/** In the text of a page, its small fields begin here. */
const END_OF_EVENTS = '],"head":';
/** Time in which a request leaves the process, before parsing takes the processor. */
const DEPARTURE_MS = 1;

type Early = { key: string; answer: Promise<Exchanged>; controller: AbortController };

/**
 * An early request is the first attempt of the very same request, if the reader comes to make that. So its answer
 * passes the same checks, its failure is met at its own page, and only then is it repeated.
 */
export class ReadAhead {
  readonly #limit: number;
  #early: Early | undefined;

  /** `limit` is that of the pages after the first. */
  constructor(limit: number) {
    this.#limit = limit;
  }

  async exchange(request: Request, send: Exchange): Promise<Exchanged> {
    if (this.#early?.key !== keyOf(request)) this.cancel();
    const answer = this.#early?.answer ?? send(request);
    this.#early = undefined;
    const [response, text] = await answer;
    const cursor = response.ok ? cursorOfMore(text) : undefined;
    request.signal?.throwIfAborted();
    if (cursor) {
      const parameters = { ...request.parameters, ...cursor, limit: this.#limit };
      this.#early = start({ ...request, parameters, waitSecs: undefined }, send);
      await departureOf(this.#early.answer);
    }
    return [response, text];
  }

  cancel(): void {
    this.#early?.controller.abort();
    this.#early = undefined;
  }
}

function start(request: Request, send: Exchange): Early {
  const { signal } = request;
  const controller = new AbortController();
  const abort = () => controller.abort(signal?.reason);
  const release = () => signal?.removeEventListener("abort", abort);
  signal?.addEventListener("abort", abort);
  const answer = send({ ...request, signal: controller.signal });
  answer.then(release, release);
  return { key: keyOf(request), answer, controller };
}

/** The answer also ends the wait, because the fake timers of a test never fire. */
function departureOf(answer: Promise<unknown>): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      resolve();
    };
    const timer = setTimeout(end, DEPARTURE_MS);
    answer.then(end, end);
  });
}

function keyOf({ path, parameters, body }: Request): string {
  return JSON.stringify([path, parameters, body]);
}

/** The cursor of a page that says that more follow. It parses only the end of the text. */
function cursorOfMore(text: string): { after: number; history: string } | undefined {
  const index = text.lastIndexOf(END_OF_EVENTS);
  if (index < 0) return undefined;
  try {
    const { head, history, has_more } = JSON.parse(`{"events":[${text.slice(index)}`);
    return has_more ? { after: head, history } : undefined;
  } catch {
    return undefined;
  }
}
