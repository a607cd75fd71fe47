// Which edits of a program give its models new states, in a plain layout and minified.
//
// The stream has no event of the model, so its sample notices nothing, and the table shows the hash alone. Views have
// the same hash.

import assert from "node:assert/strict";
import { test } from "node:test";
import { transformSync } from "esbuild";
import { EventStream } from "leat-events";
import type { Model } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { range } from "./support.js";

type Outcome = "folds again" | "does not";
type Apply = Model<unknown>["apply"];

const PROGRAM = `
  function credit(cents, amount) { return cents + amount; }
  function debit(cents, amount) { return cents - amount; }
  function add(list, item) { list.push(item); }
  function sub(list, item) { list.unshift(item); }
  function apply(wallet, { type, data }) {
    const { id, to } = data;
    if (/^fee\\/\\/a b$/.test(type)) return wallet;
    for (const part of data.parts) wallet.cents = credit(wallet.cents, part.cents * 2);
    add(wallet.notes, \`paid \${data.at} // to \${to}\`);
    wallet.last = { id, open: data.items.filter((item) => item.size > wallet.size) };
    return type === "closed" ? null : wallet;
  }
  globalThis.program = { apply, helpers: [credit, debit, add, sub] };`;

/** Code that is used more often takes the shortest names. */
const otherCode = (variables: number) =>
  range(variables)
    .map((n) => `let other${n} = Date.now(); globalThis.other = () => other${n}++ + other${n}++ + other${n}++;`)
    .join("\n");

const EDITS: [what: string, from: string, to: string, plain: Outcome, minified: Outcome][] = [
  ["a number", "* 2", "* 3", "folds again", "folds again"],
  ["an operator", "size > wallet", "size >= wallet", "folds again", "folds again"],
  ["a string", '"closed"', '"ended"', "folds again", "folds again"],
  ["a short field", "data.at", "data.on", "folds again", "folds again"],
  ["a short key", "{ id, open", "{ no: id, open", "folds again", "folds again"],
  ["a short name in a pattern", "{ id, to } = data", "{ id, cc: to } = data", "folds again", "folds again"],
  ["another variable", "${to}", "${id}", "folds again", "folds again"],
  ["swapped variables", "item.size > wallet.size", "wallet.size > item.size", "folds again", "folds again"],
  ["a text that looks like a comment", "// to", "// for", "folds again", "folds again"],
  ["a space in a regular expression", "a b$", "a  b$", "folds again", "folds again"],
  ["a call of debit instead of credit", "= credit(", "= debit(", "folds again", "does not"],
  ["a call of sub instead of add", "add(wallet", "sub(wallet", "folds again", "does not"],
  ["a long name of a variable", "(item) => item.", "(entry) => entry.", "folds again", "does not"],
  ["the body of a helper", "cents + amount", "cents + 2 * amount", "does not", "does not"],
  ["a comment", "const { id", "// Who pays?\n/* Ann's. */ const { id", "does not", "does not"],
  ["line breaks", "return wallet;", "\n\n  return   wallet;", "does not", "does not"],
  ["other code in the bundle", "function credit", `${otherCode(70)} function credit`, "does not", "does not"],
  ["a very large bundle", "function credit", `${otherCode(4_000)} function credit`, "does not", "does not"],
];

function load(source: string): Apply {
  new Function(source)();
  return Reflect.get(globalThis, "program").apply;
}

const LAYOUTS = {
  plain: load,
  minified: (source: string) => load(transformSync(source, { minify: true, format: "iife" }).code),
};

/** The name under which a client looks for the saved state. */
async function savedNameOf(apply: Apply): Promise<string | null> {
  const store = new MemoryStore();
  store.open();
  let name: string | null = null;
  const fetch = (url: string, init: RequestInit) => {
    name = new URL(url).searchParams.get("state");
    return store.fetch(url, init);
  };
  const stream = new EventStream({ url: "http://memory.invalid", basin: "unit-tests", stream: "events", fetch });
  await stream.state({ name: "wallet", version: 1, query: [], initial: 0, apply });
  return name ?? assert.fail("The client has not asked for a state.");
}

async function outcomeOf(before: Apply, after: Apply): Promise<Outcome> {
  return (await savedNameOf(before)) === (await savedNameOf(after)) ? "does not" : "folds again";
}

const originals = { plain: LAYOUTS.plain(PROGRAM), minified: LAYOUTS.minified(PROGRAM) };
for (const [what, from, to, plain, minified] of EDITS) {
  test(`${what}: plain ${plain}, minified ${minified}`, async () => {
    const edited = PROGRAM.replaceAll(from, () => to);
    assert.notEqual(edited, PROGRAM);
    assert.equal(await outcomeOf(originals.plain, LAYOUTS.plain(edited)), plain);
    assert.equal(await outcomeOf(originals.minified, LAYOUTS.minified(edited)), minified);
  });
}

test("the very large bundle has names with three characters", () => {
  assert.match(String(LAYOUTS.minified(`${otherCode(4_000)} ${PROGRAM}`)), /cents=[\w$]{3}\(/);
});

test("edits count without white space, as tsx leaves a function, and after a field that is a keyword", async () => {
  const edits = [
    ["(n,{data})=>add(n,data)", "add", "sub"],
    ["(n,event)=>n+event.data*VAT", "VAT", "FEE"],
    ["(sum, flow) => flow.in / 2 + ' kB/s in'", "s in", "h in"],
  ] as const;
  const parse = (text: string): Apply => new Function(`return ${text}`)();
  for (const [text, from, to] of edits) {
    assert.equal(await outcomeOf(parse(text), parse(text.replace(from, to))), "folds again", text);
  }
});

test("the texts that bundlers make of one function have one hash", async () => {
  const texts = [
    // Terser and SWC use a name again where the outer variable is not needed.
    ["(e,t)=>o(e,t.list.map(e=>e.id))", "(t,n)=>e(t,n.list.map(e=>e.id))"],
    ["(e,t)=>{for(let t of e.all)o(t);return t}", "(t,n)=>{for(let o of t.all)e(o);return n}"],
    [
      "(e,t)=>{switch(t.type){case 1:{let t=1,n=2;return t+n}}}",
      "(a,b)=>{switch(b.type){case 1:{let c=1,d=2;return c+d}}}",
    ],
    // The name of a variable can be that of its key by chance.
    ["(e,{x})=>({x,y:e})", "(y,{x:t})=>({x:t,y})"],
    // Webpack and Turbopack join a module with its imports in one bundle, and not in another.
    ["(e,t)=>(0,n.A)(e,t)", "(e,t)=>(0,r.subjectOf)(e,t)", "(e,t)=>o(e,t)"],
    ["({note:e=null})=>(0,n.A)(e)", "({note:e=null})=>o(e)"],
  ];
  for (const [first, ...others] of texts.map((row) => row.map((text): Apply => new Function(`return ${text}`)()))) {
    for (const other of others) assert.equal(await outcomeOf(first!, other), "does not", String(other));
  }
});
