// Runs the user's reactions for one webhook request (a *call*), or for some messages of SQS.
//
// Leat keeps one position for a subscription, so a response can acknowledge only the events before the first unfinished
// one. The reactor checks the signature, runs the events as `schedule` permits, and responds with that position and the
// reason for stopping. It begins no reaction in the second half of the timeout, so that the running ones can finish.
// For SQS, it returns the messages to redeliver. `handlers` adapts it to each platform.
//
// Delivery is at least once: after a crash or a lost response, finished events come again. A retry can also arrive
// while a reaction of the timed-out call still runs. Within one client, `calls` makes the retry wait for a limited
// time; in another process, the two can overlap. See docs/design/handlers.md.

import { complete } from "../common/returned.js";
import { answer, answerToFailure, answerToProgress, answerToUnchecked } from "./answers.js";
import { isOutage, isOutageOfLeat, isUnavailable } from "./answers.js";
import type { Answer } from "./answers.js";
import type { Call } from "./calls.js";
import { attemptOf, countIn, timeoutMsOf } from "./incoming.js";
import { withHidden } from "./receiver.js";
import type { Envelope, Receiver, Sent } from "./receiver.js";
import { keysOf, Schedule } from "./schedule.js";
import { signedAtMsOf } from "./signatures.js";
import type { HandlerOptions, HandlerReactions, SqsRecord, WebhookRequest } from "./types.js";

/** If a batch of this size has no key, `groupByTag` is probably misspelt. */
const KEYLESS_EVENTS_MIN = 10;

/** The events of one call or message. `attempt` counts the deliveries of the first event, if the sender reports it. */
type Batch = { envelope: Envelope; call: Call; attempt: number | undefined };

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
    // Leat sends an empty batch to tell an unavailable receiver from a bad event.
    if (envelope.events.length === 0) return answer(200, "");
    this.#warnWithoutKeys(envelope);
    const batch = { envelope, call, attempt: attemptOf(request) };
    const schedule = new Schedule(envelope.events, this.#options);
    const order = this.#receiver.orderOf(envelope.subscription_id);
    const sending = { signedAtMs: signedAtMsOf(request), timeoutMs: timeoutMsOf(request) };
    const obstacle = await call.waitFor(() => order.run(call, sending, () => this.#run(batch, schedule)));
    if (!obstacle) return conclude(batch, schedule);
    console.warn(`A call of the subscription "${envelope.subscription_id}" has begun no reaction. ${obstacle}`);
    return answer(503, obstacle);
  }

  /**
   * Runs the reactions for messages of SQS, and returns those that must be redelivered. It goes on after a failure.
   * Otherwise good messages would follow a bad one into the dead-letter queue, untried.
   */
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
        this.#warnAboutSecondKey(envelope);
        const batch = { envelope, call, attempt: countIn(message.attributes?.ApproximateReceiveCount) };
        for (const index of envelope.events.keys()) {
          await this.#react(batch, index).catch((error: unknown) => {
            logFailure(batch, index, error);
            throw error;
          });
        }
        return true;
      } catch (error) {
        if (!subscription) console.error("A message of SQS has failed:", error);
        unfinished.errors.push(error);
        if (isUnavailable(error)) unavailable.add(subscription);
        // While Leat is unavailable, each further message would wait for the whole timeout.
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

  #warnWithoutKeys({ subscription_id: name, events }: Envelope): void {
    const { concurrency = 1, groupByTag } = this.#options;
    if (concurrency > 1 && groupByTag === undefined && events.some(({ type, stream }) => type && !stream)) {
      const fact = `The events of "${name}" come from one stream, so they run one at a time.`;
      const remedy = 'To use concurrency, add groupByTag, such as "order:".';
      this.#receiver.warnings.once(`keys of ${name}`, `${fact} ${remedy}`);
    }
    if (groupByTag === undefined || events.length < KEYLESS_EVENTS_MIN) return;
    if (events.some((event) => keysOf(event, groupByTag).length > 0)) return;
    const fact = `No event in a batch of "${name}" has a tag that begins with ${JSON.stringify(groupByTag)}`;
    this.#receiver.warnings.once(`keys of ${name}`, `${fact}, so they run one at a time. Check groupByTag.`);
  }

  #warnAboutSecondKey({ subscription_id: name, events }: Envelope): void {
    const prefix = this.#receiver.groupPrefixes.get(name);
    const event = prefix !== undefined && events.find((event) => keysOf(event, prefix).length > 1);
    if (!event) return;
    const fact = `The event at position ${event.position} has several tags that begin with ${JSON.stringify(prefix)}.`;
    const limit = `A message of a FIFO queue has one group, so "${name}" keeps its order only for the first tag.`;
    const remedy = "A webhook with concurrency and groupByTag keeps the order for all.";
    this.#receiver.warnings.once(`second key of ${name}`, `${fact} ${limit} ${remedy}`);
  }

  /** Begins all events that may begin now, and returns when these and the ones that follow them have ended. */
  async #run(batch: Batch, schedule: Schedule): Promise<void> {
    const running: Promise<void>[] = [];
    while (hasTimeForMore(batch, schedule)) {
      const index = schedule.take();
      if (index === undefined) break;
      const ended = this.#react(batch, index).then(
        () => schedule.succeed(index),
        (error: unknown) => {
          schedule.fail(index, { error, isLate: batch.call.hasEnded });
          // One outage fails all running reactions, so it is not logged again for later events.
          if (!isOutage(error) || !schedule.hasFailureBefore(index)) logFailure(batch, index, error);
        },
      );
      running.push(ended.then(() => this.#run(batch, schedule)));
    }
    await Promise.all(running);
  }

  /**
   * Runs the reaction for one event of a batch. The event is fetched and decoded only now, so that a bad one does not
   * fail those before it.
   */
  async #react(batch: Batch, index: number): Promise<void> {
    const { envelope, call } = batch;
    call.throwIfEnded();
    const single = { ...envelope, events: [envelope.events[index]!] };
    const { subscription, events, isResent, history } = await this.#receiver.resolve(single, this.#options);
    const [event] = events;
    if (!event) return;
    call.throwIfEnded();
    const hidden = { history, signal: call.signal, attempt: attemptAt(batch, index) };
    const context = withHidden({ subscription, isResent }, hidden);
    await complete(this.#reactions[subscription]!(event, context), `The reaction to ${JSON.stringify(subscription)}`);
    // The reaction may have given up at its signal, which promises that the event comes again.
    call.signal.throwIfAborted();
  }
}

