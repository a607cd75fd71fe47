// Hashes the fields and choices of a schema.

import { hash } from "../common/code-hash.js";

const OPTIONS = { target: "draft-2020-12" };
/** Texts for people, and values that can be computed anew in each process. */
const IGNORED = [
  ...["description", "title", "examples", "deprecated", "message", "expects", "~standard"],
  ...["default", "defaultValue", "fallback", "checks", "requirement", "pattern"],
  ...["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "minLength", "maxLength", "minItems", "maxItems"],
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

/**
 * The definitions of Zod and Valibot are plain data. Not all their schemas have Standard JSON Schema, and that shows
 * only the ends of a pipe.
 */
function describe(schema: Schema): unknown {
  const { vendor, jsonSchema } = schema["~standard"]!;
  const definition = (vendor === "valibot" || vendor === "zod") && unlessThrown(() => new Outline().of(schema));
  const sides = ["input", "output"] as const;
  return definition || sides.map((side) => unlessThrown(() => new Outline().of(jsonSchema?.[side](OPTIONS))));
}

/** Collects the parts of a description that count, in a fixed order. */
class Outline {
  readonly #numbers = new Map<object, number>();
  /** The texts of the lazy schemas around the present one. Each call of those can create further ones. */
  readonly #openGetters = new Set<string>();

  /** `key` is the keyword whose value it is. */
  of(value: unknown, key = ""): unknown {
    if (typeof value === "function") return key === "getter" ? this.#ofLazy(value as () => unknown) : undefined;
    if (typeof value !== "object" || value === null) return typeof value === "bigint" ? String(value) : value;
    if (this.#numbers.has(value)) return { sameAs: this.#numbers.get(value) };
    this.#numbers.set(value, this.#numbers.size);
    if (Array.isArray(value)) {
      const elements = value.map((element) => this.of(element));
      return UNORDERED.includes(key) ? elements.sort() : elements;
    }
    const hasNames = HOLDERS_OF_NAMES.includes(key);
    const parts: Record<string, unknown> = Object(hasNames ? value : definitionOf(value));
    const names = Object.keys(parts).filter((name) => hasNames || !(IGNORED.includes(name) || name.startsWith("_")));
    return names.sort().map((name) => [name, this.of(parts[name], hasNames ? "" : name)]);
  }

  #ofLazy(getter: () => unknown): unknown {
    const text = String(getter);
    if (this.#openGetters.has(text)) return undefined;
    this.#openGetters.add(text);
    const outline = this.of(unlessThrown(getter));
    this.#openGetters.delete(text);
    return outline;
  }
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
