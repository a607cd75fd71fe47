"""Runs the reactions for the messages of a queue."""

import os
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from functions.secrets_manager import forget_secrets, read_token
from reactions import reactions
from services import connect, send_mail


def handler(event: dict[str, Any], context: Any) -> object:
    try:
        report = handler_for(read_token())(event, context)
    except Exception:
        # The handler reports the messages that have failed, but raises if all of them have.
        forget_secrets()
        raise
    if report["batchItemFailures"]:
        forget_secrets()
    return report


@lru_cache(maxsize=1)
def handler_for(token: str) -> Callable[..., Any]:
    shop = connect(os.environ["LEAT_URL"], token)
    # The trigger must have `ReportBatchItemFailures`, or it deletes the messages that have failed.
    return shop.sqs_handler(reactions(shop, send_mail), report_batch_item_failures=True)
