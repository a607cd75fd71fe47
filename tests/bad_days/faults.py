"""Lost responses and duplicate deliveries, for the programs of the manual."""

import logging
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import httpx2
from leat_events import AsyncEventStream, EventStream, LeatError, MemoryStore, UnknownOutcomeError

ATTEMPTS_MAX = 20
LOST = "The response is lost"

# Handlers log each failure that the tests cause.
logging.disable(logging.ERROR)


@contextmanager
def losing_responses() -> Iterator[None]:
    """Each write that stores events fails afterwards, as if the client had given up."""

    def losing(write: Callable[..., Any]) -> Callable[..., Any]:
        async def call(*arguments: Any, **options: Any) -> Any:
            result = await write(*arguments, **options)
            if result is None or result.is_repeat:
                return result
            raise UnknownOutcomeError(LOST) from LeatError(LOST)

        return call

    # The blocking client calls these methods, too.
    writes = {name: losing(getattr(AsyncEventStream, name)) for name in ["append", "append_skipping_stored", "decide"]}
    with patch.multiple(AsyncEventStream, **writes):
        yield


def retried(command: Callable[..., Any], *arguments: Any) -> Any:
    """Retries a command until it stores nothing new, and returns its last result."""
    for _ in range(ATTEMPTS_MAX):
        try:
            with losing_responses():
                return command(*arguments)
        except UnknownOutcomeError:
            continue
    raise AssertionError("Each retry stores further events")


class Deliveries:
    def __init__(self, store: MemoryStore, subscriptions: list[str], wsgi_handler: Callable[..., Any]) -> None:
        self._store = store
        self._subscriptions = subscriptions
        self._client = httpx2.Client(transport=httpx2.WSGITransport(wsgi_handler), trust_env=False)
        self._requests: list[tuple[dict[str, str], bytes]] = []

    def run(self) -> None:
        """Delivers the events that are due. Each batch comes until no response is lost, and then once more."""
        self._store.deliver(self._subscriptions, self._send_repeatedly)

    def replay(self) -> None:
        """Sends all batches again, newest first."""
        assert self._requests
        for request in reversed(self._requests):
            response = self._send(*request)
            assert response.is_success or response.status_code == 422, response.text

    def _send_repeatedly(self, headers: dict[str, str], body: bytes) -> httpx2.Response:
        self._requests.append((headers, body))
        retried(self._send, headers, body)
        return self._send(headers, body)

    def _send(self, headers: dict[str, str], body: bytes) -> httpx2.Response:
        response = self._client.post("http://localhost/", headers=headers, content=body)
        if LOST in response.text:
            raise UnknownOutcomeError(LOST)
        return response


def feed_on_server(basin: str) -> EventStream:
    """A feed on the program's own Leat, because the store in memory cannot delete streams."""
    feed = EventStream(os.environ["LEAT_URL"], basin, "$all")
    feed.set_up()
    return feed


def delete_stream(basin: str, name: str) -> None:
    httpx2.delete(f"{os.environ['LEAT_URL']}/v1/streams/{name}?basin={basin}", trust_env=False).raise_for_status()


def types_of(stream: EventStream, *tags: str) -> list[str]:
    """The types of the events that have all these tags."""
    return [event.type for event in stream.read([{"tags": list(tags)}]).events]
