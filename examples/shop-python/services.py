"""The services that the shop uses: Leat, and a stand-in for mail."""

import os
import sys

from leat_events import AsyncEventStream

from events import SHOP
from reactions import Mail

# The name of a basin has 8 to 48 lowercase letters, digits and hyphens, and no hyphen at either end.
BASIN = "python-ticket-shop"
STREAM = "shop"

SECONDS_TO_PAY = float(os.environ.get("SECONDS_TO_PAY", "900"))
"""The time after which an unpaid order is cancelled."""


def connect(url: str, token: str | None = None, timeout: float = 30) -> AsyncEventStream:
    return AsyncEventStream(url, BASIN, STREAM, token=token, timeout=timeout, events=SHOP, erased="skip")


url = os.environ.get("LEAT_URL", "http://127.0.0.1:4437")
shop = connect(url, os.environ.get("LEAT_TOKEN") or os.environ.get("LEAT_ROOT_TOKEN"))
"""A client for your own scripts."""


async def send_mail(mail: Mail) -> None:
    """Call your mail service here. It does not print the address, because an erasure cannot reach a log."""
    print(f"{mail.idempotency_key}: {mail.text}", file=sys.stderr)
