// Hashes the fields and choices of a schema.

import { hash } from "../common/code-hash.js";

/** Zod would otherwise refuse to describe a schema that has a transform or a date anywhere. */
const OPTIONS = { target: "draft-2020-12", libraryOptions: { unrepresentable: "any" } };
/** Texts for people, and values that can be computed anew in each process. */
const IGNORED = [
  ...["description", "title", "examples", "deprecated", "message", "expects", "~standard"],
  ...["default", "defaultValue", "fallback", "checks", "requirement"],
];
/** The keys in these are names that the user has chosen. */
const HOLDERS_OF_NAMES = ["properties", "$defs", "entries", "shape"];
const UNORDERED = ["required", "enum"];

type Schema = {
  "~standard"?: { vendor?: string; jsonSchema?: Record<"input" | "output", (options: typeof OPTIONS) => unknown> };
  _zod?: { def: unknown };
  _def?: { shape?: () => unknown };
};

const hashes = new WeakMap<object, string>();

/** All schemas that cannot be described have the same hash. */
export function hashSchema(schema: object | undefined): string {
  if (!schema) return "";
  if (!hashes.has(schema)) hashes.set(schema, hash(JSON.stringify(describe(schema))));
  return hashes.get(schema)!;
}

/** Valibot, Zod Mini and earlier releases of Zod lack Standard JSON Schema, but their definitions are plain data. */
function describe(schema: Schema): unknown {
  const { vendor, jsonSchema } = schema["~standard"]!;
  const input = unlessThrown(() => outline(jsonSchema?.input(OPTIONS), []));
  const output = unlessThrown(() => outline(jsonSchema?.output(OPTIONS), []));
  const isPlain = vendor === "valibot" || vendor === "zod";
  return [input ?? (isPlain && unlessThrown(() => outline(schema, []))), output];
}

/** The parts of a description that count, in a fixed order. `key` is the keyword whose value it is. */
function outline(value: unknown, parents: readonly unknown[], key = ""): unknown {
  if (typeof value !== "object" || value === null) return typeof value === "bigint" ? String(value) : value;
  if (parents.includes(value)) return parents.indexOf(value);
  const path = [...parents, value];
  if (Array.isArray(value)) {
    const elements = value.map((element) => outline(element, path));
    return UNORDERED.includes(key) ? elements.sort() : elements;
  }
  const hasNames = HOLDERS_OF_NAMES.includes(key);
  const parts: Record<string, unknown> = Object(hasNames ? value : definitionOf(value));
  const names = Object.keys(parts).filter((name) => hasNames || !IGNORED.includes(name));
  return names.sort().map((name) => [name, outline(parts[name], path, hasNames ? "" : name)]);
}

/** Beside its definition, a schema of Zod 4 or Zod 3 has caches. */
function definitionOf(schema: Schema): unknown {
  if (schema._zod) return schema._zod.def;
  return schema._def ? { ...schema._def, shape: schema._def.shape?.() } : schema;
}

function unlessThrown(work: () => unknown): unknown {
  try {
    return work();
  } catch {
    return undefined;
  }
}
