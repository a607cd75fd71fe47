// One handler for each platform: fetch, Node, Lambda and SQS.

import { checkWholeNumber } from "../errors.js";
import type { Answer } from "./answers.js";
import { Call } from "./calls.js";
import { timeoutMsOf } from "./incoming.js";
import { Reactor } from "./reactor.js";
import { checkHandlerOptions } from "./receiver.js";
import type { Receiver } from "./receiver.js";
import { isRecent } from "./signatures.js";
import type { FetchHandler, HandlerOptions, HandlerReactions, LambdaAnswer, LambdaContext } from "./types.js";
import type { LambdaEvent, LambdaHandler, NodeHandler, NodeResponse, SqsAnswer, SqsEvent } from "./types.js";
import type { SqsOptions, WebhookHandler, WebhookRequest } from "./types.js";

/** A handler keeps this much of Leat's time limit for the network, in both directions. */
const NETWORK_RESERVE_MS = 1_000;
/** A function keeps this much of its own time for the answer. */
const LAMBDA_RESERVE_MS = 500;
/** A Lambda event has one of these. Those of Netlify, and the first version of VPC Lattice, lack the first. */
const LAMBDA_FIELDS = ["requestContext", "httpMethod", "raw_path"];
const NEEDS = {
  fetchHandler: "a Request of fetch",
  nodeHandler: "the request and the response of node:http",
  lambdaHandler: "the Lambda event of a function URL, gateway or load balancer",
  webhookHandler: "a Request of fetch, Node's request and response, or a Lambda event",
};

/** Each handler throws at the arguments of another platform, which might send its failures with the status 200. */
export class WebhookHandlers {
  readonly #reactor: Reactor;

  constructor(receiver: Receiver, reactions: object, options: HandlerOptions) {
    this.#reactor = new Reactor(receiver, reactions as HandlerReactions, options);
    checkWebhookOptions(options);
  }

  readonly fetch: FetchHandler = async (request) => {
    if (!isFetchRequest(request)) throw wrongArguments("fetchHandler");
    const call = new Call(senderLimitMsOf(request));
    // The requests of some platforms have no signal.
    const signal: AbortSignal | undefined = request.signal;
    const end = () => endByClosing(call);
    if (signal?.aborted) end();
    signal?.addEventListener("abort", end);
    const { status, headers, text } = await this.#answer(request, call);
    signal?.removeEventListener("abort", end);
    return refuseAsJson(new Response(text, { status, headers }), status);
  };

  readonly node: NodeHandler = async (request, response) => {
    if (!hasHeaders(request) || !isNodeResponse(response)) throw wrongArguments("nodeHandler");
    const call = new Call(senderLimitMsOf(request));
    const end = () => endByClosing(call);
    if (response.destroyed) end();
    response.on?.("close", end);
    const { status, headers, text } = await this.#answer(request, call);
    response.off?.("close", end);
    // Something else has answered, such as a middleware with a time limit.
    if (response.headersSent) return;
    // The rest of a refused body is not read, so the connection cannot take another request.
    const isTooLarge = status === 413 && !("leat-next" in headers);
    response.writeHead(status, isTooLarge ? { ...headers, connection: "close" } : headers);
    response.end(text);
  };

  readonly lambda: LambdaHandler = async (event, context) => {
    if (!isLambdaEvent(event)) throw wrongArguments("lambdaHandler");
    return this.#answerEvent(event, context);
  };

  /** Chooses the handler by the arguments. */
  readonly any = (async (request: WebhookRequest, second?: object) => {
    if (isNodeResponse(second)) return this.node(request, second);
    if (isLambdaEvent(request)) return this.#answerEvent(request, second);
    if (isPlainRequest(request)) {
      const answer = await this.#answerEvent(request, second);
      return refuseAsJson(answer, answer.statusCode);
    }
    if (isFetchRequest(request)) return this.fetch(request);
    throw wrongArguments("webhookHandler");
  }) as WebhookHandler;

  async #answerEvent(event: WebhookRequest, context: LambdaContext | undefined): Promise<LambdaAnswer> {
    const limitMs = Math.min(senderLimitMsOf(event) - ageMsOf(event), functionLimitMsOf(context));
    const { status, headers, text } = await this.#answer(event, new Call(limitMs));
    const answer = { statusCode: status, headers, body: text, isBase64Encoded: false };
    if (event.headers) return answer;
    // A load balancer reads only the form of headers that it has sent.
    const lists = Object.entries(headers).map(([name, value]) => [name, [value]]);
    return { ...answer, multiValueHeaders: Object.fromEntries(lists) };
  }

  #answer(request: WebhookRequest, call: Call): Promise<Answer> {
    return this.#reactor.answer(request, call).finally(() => call.release());
  }
}

