// The parts of a client that all its features share.

import type { Options } from "../common/types.js";
import type { Warnings } from "../common/warnings.js";
import type { Connection } from "../http/connection.js";
import type { Reader } from "./pages.js";
import type { Declarations } from "./stored-form.js";

export type Client = {
  connection: Connection;
  declarations: Declarations;
  reader: Reader;
  warnings: Warnings;
  options: Options<"deliver">;
  path: string;
  /** Whether the client comes from `forStream`, so that its link was made for another client. */
  isChild: boolean;
};
