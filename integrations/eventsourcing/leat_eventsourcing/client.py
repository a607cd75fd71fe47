"""Adapts the client `leat_events` to the errors of the library, and to data that must keep its bytes."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event
from urllib.parse import quote

from eventsourcing.persistence import DataError, InterfaceError
from leat_events import errors
from leat_events.transport import (
    FOREVER,
    NAME_BYTES_MAX,
    RECORDS_MAX,
    Answer,
    Json,
    Request,
    Transport,
    compact,
)

from .errors import NotSentError, RequestError, UnknownOutcomeError

__all__ = ["FOREVER", "RECORDS_MAX", "Client", "Json", "Request", "compact", "library_errors", "parse", "stream_path"]

# This cannot match within a string, where a backslash precedes each quotation mark.
DATA_FIELD = re.compile(r'[{,]\s*"data"\s*:\s*')


@contextmanager
def library_errors() -> Iterator[None]:
    """Gives the errors of `leat_events` the classes that the library expects."""
    try:
        yield
    except errors.UnknownOutcomeError as error:
        raise UnknownOutcomeError(str(error)) from error
    except errors.NotSentError as error:
        raise NotSentError(str(error)) from error.__cause__
    except errors.LeatError as error:
        if error.code == "closed":
            raise InterfaceError(str(error)) from None
        raise RequestError(str(error), error.status, error.answer, code=error.code) from error.__cause__


class Client(Transport):
    def exchange(self, request: Request, stop: Event | None = None) -> Answer:
        with library_errors():
            return super().exchange(request, stop)

    def _parse(self, text: str) -> Json | None:
        return parse(text)


def stream_path(name: str) -> str:
    if len(name.encode()) > NAME_BYTES_MAX or "\0" in name:
        raise DataError(f"The name of a stream has up to {NAME_BYTES_MAX} bytes and no NUL, but is {name!r}")
    return f"streams/{quote(name, safe='')}"


def parse(text: str) -> Json | None:
    """Parses an object, but keeps each field `data` as its text, because the library needs the bytes that it has
    stored.
    """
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
