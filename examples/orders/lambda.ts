// Runs the service as an AWS Lambda function with a URL.

import { GetSecretValueCommand, SecretsManagerClient } from "@aws-sdk/client-secrets-manager";
import { createApp } from "./app.ts";
import type { App } from "./app.ts";

type FunctionUrlEvent = {
  rawPath: string;
  headers: Record<string, string>;
  body?: string;
  isBase64Encoded: boolean;
  requestContext: { domainName: string; http: { method: string } };
};

/** A page that waits at Leat would hold one of its invocations. */
const PAGE_INTERVAL_MS = 2_000;

const { LEAT_URL, LEAT_TOKEN_SECRET } = process.env;
const secretsManager = new SecretsManagerClient();
let app: App | undefined;

async function openApp(): Promise<App> {
  const secret = await secretsManager.send(new GetSecretValueCommand({ SecretId: LEAT_TOKEN_SECRET }));
  return createApp(LEAT_URL!, secret.SecretString!, PAGE_INTERVAL_MS);
}

export async function handler({ rawPath, headers, body, isBase64Encoded, requestContext }: FunctionUrlEvent) {
  const { domainName, http } = requestContext;
  const request = new Request(`https://${domainName}${rawPath}`, {
    method: http.method,
    headers,
    body: body === undefined ? null : Buffer.from(body, isBase64Encoded ? "base64" : "utf8"),
  });
  app ??= await openApp();
  const response = await app(request);
  // The token may have been replaced, so the next invocation reads the secret again.
  if (response.status === 500) app = undefined;
  return {
    statusCode: response.status,
    headers: Object.fromEntries(response.headers),
    body: await response.text(),
  };
}

/** The function that Leat calls. Its URL is public, so every path leads to the receiver. */
export const receiver = (event: FunctionUrlEvent) => handler({ ...event, rawPath: "/events" });
