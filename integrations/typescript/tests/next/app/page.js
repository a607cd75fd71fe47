// Nothing but its read keeps this page from being rendered once, during the build.

import { createElement } from "react";
import { desk, people } from "../desk.js";
import { register } from "./actions.js";
import { Count } from "./count.js";
import { List } from "./list.js";

export default async function Page() {
  const rows = await desk.select(people, (db) => db.prepare("SELECT email FROM people ORDER BY position").all());
  const count = createElement(Count, { link: await desk.link([{ types: ["registered"] }]) });
  const input = createElement("input", { name: "name" });
  return createElement("form", { action: register }, createElement(List, { rows }), count, input);
}
