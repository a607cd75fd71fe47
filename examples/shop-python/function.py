"""Runs the reactions as a Lambda function that a queue triggers."""

from reactions import reactions
from services import send_mail, shop

# The trigger must have `ReportBatchItemFailures`, or it deletes the messages that have failed.
handler = shop.sqs_handler(reactions(shop, send_mail), report_batch_item_failures=True)
