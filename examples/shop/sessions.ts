// Recognises customers and the staff by signed cookies. This stands in for your login.

import { createHash, randomUUID, timingSafeEqual } from "node:crypto";
import type { Context } from "hono";
import { deleteCookie, getSignedCookie, setSignedCookie } from "hono/cookie";
import { HTTPException } from "hono/http-exception";

const CUSTOMER_SECONDS = 365 * 86_400;
const STAFF_SECONDS = 8 * 3_600;

export type Secrets = { hashKey: string; cookieKey: string; staffPassword: string };

/** A visitor gets an id with the first page, and so keeps a registration whose answer is lost. */
export async function ensureCustomer(c: Context, { cookieKey }: Secrets): Promise<string> {
  const customer = (await getSignedCookie(c, cookieKey, "customer")) || randomUUID();
  await setSignedCookie(c, "customer", customer, cookieKey, cookieOptions(c, CUSTOMER_SECONDS));
  return customer;
}

export async function signInStaff(c: Context, secrets: Secrets, password: string): Promise<void> {
  if (!timingSafeEqual(hashOf(password), hashOf(secrets.staffPassword))) {
    throw new HTTPException(403, { message: "the password is wrong" });
  }
  const endMs = Date.now() + STAFF_SECONDS * 1_000;
  await setSignedCookie(c, "staff", String(endMs), staffKey(secrets), cookieOptions(c, STAFF_SECONDS));
}

export function signOutStaff(c: Context): void {
  deleteCookie(c, "staff");
}

export async function isStaff(c: Context, secrets: Secrets): Promise<boolean> {
  const endMs = await getSignedCookie(c, staffKey(secrets), "staff");
  return Date.now() < Number(endMs);
}

/** A new password ends all sessions of the staff. */
function staffKey({ cookieKey, staffPassword }: Secrets): string {
  return `${cookieKey}:${staffPassword}`;
}

function cookieOptions(c: Context, maxAge: number): Parameters<typeof setSignedCookie>[4] {
  return { httpOnly: true, sameSite: "Lax", secure: c.req.url.startsWith("https:"), maxAge };
}

function hashOf(text: string): Buffer {
  return createHash("sha256").update(text).digest();
}