/**
 * Whether `leat-next` will reach Leat. A gateway that has dropped `leat-attempt` is likely to drop that header too, and
 * Leat then retries the whole batch.
 */
function keepsProgress({ attempt }: Batch): boolean {
  return attempt !== undefined;
}

function attemptAt({ attempt }: Batch, index: number): number | undefined {
  return attempt === undefined || index === 0 ? attempt : 1;
}

/** Whether another reaction may begin. The second half of the timeout is reserved for the running ones. */
function hasTimeForMore(batch: Batch, { begun }: Schedule): boolean {
  if (batch.call.hasEnded) return false;
  return begun === 0 || !keepsProgress(batch) || !batch.call.isHalfOver;
}

/** Builds the response from the first unfinished event, and logs that event if the call has ended too early. */
function conclude(batch: Batch, { begun, done, failure }: Schedule): Answer {
  const next = batch.envelope.events[done];
  if (!next) return answer(200, "");
  const stop = { position: next.position, hasProgress: done > 0, keepsProgress: keepsProgress(batch) };
  if (failure) return answerToFailure(failure, stop);
  if (!batch.call.hasEnded) return answerToProgress(stop);
  const error = `The call has ended before the reaction has ${begun > done ? "returned" : "begun"}.`;
  logFailure(batch, done, error);
  // If no reaction has begun, the response names no event. Leat would count that as a failure of the event.
  return begun === 0 ? answer(504, error) : answerToFailure({ error, isLate: true }, stop);
}

function logFailure(batch: Batch, index: number, error: unknown): void {
  const { subscription_id: subscription, events } = batch.envelope;
  const attempt = attemptAt(batch, index);
  const place = describe(events[index]!) + (attempt ? `, in attempt ${attempt}` : "");
  const text = `The reaction to the subscription ${JSON.stringify(subscription)} has failed at ${place}:`;
  // The console would take a percent sign in the type for a placeholder.
  console.error(text.replaceAll("%", "%%"), error);
}

function describe({ position, type, expired }: Sent): string {
  if (expired !== undefined) return `the expired events up to position ${position}`;
  return `the event of the type ${JSON.stringify(type)} at position ${position}`;
}
