// The client and its view.

import { EventStream } from "leat-events";
import { view } from "leat-events/sqlite";
import { addressOf } from "./addresses.js";

const { LEAT_URL: url, LEAT_TOKEN: accessToken, DESK_BASIN: basin, DESK_FOLDER: folder } = process.env;

export const desk = new EventStream({ url, accessToken, basin, stream: "desk" });

export const people = view({
  name: "people",
  version: 1,
  folder,
  query: [{ types: ["registered"] }],
  schema: "CREATE TABLE people (position INTEGER PRIMARY KEY, email TEXT)",
  apply(db, { position, data }) {
    db.prepare("INSERT INTO people VALUES (?, ?)").run(position, addressOf(data.name));
  },
  erase: (db, { position }) => db.prepare("DELETE FROM people WHERE position = ?").run(position),
});
