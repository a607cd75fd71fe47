// Turns the calls and messages of subscriptions into events.

import { complete } from "../common/returned.js";
import type { Options } from "../common/types.js";
import type { Warnings } from "../common/warnings.js";
import { checkOptions, hasCode, LeatError } from "../errors.js";
import type { Client } from "../events/client.js";
import { decodeReserved } from "../events/base64-json.js";
import { withWholeCharacters } from "../events/data.js";
import { haveSameOrigin, withOrigin } from "../events/feed.js";
import type { Found } from "../events/found.js";
import { recoveryAdvice } from "../events/pages.js";
import type { Reader } from "../events/pages.js";
import type { Declarations } from "../events/stored-form.js";
import { CallOrder } from "./calls.js";
import { Signatures } from "./signatures.js";
import type { Delivery, HandlerOptions, ReceiveOptions, SqsMessage, WebhookRequest } from "./types.js";

export type Sent = Found & { expired?: number };

/** The body of a call or message. */
export type Envelope = {
  subscription_id: string;
  basin: string;
  history?: string;
  /** The earlier history to which the position of a resent event belongs. */
  parked_in?: string;
  resent?: boolean;
  when?: "due";
  events: Sent[];
};

export class Receiver {
  /** The `groupByTag` of each queue to which this client has subscribed. A message does not name it. */
  readonly groupPrefixes: Map<string, string | undefined>;
  readonly warnings: Warnings;
  readonly #reader: Reader;
  readonly #declarations: Declarations;
  readonly #signatures: Signatures;
  readonly #options: Options<"deliver">;
  readonly #orders: Map<string, CallOrder>;

  /** Subscriptions belong to the basin, so the receivers of its streams share what they know about them. */
  constructor({ connection, declarations, reader, warnings, options }: Client, parent?: Receiver) {
    this.groupPrefixes = parent ? parent.groupPrefixes : new Map();
    this.warnings = warnings;
    this.#declarations = declarations;
    this.#reader = reader;
    this.#signatures = parent ? parent.#signatures : new Signatures(connection);
    this.#orders = parent ? parent.#orders : new Map();
    this.#options = options;
  }

  /** All handlers of a client share it, because a program may create one for each request. */
  orderOf(subscription: string): CallOrder {
    const order = this.#orders.get(subscription) ?? new CallOrder(subscription);
    this.#orders.set(subscription, order);
    return order;
  }

  /** Returns the body of a call that Leat has signed for one of these subscriptions. */
  async openRequest(request: WebhookRequest, subscriptions: readonly string[]): Promise<Envelope> {
    return this.#open(await this.#signatures.verifiedBody(request), subscriptions);
  }

  /** A message has no signature, because IAM decides who may send to a queue. */
  openMessage(message: SqsMessage, subscriptions: readonly string[]): Envelope {
    const { body, Body } = (message ?? {}) as { body?: unknown; Body?: unknown };
    const text = typeof message === "string" ? message : (body ?? Body);
    if (typeof text !== "string") {
      throw new TypeError(
        "A message must be one of the Records of a Lambda event, a message of the AWS SDK, or its body.",
      );
    }
    return this.#open(text, subscriptions);
  }

  /** Reads the events that were too large to send, and applies the options for those without content. */
  async resolve(envelope: Envelope, options: HandlerOptions): Promise<Delivery> {
    const { subscription_id: subscription, resent, events: sent } = envelope;
    const history = envelope.parked_in ?? envelope.history ?? undefined;
    const events: Found[] = [];
    for (const element of sent) {
      const event = element.reference ? await this.#read(element) : element;
      // A timer can wait for years, so its erasure is to be expected.
      if (event.erased && envelope.when === "due") continue;
      if (event.expired !== undefined) await this.#reportExpired(subscription, event.position, event.expired, options);
      else if (this.#accepts(event, options)) events.push(this.#declarations.decodeForApply(event));
    }
    return withHidden({ subscription, events, isResent: resent === true }, { history });
  }

  #open(text: string, subscriptions: readonly string[]): Envelope {
    const envelope = parseEnvelope(text);
    // All subscriptions of a store share the keys, so another one could be pointed at this receiver.
    if (envelope.basin !== this.#options.basin || !subscriptions.includes(envelope.subscription_id)) {
      const sender = `${JSON.stringify(envelope.subscription_id)} of the basin ${JSON.stringify(envelope.basin)}`;
      throw new LeatError(
        "other_subscription",
        `This receiver does not take the events of the subscription ${sender}.`,
      );
    }
    if (!envelope.events.every((event) => Array.isArray(event?.tags) && Number.isSafeInteger(event.position))) {
      const name = JSON.stringify(envelope.subscription_id);
      throw new LeatError(
        "bad_delivery",
        `The subscription ${name} does not have the format "events". Delete it, and create it with subscribe.`,
      );
    }
    for (const event of envelope.events) this.#declarations.unmark(event);
    return envelope;
  }

