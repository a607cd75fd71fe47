// Hashes the text of a function without the names that a minifier chooses.
//
// Each short name of a variable becomes a number, in the order of first use. So `a - b` and `b - a` still differ.

import { bindingsOf, tokensOf } from "./lexer.js";
import type { Binding, Token } from "./lexer.js";

/** Each gives 32 bits of a hash. */
const MULTIPLIERS = [0x9e3779b1, 0x85ebca77, 0xc2b2ae3d];
const TEXTS_MAX = 10_000;
const SHORT_KEYWORDS = ["do", "if", "in", "of", "for", "let", "new", "try", "var", "Map", "NaN", "Set", "URL"];
/** How bundlers call a function of another module, unless they have joined both modules. */
const IMPORTED_CALL = /^\( 0 , [\w$]{1,3} \. [\w$]+ \)$/;
const IMPORTED_CALL_TOKENS = 7;

/** A program can create a function for each call, but has few texts. */
const hashes = new Map<string, string>();

/** Stands for the code of a function. Comments, white space and very short names do not count. */
export function hashCode(code: unknown): string {
  const text = String(code);
  const known = hashes.get(text);
  if (known !== undefined) return known;
  if (hashes.size >= TEXTS_MAX) hashes.clear();
  const hashed = hash(JSON.stringify(withoutShortNames(text)));
  hashes.set(text, hashed);
  return hashed;
}

/** 24 hexadecimal digits. Browsers have `crypto.subtle` only on secure pages, and nobody gains by a collision. */
export function hash(text: string): string {
  const parts = MULTIPLIERS.map((multiplier) => {
    let part = text.length;
    for (let index = 0; index < text.length; index++) {
      part = Math.imul(part ^ text.charCodeAt(index), multiplier);
      part ^= part >>> 15;
    }
    return (part >>> 0).toString(16).padStart(8, "0");
  });
  return parts.join("");
}

function withoutShortNames(text: string): (string | number)[] {
  const tokens = tokensOf(text);
  const bindings = bindingsOf(tokens);
  // A large bundle runs out of names with two characters. Elsewhere, `add` and `sub` must differ.
  const isMinified = looksMinified(tokens, bindings[0]);
  const lengthMax = isMinified ? 3 : 2;
  const numbers = new Map<string, number>();
  const numberOf = (variable: string) => numbers.get(variable) ?? numbers.set(variable, numbers.size).size - 1;
  const result: (string | number)[] = [];
  for (let index = 0; index < tokens.length; index++) {
    const { text: name, role } = tokens[index]!;
    const imported = importedCallAt(tokens, index);
    if (imported !== undefined && isMinified) {
      result.push(numberOf(imported));
      index += IMPORTED_CALL_TOKENS - 1;
      continue;
    }
    if (role === "shorthand") result.push(name, ":");
    const isVariable = (role === "variable" || role === "shorthand") && !SHORT_KEYWORDS.includes(name);
    // A minifier can use one name for several variables.
    const inScope = bindings.filter((binding) => binding.name === name && binding.from <= index && index <= binding.to);
    const scope = Math.max(-1, ...inScope.map(({ from }) => from));
    result.push(isVariable && name.length <= lengthMax ? numberOf(`${scope} ${name}`) : name);
  }
  return result;
}

/** Tools such as tsx remove only the white space, and leave the names of parameters and shorthands. */
function looksMinified(tokens: readonly Token[], first: Binding | undefined): boolean {
  const hasWrittenName = ({ text, role, parent }: Token, index: number) => {
    const isParameter = role === "variable" && parent === first?.from && tokens[index - 1]?.text === ",";
    return text.length > 3 && (isParameter || role === "shorthand");
  };
  return first?.name.length === 1 && !tokens.some((token) => token.followsLayout) && !tokens.some(hasWrittenName);
}

function importedCallAt(tokens: readonly Token[], index: number): string | undefined {
  const texts = tokens.slice(index, index + IMPORTED_CALL_TOKENS).map(({ text }) => text);
  return IMPORTED_CALL.test(texts.join(" ")) ? texts.join("") : undefined;
}
