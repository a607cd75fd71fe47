// Runs reactions, and turns their outcomes into answers. It knows no platform.

import { hasCode, LeatError, UnknownOutcomeError } from "../errors.js";
import { isTemporary } from "../http/connection.js";
import type { Call } from "./calls.js";
import { timeoutMsOf } from "./incoming.js";
import { complete, withHidden } from "./receiver.js";
import type { Envelope, Receiver } from "./receiver.js";
import { signedAtMsOf } from "./signatures.js";
import type { HandlerOptions, HandlerReactions, SqsRecord, WebhookRequest } from "./types.js";

/** The statuses for requests that are not from an own subscription. */
const REFUSALS: Record<string, number> = {
  bad_delivery: 400,
  bad_signature: 401,
  other_subscription: 403,
  too_large: 413,
};
const OUTAGES = ["no_answer", "other_edition", "redirect", "timed_out"];
const TEXT = { "content-type": "text/plain; charset=utf-8", "x-content-type-options": "nosniff" };

/** A reaction throws this if its event will never work. Leat parks the event, and goes on with the next. */
export class BadEventError extends Error {
  override readonly name = "BadEventError";
}

/** A reaction throws this if no event can work for now. Leat repeats the call, and parks nothing. */
export class UnavailableError extends Error {
  override readonly name = "UnavailableError";
  /** The pause before the next call of a webhook. By default, it doubles from a second to a minute. */
  readonly retryAfterMs: number | undefined;

  constructor(message?: string, { retryAfterMs, ...options }: { retryAfterMs?: number; cause?: unknown } = {}) {
    super(message, options);
    // A wrong pause must not turn the outage into a failure of the event.
    const isPause = Number.isFinite(retryAfterMs) && Number(retryAfterMs) > 0;
    this.retryAfterMs = isPause ? retryAfterMs : undefined;
  }
}

export type Answer = { status: number; headers: Record<string, string>; text: string };

/** The messages that SQS must send again, and the errors that are the reason. */
export type Unfinished = { messages: SqsRecord[]; errors: unknown[] };

export class Reactor {
  readonly #receiver: Receiver;
  readonly #reactions: HandlerReactions;
  readonly #subscriptions: string[];
  readonly #options: HandlerOptions;

  constructor(receiver: Receiver, reactions: HandlerReactions, options: HandlerOptions) {
    const entries = typeof reactions === "object" ? Object.entries(reactions ?? {}) : [];
    if (entries.length === 0 || entries.some(([, reaction]) => typeof reaction !== "function")) {
      const example = "such as { mails: sendMail }";
      throw new TypeError(`A handler needs an object with a function for each subscription, ${example}.`);
    }
    this.#receiver = receiver;
    this.#reactions = reactions;
    this.#subscriptions = Object.keys(reactions);
    this.#options = options;
  }

