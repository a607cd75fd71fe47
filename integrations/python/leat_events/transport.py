"""Sends requests to Leat, and repeats them."""

import json
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from http.client import HTTPException, HTTPMessage
from threading import Event
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote, urlencode, urlsplit

from .connections import Connections
from .errors import LeatError, is_indefinite

T = TypeVar("T")
Json = dict[str, Any]

URL = r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:[0-9]{1,5})?(/[a-zA-Z0-9_.~$%/-]*)?(?<!/v1)(?<!/v1/)"
FOREVER: Json = {"retention_policy": {"infinite": {}}}
RECORDS_MAX = 1_000
NAME_BYTES_MAX = 512
REQUEST_BYTES_MAX = 2 << 20
# Gateways take URLs of about 8 KiB, which also have the name of the stream.
URL_QUERY_BYTES_MAX = 6_000


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    """The part after `/v1/`."""
    query: Mapping[str, object] = field(default_factory=dict)
    """Parameters that are `None` are left out."""
    body: Json | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    expects: str | None = None
    """A field without which an answer is not from Leat."""


class Answer(NamedTuple):
    body: Json
    headers: HTTPMessage


class Response(NamedTuple):
    status: int
    text: str
    headers: HTTPMessage


class Transport:
    """Any number of threads may share a transport, also across a fork."""

    def __init__(self, url: str, token: str, timeout: float) -> None:
        self.url = url.rstrip("/")
        self._headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        self._timeout = timeout
        self.connections = Connections(self.url, timeout / 2)
        # A read that waits for records must end before its connection counts as silent.
        self.wait_seconds = min(max(1, int(timeout / 4)), 60)

    def close(self) -> None:
        self.connections.close()

    def exchange(self, request: Request, stop: Event | None = None) -> Answer:
        """Sends a request once."""
        target = urlsplit(self.url).path + route_of(request)
        body = None if request.body is None else compact(request.body).encode()
        status, text, headers = self._transmit(request, target, body, stop)
        answer = {} if status == 204 else self._parse(text)
        if status >= 300:
            raise LeatError(f"Leat at {self.url} has answered {status}: {(answer or {}).get('message', text[:200])}", status, answer)
        if answer is None or (request.expects and request.expects not in answer):
            # A function that ends early can leave a part of its response, or an error of its platform with the status 200.
            raise LeatError(f"The answer of {self.url} is incomplete, or not from Leat: {text[:200]!r}")
        return Answer(answer, headers)

    def send(self, request: Request, stop: Event | None = None) -> Json:
        """Sends a request once, and returns the body of its answer."""
        return self.exchange(request, stop).body

    def call(self, request: Request, stop: Event | None = None) -> Json:
        """Sends a request that may be repeated."""
        return self.retry(lambda: self.send(request, stop))

    def retry(self, operation: Callable[[], T]) -> T:
        """Repeats an operation while it fails with a temporary error."""
        for _ in self.attempts():
            try:
                return operation()
            except LeatError as error:
                if not error.is_temporary():
                    raise
                last = error
        raise last

    def attempts(self) -> Iterator[None]:
        """Yields at once, and then after growing pauses until the timeout."""
        deadline, pause = time.monotonic() + self._timeout, 0.02
        yield
        while time.monotonic() < deadline:
            time.sleep(pause * random.uniform(0.5, 1.5))
            pause = min(2 * pause, 1)
            yield

    def _transmit(self, request: Request, target: str, body: bytes | None, stop: Event | None) -> Response:
        try:
            with self.connections.use(stop) as connection:
                connection.request(request.method, target, body, {**self._headers, **request.headers})
                with connection.getresponse() as response:
                    return Response(response.status, response.read().decode(errors="replace"), response.headers)
        except (OSError, HTTPException) as error:
            raise LeatError(f"Leat at {self.url} has not answered: {error!r}") from error

    def _parse(self, text: str) -> Json | None:
        try:
            answer = json.loads(text)
        except ValueError:
            return None
        return answer if isinstance(answer, dict) else None


class Append:
    """An append to `/events` whose first event has an id, so that it can be sent any number of times."""

    def __init__(self, transport: Transport, request: Request) -> None:
        self._transport = transport
        self._request = request
        self.may_be_stored = False
        """Whether a failed attempt may have an effect."""

    def send(self) -> Answer:
        return self._transport.retry(self._attempt)

    def _attempt(self) -> Answer:
        try:
            return self._transport.exchange(self._request)
        except LeatError as error:
            # Leat looks for the id before the condition, and an attempt that is still under way will meet the same event.
            is_settled = error.code in ("condition_failed", "id_in_use")
            self.may_be_stored = not is_settled and (self.may_be_stored or is_indefinite(error))
            raise


def route_of(request: Request) -> str:
    """The path from `/v1/` on, with the parameters."""
    query = urlencode({name: value for name, value in request.query.items() if value is not None}, quote_via=quote)
    return f"/v1/{request.path}?{query}".removesuffix("?")


def read_request(path: str, parameters: Json, query: Sequence[object]) -> Request:
    """A read of `/events`. Only a long query goes into the body, because earlier releases of Leat lack that route."""
    if fits_url(query):
        return Request("GET", path, parameters | {"query": compact(query) if query else None}, expects="events")
    return Request("POST", f"{path}/query", parameters, {"query": query}, expects="events")


def fits_url(query: Sequence[object]) -> bool:
    return len(quote(compact(query), safe="")) <= URL_QUERY_BYTES_MAX


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False, allow_nan=False)
