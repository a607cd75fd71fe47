// Runs the reactions as a Lambda function that a queue triggers.

import { reactions } from "./reactions.ts";
import { sendMail, shop } from "./services.ts";

export const handler = shop.sqsHandler(reactions(shop, sendMail));
