"""Sends requests to Leat, and repeats them."""

import json
import random
import re
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from http.client import HTTPException
from threading import Event
from typing import Any, TypeVar
from urllib.parse import quote, urlencode, urlsplit

from eventsourcing.persistence import DataError

from .connections import Connections
from .errors import RequestError

T = TypeVar("T")
Json = dict[str, Any]

FOREVER: Json = {"retention_policy": {"infinite": {}}}
RECORDS_MAX = 1_000
NAME_BYTES_MAX = 512
# This cannot match within a string, where a backslash precedes each quotation mark.
DATA_FIELD = re.compile(r'[{,]\s*"data"\s*:\s*')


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


class Client:
    """Any number of threads may share a client, also across a fork."""

    def __init__(self, url: str, token: str, timeout: float) -> None:
        self._url = url.rstrip("/")
        self._headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        self._timeout = timeout
        self.connections = Connections(self._url, timeout / 2)
        # A read that waits for records must end before its connection counts as silent.
        self.wait_seconds = min(max(1, int(timeout / 4)), 60)

    def send(self, request: Request, stop: Event | None = None) -> Json:
        """Sends a request once."""
        query = urlencode({name: value for name, value in request.query.items() if value is not None}, quote_via=quote)
        target = f"{urlsplit(self._url).path}/v1/{request.path}?{query}".removesuffix("?")
        body = None if request.body is None else compact(request.body).encode()
        try:
            with self.connections.use(stop) as connection:
                connection.request(request.method, target, body, {**self._headers, **request.headers})
                with connection.getresponse() as response:
                    status, text = response.status, response.read().decode(errors="replace")
        except (OSError, HTTPException) as error:
            raise RequestError(f"Leat at {self._url} has not answered: {error!r}") from error
        answer = parse(text)
        if status >= 300:
            raise RequestError(f"Leat at {self._url} has answered {status}: {(answer or {}).get('message', text[:200])}", status, answer)
        if answer is None or (request.expects and request.expects not in answer):
            # A function that ends early can leave a part of its response, or an error of its platform with the status 200.
            raise RequestError(f"The answer of {self._url} is incomplete, or not from Leat: {text[:200]!r}")
        return answer

    def call(self, request: Request, stop: Event | None = None) -> Json:
        """Sends a request that may be repeated."""
        return self.retry(lambda: self.send(request, stop))

    def retry(self, operation: Callable[[], T]) -> T:
        """Repeats an operation while it fails with a temporary error."""
        for _ in self.attempts():
            try:
                return operation()
            except RequestError as error:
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


def stream_path(name: str) -> str:
    if len(name.encode()) > NAME_BYTES_MAX or "\0" in name:
        raise DataError(f"The name of a stream has up to {NAME_BYTES_MAX} bytes and no NUL, but is {name!r}")
    return f"streams/{quote(name, safe='')}"


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def parse(text: str) -> Json | None:
    """Parses an object, but keeps each field `data` as its text, because the library needs the bytes that it has stored."""
    decoder, parts, end = json.JSONDecoder(parse_int=str), [], 0
    try:
        while found := DATA_FIELD.search(text, end):
            parts.append(text[end : found.end()])
            end = decoder.raw_decode(text, found.end())[1]
            parts.append(json.dumps(text[found.end() : end]))
        answer = json.loads("".join(parts) + text[end:])
    except ValueError:
        return None
    return answer if isinstance(answer, dict) else None
