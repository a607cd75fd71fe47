"""The recorder for `eventsourcing.dcb`. Its positions are those of Leat plus one."""

from collections.abc import Sequence
from itertools import islice
from typing import Self

from eventsourcing.dcb.api import (
    DCBAppendCondition,
    DCBEvent,
    DCBQuery,
    DCBReadResponse,
    DCBRecorder,
    DCBSequencedEvent,
    DCBSubscription,
    TDCBRecorder_co,
)
from eventsourcing.persistence import ProgrammingError
from leat_events.transport import mended

from ..erasure import ErasedDCBEvent
from .conditions import Condition, append
from .event import Event, Query
from .readers import ContentReader, Follower
from .stream import EventStream, Selection


def encode(query: DCBQuery | None) -> Query:
    return [{"types": item.types, "tags": item.tags} for item in query.items] if query else []


def decode(event: Event) -> DCBSequencedEvent:
    event_class = ErasedDCBEvent if event.is_erased else DCBEvent
    return DCBSequencedEvent(event_class(event.type, mended_data(event), event.tags), event.number)


def mended_data(event: Event) -> bytes:
    """JavaScript can write half of an emoji into JSON, at which a decoder would stop. It becomes U+FFFD."""
    if not event.is_json:
        return event.data
    return mended(event.data.decode()).encode()


class LeatDCBRecorder(DCBRecorder):
    def __init__(self, stream: EventStream) -> None:
        self._stream = stream

    def read(
        self, query: DCBQuery | None = None, *, after: int | None = None, limit: int | None = None
    ) -> DCBReadResponse:
        reader = ContentReader(self._stream, Selection(encode(query), after or 0, expected=limit))
        return LeatDCBReadResponse(reader, limit)

    def append(self, events: Sequence[DCBEvent], condition: DCBAppendCondition | None = None) -> int:
        if not events:
            raise ProgrammingError("An append needs at least one event")
        guard = Condition(encode(condition.fail_if_events_match), condition.after or 0) if condition else None
        return append(self._stream, [Event(event.type, event.tags, event.data) for event in events], guard)[-1]

    def subscribe(self, query: DCBQuery | None = None, *, after: int | None = None) -> DCBSubscription[Self]:
        return LeatDCBSubscription(self, self._stream, query, after)


class LeatDCBReadResponse(DCBReadResponse):
    """Without a limit, it loads pages as they are needed, and `head` is final once all events are read."""

    def __init__(self, reader: ContentReader, limit: int | None) -> None:
        reader.load()
        self._reader = reader
        self._limited = None if limit is None else list(islice(reader, limit))
        self._events = reader if self._limited is None else iter(self._limited)

    @property
    def head(self) -> int | None:
        if self._limited is None:
            return self._reader.head or None
        return self._limited[-1].number if self._limited else None

    def __next__(self) -> DCBSequencedEvent:
        return decode(next(self._events))


class LeatDCBSubscription(DCBSubscription[TDCBRecorder_co]):
    def __init__(
        self, recorder: TDCBRecorder_co, stream: EventStream, query: DCBQuery | None, after: int | None
    ) -> None:
        super().__init__(recorder, query, after)
        self._follower = Follower(stream, Selection(encode(query), after or 0))

    def stop(self) -> None:
        super().stop()
        self._follower.stop()

    def __next__(self) -> DCBSequencedEvent:
        return decode(next(self._follower))
