// Checks what a browser sends.

import type { Context } from "hono";
import { HTTPException } from "hono/http-exception";
import * as z from "zod";

export const Id = z.string().regex(/^[\w-]{1,64}$/, "must have 1 to 64 letters, digits, - or _");
export const Name = z
  .string()
  .trim()
  .regex(/^\P{Cc}{1,50}$/u, "must be a line of 1 to 50 characters");
export const Line = z
  .string()
  .trim()
  .regex(/^\P{Cc}{1,254}$/u, "must be a line of 1 to 254 characters");
export const Email = Line.regex(/^[^\s@]+@[^\s@]+$/, "must be an address such as ann@example.com");
export const Count = z
  .string()
  .regex(/^\d{1,9}$/, "must be a whole number below a billion")
  .transform(Number);
export const Position = z.coerce.number().int().min(0).optional();
export const UtcTime = z.iso
  .datetime({ local: true, error: "must be a time such as 2040-05-02T20:00" })
  .startsWith("20", "must be in this century")
  .transform((text) => new Date(text.replace(/Z?$/, "Z")));

export function checked<Shape extends z.ZodRawShape>(fields: unknown, shape: Shape): z.output<z.ZodObject<Shape>> {
  const result = z.object(shape).safeParse(fields, { error: () => "is missing or invalid" });
  if (result.success) return result.data;
  const [{ path, message }] = result.error.issues;
  throw new HTTPException(400, { message: `the field ${path.join(".")} ${message}` });
}

export async function formOf<Shape extends z.ZodRawShape>(
  c: Context,
  shape: Shape,
): Promise<z.output<z.ZodObject<Shape>>> {
  const fields = await c.req.parseBody().catch(() => ({}));
  return checked(fields, shape);
}
