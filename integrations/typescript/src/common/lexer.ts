// Splits the text of a function into tokens, and finds its variables.
//
// This is no parser. Where it errs, it errs alike for the same text, and it never throws.

export type Token = {
  text: string;
  /** A `shorthand` is both the key of an object and a variable, as in `{ id }`. */
  role: "variable" | "shorthand" | "other";
  /** Whether white space or a comment comes before it that a minifier would have removed. */
  followsLayout: boolean;
  /** The index of the bracket around it, or -1. */
  parent: number;
  /** The index of the closing bracket if it opens one, and otherwise its own. */
  end: number;
};

/** A variable that the function declares, and the indexes of the tokens that can see it. */
export type Binding = { name: string; from: number; to: number };

const SPACE = /(?:\s+|\/\/.*|\/\*[^]*?\*\/)*/y;
const WORD = /[\p{ID_Continue}$#]+/uy;
const NAME = /^[\p{ID_Start}$_]/u;
const STRING = /"(?:\\[^]|[^"\\])*"|'(?:\\[^]|[^'\\])*'/y;
/** From the start of a template or the end of a placeholder, to the next placeholder or the end of the template. */
const TEMPLATE = /[`}](?:\\[^]|\$(?!\{)|[^`\\$])*(?:`|\$\{)/y;
const PATTERN = /\/(?:\\.|\[(?:\\.|[^\]\\\n])*\]|[^/\\[\n])+\/\w*/y;
const PUNCTUATOR = /=>|\.\.\.|\+\+|--|[=!]==?|[^]/y;
/** After these, a slash divides, and does not begin a regular expression. */
const VALUE_END = /(?<!^(?:return|typeof|case|else|in|of|void|await|throw))(?<=[\p{ID_Continue}$)\]"'`]|\+\+|--)$/u;
const BEFORE_BLOCK = [")", "=>", ";", "{", "}", "else", "try", "catch", "finally", "do"];
const BEFORE_CONDITION = ["if", "for", "while", "switch", "await"];
const DECLARATIONS = ["let", "const", "var"];

export function tokensOf(text: string): Token[] {
  const tokens: Token[] = [];
  const open: number[] = [];
  let offset = 0;
  const take = (pattern: RegExp) => {
    pattern.lastIndex = offset;
    const found = pattern.exec(text)?.[0];
    offset += found?.length ?? 0;
    return found;
  };
  for (let space = take(SPACE); offset < text.length; space = take(SPACE)) {
    const previous = tokens.at(-1)?.text ?? "";
    const opener = tokens[open.at(-1) ?? -1];
    const isTemplate = text[offset] === "`" || (text[offset] === "}" && opener?.text.endsWith("${"));
    // The name of a field can be a keyword, as in `flow.in / 2`.
    const followsValue = VALUE_END.test(previous) || tokens.at(-2)?.text === ".";
    const literal = isTemplate ? take(TEMPLATE) : followsValue ? undefined : take(PATTERN);
    const next = literal ?? take(STRING) ?? take(WORD) ?? take(PUNCTUATOR)!;
    if (opener && /^[)\]}]/.test(next)) tokens[open.pop()!]!.end = tokens.length;
    const followsLayout = Boolean(space) && (space !== " " || /^(?:[,;:{)=]|=>)$/.test(previous));
    tokens.push({ text: next, role: "other", followsLayout, parent: open.at(-1) ?? -1, end: tokens.length });
    if (/^[([{]$|\$\{$/.test(next)) open.push(tokens.length - 1);
  }
  return tokens.map((token, index) => ({ ...token, role: roleOf(tokens, index) }));
}

/** The parameters and the declared variables, in the order of the text. */
export function bindingsOf(tokens: readonly Token[]): Binding[] {
  const textAt = (index: number) => tokens[index]?.text ?? "";
  const bind = (first: number, from: number, to: number) =>
    tokens
      .slice(first, (tokens[first]?.end ?? 0) + 1)
      .filter(({ role }) => role !== "other")
      .map(({ text }) => ({ name: text, from, to }));
  return tokens.flatMap(({ text, end, parent }, index) => {
    if (textAt(end + 1) === "=>" && text !== ")") return bind(index, index, findEnd(tokens, end + 1, [",", ";"]));
    const isParameters = text === "(" && textAt(end + 1) === "{" && !BEFORE_CONDITION.includes(textAt(index - 1));
    if (isParameters) return bind(index, index, tokens[end + 1]!.end);
    if (!DECLARATIONS.includes(text)) return [];
    const scopeEnd = textAt(parent) === "(" ? endOfLoop(tokens, parent) : (tokens[parent]?.end ?? tokens.length);
    const last = findEnd(tokens, index, [";"]);
    const commas = tokens.slice(index, last).filter((token) => token.parent === parent && token.text === ",");
    return [index, ...commas.map((comma) => comma.end)].flatMap((before) => bind(before + 1, parent, scopeEnd));
  });
}

function roleOf(tokens: readonly Token[], index: number): Token["role"] {
  const { text, parent } = tokens[index]!;
  const before = tokens[index - 1]?.text ?? "";
  const after = tokens[index + 1]?.text ?? "";
  if (!NAME.test(text) || before === ".") return "other";
  const isKey = ["{", ","].includes(before) && isObject(tokens, parent);
  if (!isKey) return "variable";
  return [",", "}", "="].includes(after) ? "shorthand" : "other";
}

/** Whether the token opens an object or the pattern of one, and no block. */
function isObject(tokens: readonly Token[], index: number): boolean {
  if (tokens[index]?.text !== "{" || BEFORE_BLOCK.includes(tokens[index - 1]?.text ?? "")) return false;
  // A block can also follow the colon of a `case`.
  return tokens[findEnd(tokens, index + 1, [";"])]?.text !== ";";
}

function endOfLoop(tokens: readonly Token[], head: number): number {
  const body = tokens[head]!.end + 1;
  return tokens[body]?.text === "{" ? tokens[body].end : findEnd(tokens, body, [";"]);
}

/** The index of the next separator within the same brackets, or that of their end. */
function findEnd(tokens: readonly Token[], start: number, separators: readonly string[]): number {
  const parent = tokens[start]?.parent ?? -1;
  const end = tokens[parent]?.end ?? tokens.length;
  for (let index = start; index < end; index++) {
    if (tokens[index]!.parent === parent && separators.includes(tokens[index]!.text)) return index;
  }
  return end;
}
