// Reads the headers and the body of a webhook's request, in the forms of fetch, Node and Lambda.

import { isBuiltIn } from "../common/built-ins.js";
import { concat, fromBase64, utf8 } from "../common/bytes.js";
import { LeatError } from "../errors.js";
import type { WebhookRequest } from "./types.js";

/** The largest `batch_bytes` of a subscription. */
const BODY_BYTES_MAX = 8 << 20;
/** The largest `timeout_ms` of a subscription. It applies if a gateway drops the header `leat-timeout-ms`. */
const UNNAMED_TIMEOUT_MS = 30_000;

/** The fields of all forms. */
type Fields = {
  headers?: unknown;
  multiValueHeaders?: unknown;
  body?: unknown;
  rawBody?: unknown;
  bodyUsed?: boolean;
  readableEnded?: boolean;
  isBase64Encoded?: boolean;
  [Symbol.asyncIterator]?: () => AsyncIterator<Uint8Array | string>;
};

type NextChunk = () => Promise<{ done?: boolean; value?: Uint8Array | string }>;

/** The value of a header. `name` is in lower case. */
export function headerOf(request: WebhookRequest, name: string): string | undefined {
  const fields = (request ?? {}) as Fields;
  // A load balancer sends only one of the two fields.
  const headers = fields.headers ?? fields.multiValueHeaders;
  if (typeof headers !== "object" || headers === null) {
    throw new TypeError(
      "A request must be a Request, an IncomingMessage, a Lambda event of a URL or gateway, or { headers, body }.",
    );
  }
  if ("get" in headers && typeof headers.get === "function") return headers.get(name) ?? undefined;
  const value: unknown = Object.entries(headers).find(([given]) => given.toLowerCase() === name)?.[1];
  return value == null ? undefined : String(value);
}

/** The time for which Leat waits for the answer. */
export function timeoutMsOf(request: WebhookRequest): number {
  return countIn(headerOf(request, "leat-timeout-ms")) ?? UNNAMED_TIMEOUT_MS;
}

/** The attempt of the first event. It is missing if a gateway drops the header. */
export function attemptOf(request: WebhookRequest): number | undefined {
  return countIn(headerOf(request, "leat-attempt"));
}

/** The number in a text, if it is whole and positive. */
export function countIn(text = ""): number | undefined {
  return /^[1-9]\d{0,8}$/.test(text) ? Number(text) : undefined;
}

/** The bytes that Leat has sent. */
export async function bodyOf(request: WebhookRequest): Promise<Uint8Array> {
  checkSize(Number(headerOf(request, "content-length") ?? 0));
  const fields = request as Fields;
  const chunks = fields.readableEnded ? undefined : fields[Symbol.asyncIterator]?.();
  if (chunks) return collect(() => chunks.next());
  const body = fields.rawBody ?? fields.body ?? (fields.readableEnded ? undefined : "");
  if (isWebStream(body) && !fields.bodyUsed) {
    const reader = body.getReader();
    return collect(() => reader.read());
  }
  const bytes = bytesOf(body, fields);
  checkSize(bytes.length);
  return bytes;
}

function bytesOf(body: unknown, { isBase64Encoded }: Fields): Uint8Array {
  if (typeof body === "string") return isBase64Encoded ? fromBase64(body) : utf8(body);
  if (ArrayBuffer.isView(body)) return new Uint8Array(body.buffer, body.byteOffset, body.byteLength);
  if (isBuiltIn(body, "ArrayBuffer")) return new Uint8Array(body);
  throw new TypeError(
    "The body of the request was already read or parsed, and its signature needs the bytes. " +
      "Put this route before any body parser.",
  );
}

function isWebStream(body: unknown): body is ReadableStream<Uint8Array> {
  return typeof (body as Partial<ReadableStream> | undefined)?.getReader === "function";
}

/** At the limit it only stops reading. Ending Node's iterator would close the connection before the answer. */
async function collect(next: NextChunk): Promise<Uint8Array> {
  const parts: Uint8Array[] = [];
  let length = 0;
  for (;;) {
    const { done, value = "" } = await next();
    if (done) return concat(parts);
    const part = typeof value === "string" ? utf8(value) : value;
    length += part.length;
    checkSize(length);
    parts.push(part);
  }
}

function checkSize(length: number): void {
  if (length > BODY_BYTES_MAX) throw new LeatError("too_large", "The body of the request exceeds 8 MiB.");
}
