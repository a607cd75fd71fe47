"""Appends events on a condition of any length."""

from collections.abc import Sequence
from typing import NamedTuple
from uuid import uuid4

from eventsourcing.persistence import IntegrityError, OperationalError
from leat_events.transport import condition_of

from ..client import compact
from ..errors import RequestError
from .event import Event, Query
from .readers import Reader
from .stream import EventStream, Selection

QUERY_ITEMS_MAX = 256
QUERY_BYTES_MAX = 64 << 10


class Condition(NamedTuple):
    """No event with a number above `after` may match the query."""

    query: Query
    after: int = 0
    wider: Query | None = None
    """A shorter query that has all these matches, in case the query is too long for Leat."""


def append(stream: EventStream, events: Sequence[Event], condition: Condition | None) -> range:
    """Stores all events once, and returns their numbers. Raises `IntegrityError` if the condition fails."""
    # Leat recognises a repeat by the id of the first event.
    batch = [events[0].to_client(uuid4().hex), *(event.to_client() for event in events[1:])]
    if condition is None:
        return stream.append(batch, None)
    query, after = condition.query, condition.after
    if not fits(query):
        after = search_conflict(stream, query, after)
        query = condition.wider if condition.wider and fits(condition.wider) else []
    for _ in stream.client.attempts():
        try:
            return stream.append(batch, condition_of(query, stream.cursor_at(after)))
        except RequestError as error:
            if error.code != "condition_failed":
                raise
            after = error.answer["position"]
        # The match may be a placeholder, or one of the wider query only.
        after = search_conflict(stream, condition.query, after)
    raise OperationalError(
        f"Other writers of {stream.name!r} were faster until the timeout. Nothing was stored: save less at once"
    )


def search_conflict(stream: EventStream, query: Query, after: int) -> int:
    """Raises `IntegrityError` for a match. Otherwise returns the number up to which there is none."""
    heads = []
    for part in split(query):
        reader = Reader(stream, Selection(part, after, expected=1))
        if found := next(reader, None):
            raise IntegrityError(
                f"The save conflicts with position {found.number - 1} of {stream.name!r}: {found.type} {found.tags}"
            )
        heads.append(reader.head)
    return max(after, min(heads))


def fits(query: Query) -> bool:
    return len(query) <= QUERY_ITEMS_MAX and len(compact(query).encode()) <= QUERY_BYTES_MAX


def split(query: Query) -> list[Query]:
    """Divides a query into parts that are within the limits of Leat."""
    if len(query) <= 1 or fits(query):
        return [query]
    return split(query[: len(query) // 2]) + split(query[len(query) // 2 :])
