// Hashes the input of a command, as the clients of all languages do.

import { toBase64Url, utf8 } from "../common/bytes.js";
import { describe, isObject } from "../common/json-values.js";
import type { DecideOptions } from "../common/types.js";
import { checkInput } from "../events/data.js";

/** Returns nothing for a command without an input. It reads the input at once, so the caller may then change that. */
export function hashInput({ commandId, commandName, input, ...others }: DecideOptions): Promise<string> | undefined {
  const { inputKey } = others;
  if (input === undefined) {
    if (commandName === undefined && inputKey === undefined) return undefined;
    throw new TypeError("commandName and inputKey need an input, which is undefined. For none, pass input: {}.");
  }
  if (commandId === undefined) throw new TypeError("A command with an input needs a commandId.");
  if (typeof commandName !== "string" || commandName === "") {
    const reason = "so that another kind of command with the same input is not taken for its repeat";
    throw new TypeError(`A command with an input needs a commandName such as "order", ${reason}.`);
  }
  // A variable of the environment that is not set must not leave personal data without a key.
  if ("inputKey" in others && (typeof inputKey !== "string" || inputKey === "")) {
    throw new TypeError("inputKey must be a string that is not empty. To use no key, leave the option out.");
  }
  if (!crypto.subtle) throw new TypeError("input needs crypto.subtle, which browsers have only on secure pages.");
  checkInput(input);
  const call: unknown = JSON.parse(JSON.stringify([commandName, commandId, input], checkClass));
  return digest(canonical(call), inputKey);
}

/** Through a getter or a method, a decision could see something that the hash lacks. */
function checkClass(_name: string, value: unknown): unknown {
  if (!isObject(value) || Array.isArray(value) || !inheritsMembers(value)) return value;
  const fact = `The input has ${describe(value)}, whose getters or methods can hide content from JSON.`;
  throw new TypeError(`${fact} Pass a plain object with all its values, or give the class toJSON.`);
}

function inheritsMembers(object: object): boolean {
  const prototype: object | null = Object.getPrototypeOf(object);
  if (prototype === null || Object.getPrototypeOf(prototype) === null) return false;
  return Reflect.ownKeys(prototype).some((name) => name !== "constructor") || inheritsMembers(prototype);
}

/** The JSON of RFC 8785. An object cannot hold the sorted fields, because it puts names such as "9" first. */
function canonical(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(canonical).join()}]`;
  if (!isObject(value)) return JSON.stringify(value);
  const names = Object.keys(value).sort();
  return `{${names.map((name) => `${JSON.stringify(name)}:${canonical(Reflect.get(value, name))}`).join()}}`;
}

async function digest(text: string, secret: string | undefined): Promise<string> {
  const { subtle } = crypto;
  if (secret === undefined) return toBase64Url(new Uint8Array(await subtle.digest("SHA-256", utf8(text))));
  const key = await subtle.importKey("raw", utf8(secret), { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
  return toBase64Url(new Uint8Array(await subtle.sign("HMAC", key, utf8(text))));
}
