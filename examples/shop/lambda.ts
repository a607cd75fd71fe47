// Runs the reactions as a Lambda function that a queue triggers.

import { reactions } from "./reactions.ts";
import { sendMail, shop } from "./services.ts";

// The trigger must have `ReportBatchItemFailures`, or it deletes the messages that have failed.
export const handler = shop.sqsHandler(reactions(shop, sendMail), { reportBatchItemFailures: true });