export function sqsHandler(
  receiver: Receiver,
  reactions: object,
  options: SqsOptions,
): (event: SqsEvent, context?: LambdaContext) => Promise<SqsAnswer | void> {
  const reactor = new Reactor(receiver, reactions as HandlerReactions, options);
  checkHandlerOptions("sqsHandler", options, ["reportBatchItemFailures"]);
  const { reportBatchItemFailures: reports = false } = options;
  if (typeof reports !== "boolean") {
    throw new TypeError(`reportBatchItemFailures must be true or false, but is ${JSON.stringify(reports)}.`);
  }
  return async (event, context) => {
    if (!Array.isArray(event?.Records)) throw new TypeError("The handler for SQS needs a Lambda event with Records.");
    const call = new Call(functionLimitMsOf(context));
    const { messages, errors } = await reactor.reactToMessages(event.Records, call).finally(() => call.release());
    const ids = messages.flatMap((message) => message?.messageId || []);
    // If no message has succeeded, an error repeats the same ones, and also shows in the metrics of the function.
    const canReport = reports && ids.length === messages.length && messages.length < event.Records.length;
    const mustThrow = errors.length > 0 && !canReport;
    // A wrapper that passes `undefined` to a callback would report a success.
    if (mustThrow) throw errors[0] || new Error(`A reaction has thrown ${JSON.stringify(errors[0])}.`);
    return reports ? { batchItemFailures: ids.map((itemIdentifier) => ({ itemIdentifier })) } : undefined;
  };
}

function checkWebhookOptions(options: HandlerOptions): void {
  checkHandlerOptions("A handler", options, ["concurrency", "groupByTag"]);
  const { concurrency = 1, groupByTag } = options;
  if (typeof concurrency === "string") throw new TypeError("concurrency must be a number, but is a string.");
  checkWholeNumber("concurrency", concurrency, 1);
  if (groupByTag !== undefined && (typeof groupByTag !== "string" || groupByTag === "")) {
    throw new TypeError(
      `groupByTag must be the start of a tag, such as "order:", but is ${JSON.stringify(groupByTag)}.`,
    );
  }
}

function endByClosing(call: Call): void {
  call.end(new DOMException("The connection of the call has closed.", "AbortError"));
}

function functionLimitMsOf(context: LambdaContext | undefined): number {
  if (typeof context?.getRemainingTimeInMillis !== "function") return Infinity;
  return withoutReserve(context.getRemainingTimeInMillis(), LAMBDA_RESERVE_MS);
}

function senderLimitMsOf(request: WebhookRequest): number {
  return withoutReserve(timeoutMsOf(request), NETWORK_RESERVE_MS);
}

/** A reserve takes at most a tenth of the time. */
function withoutReserve(timeMs: number, reserveMs: number): number {
  return timeMs - Math.min(reserveMs, timeMs / 10);
}

/** The time since the gateway has got the request, which includes a cold start. */
function ageMsOf({ requestContext }: WebhookRequest & { requestContext?: object }): number {
  const { timeEpoch, requestTimeEpoch } = (requestContext ?? {}) as Record<string, number | undefined>;
  const arrivalMs = timeEpoch ?? requestTimeEpoch ?? 0;
  // A time that is older than any valid signature comes from a sample event.
  return isRecent(arrivalMs) ? Math.max(Date.now() - arrivalMs, 0) : 0;
}

/** Makes a failure throw when a framework that does not know its form would send it as JSON, with the status 200. */
function refuseAsJson<Result extends object>(answer: Result, status: number): Result {
  if (status === 200) return answer;
  const toJSON = () => {
    const remedy = "Send its status, headers and body, or use the handler for your platform.";
    throw new TypeError(`The answer of the handler is a failure, and must not be sent as JSON. ${remedy}`);
  };
  return Object.defineProperty(answer, "toJSON", { value: toJSON });
}

function wrongArguments(handler: keyof typeof NEEDS): TypeError {
  const remedy = "The README of leat-events has the line for each framework. With other objects, call receive.";
  return new TypeError(`${handler} needs ${NEEDS[handler]}. ${remedy}`);
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null;
}

function hasHeaders(value: unknown): boolean {
  return isObject(value) && isObject(value.headers ?? value.multiValueHeaders);
}

function isFetchRequest(value: unknown): value is Request {
  return isObject(value) && hasHeaders(value) && "bodyUsed" in value;
}

function isNodeResponse(value: unknown): value is NodeResponse {
  return isObject(value) && typeof value.writeHead === "function" && typeof value.end === "function";
}

/** A framework can have a field `requestContext` too, but Lambda's event is plain data. */
function isLambdaEvent(value: unknown): value is LambdaEvent {
  return isObject(value) && isPlainRequest(value) && LAMBDA_FIELDS.some((field) => value[field]);
}

/** Whether this is plain data with headers, and not the context in which a framework wraps its request. */
function isPlainRequest(value: unknown): boolean {
  if (!isObject(value) || ["request", "req", "raw"].some((field) => field in value)) return false;
  // It does not compare with `Object.prototype`, because a test runner can have several of those.
  const prototype: object | null = Object.getPrototypeOf(value);
  return (prototype === null || Object.getPrototypeOf(prototype) === null) && hasHeaders(value);
}
