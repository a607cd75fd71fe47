"use server";

import { desk } from "../desk.js";

export async function register(form) {
  const name = form.get("name");
  await desk.append([{ type: "registered", tags: [`person:${name}`], data: { name } }]);
}
