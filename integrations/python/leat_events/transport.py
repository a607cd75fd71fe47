"""What this package offers to `leat_eventsourcing`, with a blocking form of `Api`.

Both packages must have the same version. Apart from the names in `__all__` and the public ones, `leat_eventsourcing`
imports only from `errors`.
"""

from collections.abc import Callable, Iterator
from threading import Event
from typing import Self, TypeVar

from .common.runtime import Blocking, finish
from .common.surrogates import mended
from .events.read import Span
from .events.routes import Routes, condition_of, count_up_to, recovery_advice
from .http import api
from .http.api import (
    FOREVER,
    NAME_BYTES_MAX,
    RECORDS_MAX,
    REQUEST_BYTES_MAX,
    URL,
    Answer,
    Api,
    Json,
    Request,
    compact,
    parse_object,
    read_request,
    route_of,
)
from .http.connections import Connections, Response

__all__ = [
    "FOREVER",
    "NAME_BYTES_MAX",
    "RECORDS_MAX",
    "REQUEST_BYTES_MAX",
    "URL",
    "Answer",
    "Append",
    "Json",
    "Request",
    "Response",
    "Routes",
    "Span",
    "Transport",
    "compact",
    "condition_of",
    "count_up_to",
    "finish",
    "mended",
    "read_request",
    "recovery_advice",
    "route_of",
]

T = TypeVar("T")


class Transport:
    """A subclass may override `exchange`, through which all requests go, and `_parse`."""

    def __init__(self, url: str, token: str, timeout: float) -> None:
        runtime = Blocking()
        self.api = Api(Connections(url, timeout / 2, runtime), runtime, token=token, timeout=timeout, parse=self._parse)
        self.url = self.api.url
        self.wait_seconds = self.api.wait_seconds

    @property
    def connections(self) -> Self:
        """Has `close` and `interrupt`."""
        return self

    def close(self) -> None:
        finish(self.api.close())

    def interrupt(self, stop: Event) -> None:
        self.api.interrupt(stop)

    def exchange(self, request: Request, stop: Event | None = None) -> Answer:
        return finish(self.api.exchange(request, stop))

    def send(self, request: Request, stop: Event | None = None) -> Json:
        return self.exchange(request, stop).body

    def call(self, request: Request, stop: Event | None = None) -> Json:
        return self.retry(lambda: self.send(request, stop))

    def retry(self, operation: Callable[[], T]) -> T:
        async def attempt() -> T:
            return operation()

        return finish(self.api.retry(attempt))

    def attempts(self) -> Iterator[None]:
        for seconds in self.api.pauses():
            finish(self.api.pause(seconds))
            yield

    def _parse(self, text: str) -> Json | None:
        return parse_object(text)


class Append:
    def __init__(self, transport: Transport, request: Request) -> None:
        async def exchange() -> Answer:
            return transport.exchange(request)

        self._append = api.Append(transport.api, exchange)

    @property
    def may_be_stored(self) -> bool:
        return self._append.may_be_stored

    def send(self) -> Answer:
        return finish(self._append.send())
