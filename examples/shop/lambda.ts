// The three functions of template.yaml.

import { GetSecretValueCommand, PutSecretValueCommand, SecretsManagerClient } from "@aws-sdk/client-secrets-manager";
import { handle } from "@hono/aws-lambda";
import type { LambdaEvent } from "@hono/aws-lambda";
import type { Hono } from "hono";
import type { SqsHandler } from "leat-events";
import { createApp } from "./app.ts";
import type { Shop } from "./events.ts";
import { reactions, subscribe } from "./reactions.ts";
import { connect, sendMail } from "./services.ts";
import { createStream, ensureToken } from "./setup.ts";

/** A page that waited at Leat would hold an invocation for as long as it is open. */
const PAGE_INTERVAL_MS = 5_000;
/** While a page repeats a throttled request, it holds an invocation that Leat needs. An erasure gets more time. */
const VISITOR_TIMEOUT_MS = 10_000;

type Properties = { Queue: string; SecondsToPay: string };
type StackRequest = {
  RequestType: "Create" | "Update" | "Delete";
  ResponseURL: string;
  StackId: string;
  RequestId: string;
  LogicalResourceId: string;
  PhysicalResourceId?: string;
  ResourceProperties: Properties;
};

const { LEAT_URL: url = "", TOKEN_SECRET } = process.env;
const secretsManager = new SecretsManagerClient();
let shop: Shop | undefined;
let app: Hono | undefined;

export async function web(event: LambdaEvent): Promise<unknown> {
  shop ??= await openShop();
  app ??= await openApp(shop);
  const response = await handle(app)(event);
  if (response.statusCode === 500) await reset();
  return response;
}

export const react: SqsHandler<true> = async (...invocation) => {
  shop ??= await openShop();
  const handler = shop.sqsHandler(reactions(shop, sendMail), { reportBatchItemFailures: true });
  // The handler reports the messages that have failed, but throws if all of them have.
  const report = await handler(...invocation).catch(async (error: unknown) => {
    await reset();
    throw error;
  });
  if (report.batchItemFailures.length > 0) await reset();
  return report;
};

/** CloudFormation waits for the answer. Deleting the stack changes nothing in Leat, whose data stays. */
export async function setup(request: StackRequest): Promise<void> {
  const { StackId, RequestId, LogicalResourceId, PhysicalResourceId = "shop" } = request;
  let outcome: { Status: string; Reason?: string } = { Status: "SUCCESS" };
  try {
    if (request.RequestType !== "Delete") await prepareLeat(request.ResourceProperties);
  } catch (error) {
    console.error(error);
    outcome = { Status: "FAILED", Reason: String(error).slice(0, 1_000) };
  }
  // A text would get a content type, which the signature of the URL does not allow.
  const body = Buffer.from(JSON.stringify({ StackId, RequestId, LogicalResourceId, PhysicalResourceId, ...outcome }));
  const response = await fetch(request.ResponseURL, { method: "PUT", body });
  if (!response.ok) throw new Error(`CloudFormation has refused the answer with ${response.status}`);
}

async function prepareLeat({ Queue, SecondsToPay }: Properties): Promise<void> {
  const leat = { url, rootToken: firstToken(await readSecret("ROOT_TOKEN_SECRET")) };
  await createStream(leat);
  await ensureToken(leat, JSON.parse(await readSecret("TOKEN_SECRET")), (token) =>
    secretsManager.send(new PutSecretValueCommand({ SecretId: TOKEN_SECRET, SecretString: JSON.stringify(token) })),
  );
  await subscribe(connect(url, leat.rootToken), { queue: Queue }, Number(SecondsToPay) * 1_000);
}

/** While you change the root token, its secret has two lines, and perhaps comments. */
function firstToken(secret: string): string {
  return /^\s*([^#\s]\S*)/m.exec(secret)?.[1] ?? secret.trim();
}

async function openShop(timeoutMs?: number): Promise<Shop> {
  return connect(url, JSON.parse(await readSecret("TOKEN_SECRET")).token, timeoutMs);
}

async function openApp(shop: Shop): Promise<Hono> {
  const names = ["HASH_KEY_SECRET", "COOKIE_KEY_SECRET", "STAFF_PASSWORD_SECRET"];
  const [hashKey, cookieKey, staffPassword] = await Promise.all(names.map(readSecret));
  return createApp(shop, {
    secrets: { hashKey, cookieKey, staffPassword },
    leatUrl: url,
    intervalMs: PAGE_INTERVAL_MS,
    visitorShop: await openShop(VISITOR_TIMEOUT_MS),
  });
}

/** After a failure, the next invocation reads the secrets again, because a deployment may have replaced the token. */
async function reset(): Promise<void> {
  const former = shop;
  shop = undefined;
  app = undefined;
  await former?.close();
}

async function readSecret(variable: string): Promise<string> {
  const { SecretString } = await secretsManager.send(new GetSecretValueCommand({ SecretId: process.env[variable] }));
  if (!SecretString) throw new Error(`the secret in ${variable} has no text`);
  return SecretString;
}
