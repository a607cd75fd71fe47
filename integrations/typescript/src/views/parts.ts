// What the catch-ups of one view share.

import type { Warnings } from "../common/warnings.js";
import type { Copies } from "./copies.js";
import type { Definition } from "./definition.js";
import type { Source } from "./source.js";
import type { Tables } from "./tables.js";

export type Parts<Db> = {
  definition: Definition<Db>;
  source: Source;
  tables: Tables<Db>;
  warnings: Warnings;
  copies?: Copies;
};
