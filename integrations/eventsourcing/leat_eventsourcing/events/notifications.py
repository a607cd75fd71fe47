"""Notifications. An id is a position in the stream plus one."""

import re
from collections.abc import Sequence
from itertools import islice
from typing import Any
from uuid import UUID

from eventsourcing.persistence import (
    ApplicationRecorder,
    Notification,
    StoredEvent,
    Subscription,
)

from ..erasure import Erasure
from .aggregates import NOTIFICATION, LeatAggregateRecorder, decode
from .event import Event, Query
from .readers import ContentReader, Follower, Reader
from .stream import EventStream, Selection

UUID_TEXT = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"


def with_topics(topics: Sequence[str]) -> Query:
    return [{"types": list(topics), "tags": [NOTIFICATION]}]


def notification_of(event: Event, erasure: Erasure) -> Notification:
    stored = stand_in(event, erasure) if event.is_erased else decode(event)
    return Notification(stored.originator_id, stored.originator_version, stored.topic, stored.state, event.number)


def stand_in(event: Event, erasure: Erasure) -> StoredEvent:
    text, version = event.numbered_tag("version")
    # The metadata that named the type of the id is erased.
    originator_id = UUID(text) if re.fullmatch(UUID_TEXT, text) else text
    return erasure.stand_in(originator_id, version, event.type, event.tags)


class LeatApplicationRecorder(LeatAggregateRecorder, ApplicationRecorder):
    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int]:
        return self._insert(stored_events, **kwargs)

    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> Sequence[Notification]:
        after = max(0, (start or 0) - (1 if inclusive_of_start else 0))
        reader = ContentReader(self._stream, Selection(with_topics(topics), after, stop, expected=limit), topics)
        reader.load()
        if not inclusive_of_start:
            reader.check_start()
        return [notification_of(event, self._stream.erasure) for event in islice(reader, limit)]

    def max_notification_id(self) -> int | None:
        reader = Reader(self._stream, Selection(with_topics(()), backwards=True, expected=1))
        # A follower never reaches the id of an event that it skips.
        return next((event.number for event in reader if not (event.is_erased and self._stream.erasure.skips)), None)

    def subscribe(self, gt: int | None = None, topics: Sequence[str] = ()) -> Subscription[ApplicationRecorder]:
        return LeatSubscription(self, self._stream, gt, topics)


class LeatSubscription(Subscription[LeatApplicationRecorder]):
    def __init__(
        self, recorder: LeatApplicationRecorder, stream: EventStream, gt: int | None, topics: Sequence[str]
    ) -> None:
        super().__init__(recorder, gt, topics)
        self._follower = Follower(stream, Selection(with_topics(topics), gt or 0), topics)
        self._erasure = stream.erasure

    def stop(self) -> None:
        super().stop()
        self._follower.stop()

    def __next__(self) -> Notification:
        return notification_of(next(self._follower), self._erasure)
