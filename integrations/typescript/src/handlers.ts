// Handlers for webhooks and queues, which call a reaction for each event.

import { isTemporary } from "./connection.js";
import { LeatError, UnknownOutcomeError } from "./errors.js";
import { checkHandlerOptions } from "./receiver.js";
import type { Envelope, Receiver } from "./receiver.js";
import type { HandlerOptions, NodeResponse, Reactions, SqsHandler, SqsRecord, WebhookHandler, WebhookRequest } from "./deliveries.js";

/** The statuses for requests that are not from an own subscription. */
const REFUSALS: Record<string, number> = { bad_delivery: 400, bad_signature: 401, other_subscription: 403, too_large: 413 };
const TEXT = { "content-type": "text/plain; charset=utf-8", "x-content-type-options": "nosniff" };

type Answer = { status: number; text: string };

export class Handlers {
  readonly #receiver: Receiver;
  readonly #reactions: Reactions;
  readonly #subscriptions: string[];
  readonly #options: HandlerOptions;

  constructor(receiver: Receiver, reactions: Reactions, options: HandlerOptions) {
    const entries = typeof reactions === "object" ? Object.entries(reactions ?? {}) : [];
    if (entries.length === 0 || entries.some(([, reaction]) => typeof reaction !== "function")) {
      throw new TypeError("A handler needs an object with a function for each subscription, such as { mails: sendMail }.");
    }
    checkHandlerOptions("A handler", options);
    this.#receiver = receiver;
    this.#reactions = reactions;
    this.#subscriptions = Object.keys(reactions);
    this.#options = options;
  }

  webhook(): WebhookHandler {
    // On Lambda, the second argument is the context.
    const handle = async (request: WebhookRequest, response?: Partial<NodeResponse>) => {
      const reply = replyFor(request, response);
      return reply(await this.#answer(request));
    };
    return handle as WebhookHandler;
  }

  /** A failure fails the whole batch. A list of failed messages would lose them, unless the trigger is set up to read it. */
  sqs(): SqsHandler {
    return async (event) => {
      if (!Array.isArray(event?.Records)) throw new TypeError("The handler for SQS needs a Lambda event with Records.");
      const failures = await this.#reactToMessages(event.Records);
      if (failures.length > 0) throw failures[0];
    };
  }

  /** Goes on after a failure, because the other messages would otherwise follow a bad one into the dead letters, without any attempt. */
  async #reactToMessages(messages: readonly SqsRecord[]): Promise<unknown[]> {
    const failures: unknown[] = [];
    const failedGroups = new Set<string | undefined>();
    for (const message of messages) {
      // A FIFO queue promises the order within a group.
      const group = message.attributes?.MessageGroupId;
      if (group !== undefined && failedGroups.has(group)) continue;
      try {
        await this.#react(this.#receiver.openMessage(message, this.#subscriptions));
      } catch (error) {
        // Each further message would wait for the whole time limit.
        if (isOutage(error)) throw error;
        failures.push(error);
        failedGroups.add(group);
      }
    }
    return failures;
  }

  async #answer(request: WebhookRequest): Promise<Answer> {
    let envelope: Envelope;
    try {
      envelope = await this.#receiver.openRequest(request, this.#subscriptions);
    } catch (error) {
      const status = error instanceof LeatError && error.status === undefined ? REFUSALS[error.code] : undefined;
      if (status) return { status, text: (error as LeatError).message };
      console.error("The request of a webhook could not be checked:", error);
      // The caller can be anybody, so it does not get the cause.
      return { status: 503, text: "The request could not be checked. The log of the receiver has the cause." };
    }
    try {
      await this.#react(envelope);
      return { status: 200, text: "" };
    } catch (error) {
      console.error(`The reaction to the subscription ${JSON.stringify(envelope.subscription_id)} has failed:`, error);
      // After a 503, Leat neither halves the batch nor parks an event.
      return { status: isOutage(error) ? 503 : 500, text: error instanceof Error ? error.message : String(error) };
    }
  }

  async #react(envelope: Envelope): Promise<void> {
    const { subscription, events, isResent } = await this.#receiver.resolve(envelope, this.#options);
    for (const event of events) await this.#reactions[subscription]!(event, { subscription, isResent });
  }
}

/** Returns the function that gives an answer the form of the platform. */
function replyFor(request: WebhookRequest, response: Partial<NodeResponse> | undefined): (answer: Answer) => unknown {
  if (isNodeResponse(response)) {
    return ({ status, text }) => {
      // The rest of a refused body is not read, so the connection cannot take another request.
      response.writeHead(status, status === REFUSALS.too_large ? { ...TEXT, connection: "close" } : TEXT);
      response.end(text);
    };
  }
  if (isPlainObject(request)) return ({ status, text }) => ({ statusCode: status, headers: { ...TEXT }, body: text });
  if (request && "bodyUsed" in request) return ({ status, text }) => new Response(text, { status, headers: TEXT });
  // A framework such as Fastify would send any result with the status 200, and Leat would not repeat the events of a failure.
  throw new TypeError("A handler needs a Request of fetch, Node's request and response, or a Lambda event. With other objects, call receive.");
}

function isNodeResponse(response: Partial<NodeResponse> | undefined): response is NodeResponse {
  return typeof response?.writeHead === "function" && typeof response.end === "function";
}

/** It does not compare with `Object.prototype`, because a test runner can have several of those. */
function isPlainObject(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return false;
  const prototype: object | null = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** Whether Leat was unavailable, so that the event is not at fault. */
function isOutage(error: unknown): boolean {
  const failure = error instanceof UnknownOutcomeError ? error.cause : error;
  if (!(failure instanceof LeatError)) return false;
  return failure.status === undefined ? failure.code === "no_answer" : isTemporary(failure);
}