  async #read(sent: Sent): Promise<Sent> {
    const { position, timestamp } = withOrigin(sent);
    try {
      const event = await this.#reader.at(position);
      // The placeholder of a repair need not have the timestamp of its event.
      if (event?.lost) return event;
      // A message can outlast its stream, and the position then belongs to another event.
      if (!event || !haveSameOrigin(event, sent)) throw this.#reader.otherHistory();
      return event;
    } catch (error) {
      if (hasCode(error, "events_gone")) return { position, timestamp, type: "", tags: [], expired: 1 };
      throw error;
    }
  }

  async #reportExpired(name: string, position: number, count: number, { onExpired }: HandlerOptions): Promise<void> {
    if (onExpired) return void (await complete(onExpired({ subscription: name, position, count }), "onExpired"));
    const fact = `${count} events up to position ${position} have expired or were trimmed before their delivery.`;
    const lastResort = "To go on anyway, give the receiver the option onExpired, which leaves out the missing events.";
    const message = `${fact} ${recoveryAdvice(this.#options.stream)}. ${lastResort}`;
    throw new LeatError("events_gone", message, { position, oldest: position + 1 });
  }

  #accepts(event: Found, options: HandlerOptions): boolean {
    if (!event.erased && !event.lost) return true;
    const kind = event.lost ? "lost" : "erased";
    const treatment = options[kind] ?? this.#options[kind] ?? "error";
    if (treatment !== "error") return treatment === "deliver";
    const remedy = `To go on without such events, give the receiver the option ${kind}: "skip".`;
    const message = `The event at position ${event.position} was ${kind}. ${remedy}`;
    throw new LeatError(`event_${kind}`, message, { position: event.position });
  }
}

/** Adds fields that are not enumerable, so that programs which compare or store the object see no change. */
export function withHidden<Shown extends object, Hidden extends object>(shown: Shown, hidden: Hidden): Shown & Hidden {
  for (const [name, value] of Object.entries(hidden)) Object.defineProperty(shown, name, { value });
  return shown as Shown & Hidden;
}

export function checkHandlerOptions(method: string, options: HandlerOptions, further: string[] = []): void {
  checkOptions(method, options, ["erased", "lost", "onExpired", ...further]);
  for (const kind of ["erased", "lost"] as const) {
    if (![undefined, "error", "skip"].includes(options[kind])) {
      throw new TypeError(`${kind} must be "error" or "skip", but is ${JSON.stringify(options[kind])}.`);
    }
  }
}

/** Checks the options of a call, and returns the names of its subscriptions. */
export function subscriptionsOf(method: string, options: ReceiveOptions): string[] {
  const names = [options?.subscription].flat();
  if (names.length === 0 || names.some((name) => typeof name !== "string")) {
    throw new TypeError(`${method} needs the option subscription, with the name or the names that it accepts.`);
  }
  checkHandlerOptions(method, options, ["subscription"]);
  return names;
}

function parseEnvelope(text: string): Envelope {
  try {
    const envelope = JSON.parse(withWholeCharacters(text));
    if (typeof envelope.subscription_id === "string" && Array.isArray(envelope.events)) {
      envelope.events.forEach(decodeReserved);
      return envelope;
    }
  } catch {
    // The error of the parser would quote the body, which can have personal data.
  }
  throw new LeatError("bad_delivery", "The body is not a batch of events from a subscription.");
}
