// Runs the reactions as a webhook.

import { createServer } from "node:http";
import { reactions } from "./reactions.ts";
import { sendMail, shop } from "./services.ts";

const port = Number(process.env.PORT ?? 3000);

createServer(shop.nodeHandler(reactions(shop, sendMail))).listen(port, "127.0.0.1");