  /** Checks the request of a webhook, and reacts to its events. */
  async answer(request: WebhookRequest, call: Call): Promise<Answer> {
    let envelope: Envelope;
    try {
      envelope = await this.#receiver.openRequest(request, this.#subscriptions);
    } catch (error) {
      return answerToUnchecked(error);
    }
    // With such a batch, Leat asks whether the receiver is there at all.
    if (envelope.events.length === 0) return answer(200, "");
    const begun: number[] = [];
    try {
      const order = this.#receiver.orderOf(envelope.subscription_id);
      const sending = { signedAtMs: signedAtMsOf(request), timeoutMs: timeoutMsOf(request) };
      const obstacle = await order.run(call, sending, () => this.#react(envelope, call, begun));
      return obstacle ? answer(503, obstacle) : answer(200, "");
    } catch (error) {
      logFailure(envelope.subscription_id, error);
      // A 504 lets Leat halve a batch that takes too long. That cannot help if an outage has stopped its first event.
      if (call.hasEnded && (begun.length > 1 || !isOutage(error))) return answer(504, messageOf(error));
      return answerToFailure(error, begun.at(-1));
    }
  }

  /** Goes on after a failure. Otherwise good messages would follow a bad one into the dead letters, untried. */
  async reactToMessages(messages: readonly SqsRecord[], call: Call): Promise<Unfinished> {
    const unfinished: Unfinished = { messages: [], errors: [] };
    const failedGroups = new Set<string>();
    const unavailable = new Set<string>();
    let hasStopped = false;
    const isHandled = async (message: SqsRecord): Promise<boolean> => {
      let subscription = "";
      try {
        const envelope = this.#receiver.openMessage(message, this.#subscriptions);
        subscription = envelope.subscription_id;
        if (unavailable.has(subscription)) return false;
        await this.#react(envelope, call);
        return true;
      } catch (error) {
        unfinished.errors.push(error);
        if (isUnavailable(error)) unavailable.add(subscription);
        // Without Leat, each further message would wait for the whole time limit.
        hasStopped = call.hasEnded || isOutageOfLeat(error);
        return false;
      }
    };
    for (const message of messages) {
      // A FIFO queue promises the order within a group.
      const group = message?.attributes?.MessageGroupId;
      const isHeldBack = hasStopped || (group !== undefined && failedGroups.has(group));
      if (!isHeldBack && (await isHandled(message))) continue;
      unfinished.messages.push(message);
      if (group !== undefined) failedGroups.add(group);
    }
    return unfinished;
  }

  /** `begun` gets the position of each event before its reaction. */
  async #react(envelope: Envelope, call: Call, begun: number[] = []): Promise<void> {
    call.throwIfEnded();
    const { subscription, events, isResent, history } = await this.#receiver.resolve(envelope, this.#options);
    for (const event of events) {
      call.throwIfEnded();
      begun.push(event.position);
      const context = withHidden({ subscription, isResent }, { history, signal: call.signal });
      await complete(this.#reactions[subscription]!(event, context), `The reaction to ${JSON.stringify(subscription)}`);
    }
  }
}

function answer(status: number, text: string, headers: Record<string, string> = {}): Answer {
  return { status, headers: { ...TEXT, ...headers }, text };
}

function answerToUnchecked(error: unknown): Answer {
  const status = error instanceof LeatError && error.status === undefined ? REFUSALS[error.code] : undefined;
  if (status) return answer(status, messageOf(error));
  console.error("The request of a webhook could not be checked:", error);
  // The caller can be anybody, so it does not get the cause.
  return answer(503, "The request could not be checked. The log of the receiver has the cause.");
}

/** `position` is that of the event whose reaction has thrown, if one has. */
function answerToFailure(error: unknown, position: number | undefined): Answer {
  const text = messageOf(error);
  if (error instanceof BadEventError && position !== undefined) {
    return answer(422, text, { "leat-refused": String(position) });
  }
  if (error instanceof UnavailableError && error.retryAfterMs !== undefined) {
    return answer(503, text, { "retry-after": String(Math.ceil(error.retryAfterMs / 1_000)) });
  }
  // After a 503, Leat neither halves the batch nor parks an event.
  return answer(isOutage(error) ? 503 : 500, text);
}

function logFailure(subscription: string, error: unknown): void {
  console.error(`The reaction to the subscription ${JSON.stringify(subscription)} has failed:`, error);
}

function messageOf(error: unknown): string {
  try {
    return String(error instanceof Error ? error.message : error);
  } catch {
    return "The reaction has thrown an object that has no text.";
  }
}

function isOutage(error: unknown): boolean {
  return isUnavailable(error) || isOutageOfLeat(error);
}

/** An event of an unknown version is not at fault, because another release of the receiver can read it. */
function isUnavailable(error: unknown): boolean {
  return error instanceof UnavailableError || hasCode(error, "unknown_version");
}

/** Whether the client could not use Leat, so that the event is not at fault. */
function isOutageOfLeat(error: unknown): boolean {
  const failure = error instanceof UnknownOutcomeError ? error.cause : error;
  if (!(failure instanceof LeatError)) return false;
  if (OUTAGES.includes(failure.code)) return true;
  return failure.status !== undefined && (failure.status === 401 || isTemporary(failure));
}
