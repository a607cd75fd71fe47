"""Creates basins, streams and feeds. Those that exist keep their settings."""

import warnings
from collections.abc import Iterator
from contextlib import contextmanager

from eventsourcing.persistence import ProgrammingError

from .client import FOREVER, Client, Json, Request
from .errors import RequestError


@contextmanager
def ignoring(code: str) -> Iterator[None]:
    try:
        yield
    except RequestError as error:
        if error.code != code:
            raise


def create_basin(client: Client, basin: str) -> None:
    config = {"create_stream_on_append": True, "default_stream_config": FOREVER}
    with ignoring("resource_already_exists"):
        client.call(Request("POST", "basins", body={"basin": basin, "config": config}))


def create_stream(client: Client, basin: str, name: str) -> None:
    with ignoring("resource_already_exists"):
        client.call(Request("POST", "streams", {"basin": basin}, {"stream": name, "config": FOREVER}))


def enable_feed(client: Client, basin: str, name: str) -> None:
    path = f"basins/{basin}/feed"

    def attempt() -> Json:
        feed = None
        with ignoring("feed_not_found"):
            feed = client.send(Request("GET", path))
        if feed is None or feed["state"] == "removing":
            return client.send(Request("PUT", path, body={"name": name, "history": True, **FOREVER}))
        if feed["name"] != name:
            raise ProgrammingError(f"The feed of {basin} is named {feed['name']!r}: set LEAT_FEED to that")
        return feed if feed["state"] == "active" else client.send(Request("PUT", path, body={}))

    warn_if_finite(f"The feed of {basin}", client.retry(attempt))


def warn_if_finite(what: str, config: Json) -> None:
    if age := config["retention_policy"].get("age"):
        warnings.warn(
            f'{what} deletes events after {age} seconds: set its retention_policy to {{"infinite":{{}}}}', stacklevel=2
        )
