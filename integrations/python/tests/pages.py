"""Changes how reads are answered: with short pages, or one read at a time."""

import json
from contextlib import AbstractContextManager
from unittest.mock import patch
from urllib.parse import parse_qsl, quote, urlencode

from leat_events.http.connections import Message


def parameters_of(message: Message) -> dict[str, str]:
    return dict(parse_qsl(message.target.partition("?")[2]))


def with_short_pages(message: Message, limit: int) -> Message:
    """Returns the request with a limit for each of its reads."""
    path = message.target.partition("?")[0]
    if message.method == "GET" and path.endswith("/events"):
        parameters = parameters_of(message)
        parameters["limit"] = str(min(limit, int(parameters.get("limit", limit))))
        return message._replace(target=f"{path}?{urlencode(parameters, quote_via=quote)}")
    if message.body and path.endswith("/events/query"):
        reads = [read | {"limit": limit} for read in json.loads(message.body)["reads"]]
        return message._replace(body=json.dumps({"reads": reads}).encode())
    return message


def reads_alone() -> AbstractContextManager[object]:
    """Lets commands send each read alone, so that something can happen between them."""
    return patch("leat_events.events.routes.READS_PER_REQUEST_MAX", 1)
