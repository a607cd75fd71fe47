"""Prepares Leat in each deployment, as a custom resource of CloudFormation.

It imports the shop and its packages late, so that CloudFormation also gets an answer if they are broken.
"""

import asyncio
import json
import logging
import os
import time
from typing import Any
from urllib.request import Request, urlopen

from functions.secrets_manager import forget_secrets, read_secret, write_token

ANSWER_SECONDS = 20
REPEAT_SECONDS = 120
PAUSE_SECONDS = 1

logger = logging.getLogger(__name__)


def handler(request: dict[str, Any], context: Any) -> None:
    """CloudFormation waits for the answer. Deleting the stack changes nothing in Leat, whose data stays."""
    answer = {name: request[name] for name in ["StackId", "RequestId", "LogicalResourceId"]}
    answer |= {"PhysicalResourceId": request.get("PhysicalResourceId", "shop"), "Status": "SUCCESS"}
    try:
        if request["RequestType"] != "Delete":
            seconds = context.get_remaining_time_in_millis() / 1_000 - ANSWER_SECONDS
            asyncio.run(asyncio.wait_for(prepare_with_repeats(request["ResourceProperties"]), seconds))
    except Exception as error:
        logger.exception("Leat could not be prepared")
        answer |= {"Status": "FAILED", "Reason": ascii(error)[:1_000]}
    # The signature of the URL allows no content type.
    put = Request(request["ResponseURL"], json.dumps(answer).encode(), {"content-type": ""}, method="PUT")
    urlopen(put, timeout=ANSWER_SECONDS).close()


async def prepare_with_repeats(properties: dict[str, str]) -> None:
    """One throttled request must not fail a deployment, and then its rollback."""
    from leat_events import LeatError

    end = time.monotonic() + REPEAT_SECONDS
    while True:
        try:
            return await prepare_leat(properties)
        except LeatError as error:
            if not error.is_temporary() or time.monotonic() >= end:
                raise
        await asyncio.sleep(PAUSE_SECONDS)


async def prepare_leat(properties: dict[str, str]) -> None:
    # If the bundle lacks a package, the deployment fails here, before the pages get that bundle.
    import functions.web  # noqa: F401
    from prepare import Leat

    forget_secrets()
    leat = Leat(os.environ["LEAT_URL"], first_token(read_secret("ROOT_TOKEN_SECRET")))
    await leat.create_stream()
    await leat.ensure_token(json.loads(read_secret("TOKEN_SECRET")), write_token)
    await leat.subscribe(properties["Queue"], float(properties["SecondsToPay"]))


def first_token(secret: str) -> str:
    """While you change the root token, its secret has two lines, and perhaps comments."""
    lines = (line.strip() for line in secret.splitlines())
    return next((line for line in lines if line and not line.startswith("#")), secret.strip())
