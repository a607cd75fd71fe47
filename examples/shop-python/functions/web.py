"""Serves the pages at the URL of a function."""

import os
from functools import lru_cache
from typing import Any

from mangum import Mangum

from app import create_app
from dependencies import Settings
from functions.secrets_manager import forget_secrets, read_secret, read_token
from services import connect

# A page that waited at Leat would hold an invocation for as long as it is open.
PAGE_INTERVAL_MS = 5_000
# While a page repeats a throttled request, it holds an invocation that Leat needs. An erasure gets more time.
VISITOR_TIMEOUT_SECONDS = 10


def handler(event: dict[str, Any], context: Any) -> dict[str, Any]:
    settings = Settings(
        os.environ["LEAT_URL"],
        hash_key=read_secret("HASH_KEY_SECRET"),
        cookie_key=read_secret("COOKIE_KEY_SECRET"),
        staff_password=read_secret("STAFF_PASSWORD_SECRET"),
        interval_ms=PAGE_INTERVAL_MS,
    )
    response: dict[str, Any] = adapter_for(read_token(), settings)(event, context)
    if response["statusCode"] == 500:
        forget_secrets()
    return response


@lru_cache(maxsize=1)
def adapter_for(token: str, settings: Settings) -> Mangum:
    """All invocations share one event loop and these clients, with their connections, states and views."""
    shop = connect(settings.leat_url, token, VISITOR_TIMEOUT_SECONDS)
    app = create_app(shop, settings, staff_shop=connect(settings.leat_url, token))
    # Mangum would begin and end a lifespan in each invocation.
    return Mangum(app, lifespan="off")
