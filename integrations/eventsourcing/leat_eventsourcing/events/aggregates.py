"""Recorders for the events and snapshots of aggregates.

Ids and versions are tags, because conditions can test those, and an erasure keeps them.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Any
from uuid import UUID

from eventsourcing.persistence import (
    AggregateRecorder,
    IntegrityError,
    ProgrammingError,
    StoredEvent,
)

from ..snapshot_guard import CHECKED, SnapshotGuard, Verdict
from .conditions import Condition, append
from .event import Event, Query, any_tag
from .readers import Reader, newest
from .stream import EventStream, Selection

# All events of aggregates have this tag. It tells them from tracking records.
NOTIFICATION = "notification"


def aggregate_tag(originator_id: UUID | str) -> str:
    return f"aggregate:{originator_id}"


def version_tag(originator_id: UUID | str, version: int) -> str:
    return f"version:{originator_id}:{version}"


def encode(event: StoredEvent, *other_tags: str) -> Event:
    tags = [
        aggregate_tag(event.originator_id),
        version_tag(event.originator_id, event.originator_version),
        NOTIFICATION,
        *other_tags,
    ]
    return Event(
        event.topic, tags, bytes(event.state), {"id-type": "uuid" if isinstance(event.originator_id, UUID) else "text"}
    )


def decode(event: Event) -> StoredEvent:
    text, version = event.numbered_tag("version")
    return StoredEvent(UUID(text) if event.metadata.get("id-type") == "uuid" else text, version, event.type, event.data)


def version_of(event: Event) -> int:
    return event.numbered_tag("version")[1]


def versions_are_new(events: Sequence[StoredEvent], *other_tags: str) -> Condition:
    versions = [version_tag(event.originator_id, event.originator_version) for event in events]
    if len(set(versions)) < len(versions):
        raise IntegrityError("Two events of this save have the same aggregate and version")
    aggregates = {aggregate_tag(event.originator_id) for event in events}
    return Condition(any_tag(*versions, *other_tags), wider=any_tag(*aggregates, *other_tags))


class LeatAggregateRecorder(AggregateRecorder):
    def __init__(self, stream: EventStream) -> None:
        self._stream = stream

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:
        self._insert(stored_events, **kwargs)
        return None

    def _insert(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> list[int]:
        if kwargs.get("tracking") is not None:
            raise ProgrammingError("Only a process recorder saves a tracking record with events")
        if not stored_events:
            return []
        return list(append(self._stream, [encode(event) for event in stored_events], versions_are_new(stored_events)))

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        def is_selected(event: Event) -> bool:
            return (gt is None or version_of(event) > gt) and (lte is None or version_of(event) <= lte)

        after, until = self._find(originator_id, gt) or 0, self._find(originator_id, lte)
        reader = Reader(
            self._stream, Selection(self._with_tag(aggregate_tag(originator_id)), after, until, desc, limit)
        )
        return [
            self._stream.erasure.stand_in(originator_id, version_of(event), event.type, event.tags)
            if event.is_erased
            else decode(event)
            for event in islice(filter(is_selected, reader), limit)
        ]

    def _find(self, originator_id: UUID | str, version: int | None) -> int | None:
        """The number of the event with this version, if there is one."""
        found = None if version is None else newest(self._stream, self._with_tag(version_tag(originator_id, version)))
        return found.number if found else None

    def _with_tag(self, tag: str) -> Query:
        return any_tag(tag)


class LeatSnapshotRecorder(LeatAggregateRecorder):
    """Versions ascend, so that the last snapshot of an aggregate is its newest.

    A snapshot that comes too late for that is dropped. An error would make `save` fail after it has stored the events.
    """

    def __init__(self, stream: EventStream, events: EventStream) -> None:
        super().__init__(stream)
        self._events = events

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> None:
        for snapshot in stored_events:
            query = self._with_tag(aggregate_tag(snapshot.originator_id))
            # Each lost race raises the stored version, so this ends.
            while True:
                reader = Reader(self._stream, Selection(query, backwards=True, expected=1))
                if (last := next(reader, None)) and version_of(last) >= snapshot.originator_version:
                    break
                checked = self._guard(snapshot.originator_id).admit(last.metadata.get(CHECKED) if last else None)
                if checked is None:
                    break
                event = encode(snapshot, self._history_tag())
                event.metadata[CHECKED] = checked
                with suppress(IntegrityError):
                    append(self._stream, [event], Condition(query, reader.head))
                    break

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        # The snapshots of another history are not used, but an erasure must reach them, too.
        last = newest(self._stream, any_tag(aggregate_tag(originator_id)))
        if last is None:
            return []
        is_current = self._history_tag() in last.tags
        if self._guard(originator_id).review(last.metadata.get(CHECKED) if is_current else None) is Verdict.UNUSABLE:
            return []
        if is_current and desc and limit == 1 and gt is None and (lte is None or version_of(last) <= lte):
            return [decode(last)]
        return super().select_events(originator_id, gt=gt, lte=lte, desc=desc, limit=limit)

    def _guard(self, originator_id: UUID | str) -> SnapshotGuard:
        query = any_tag(aggregate_tag(originator_id))
        return SnapshotGuard(self._stream.client, self._events.place, self._stream.place, query)

    def _with_tag(self, tag: str) -> Query:
        return [{"tags": [tag, self._history_tag()]}]

    def _history_tag(self) -> str:
        """A snapshot counts only for the events that it was taken from. After a restore, it could be ahead of them."""
        if self._events.history is None:
            newest(self._events, [])
        return f"history:{self._events.history}"
