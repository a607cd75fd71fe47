"""Recorders that keep the events, or the snapshots, of each aggregate in one stream."""

import sys
from collections import deque
from collections.abc import Sequence
from itertools import chain, islice
from typing import Any
from uuid import UUID

from eventsourcing.persistence import (
    AggregateRecorder,
    DataError,
    IntegrityError,
    NotSupportedError,
    StoredEvent,
)

from .client import Client
from .erasure import Erasure
from .errors import ErasedEventError, LostEventError
from .snapshot_guard import CHECKED, Place, SnapshotGuard, Verdict, is_of_other_history
from .stream import Record, Stream


def encode(event: StoredEvent) -> Record:
    headers = [
        (b"topic", event.topic.encode()),
        (b"version", b"%d" % event.originator_version),
        (b"id-type", b"uuid" if isinstance(event.originator_id, UUID) else b"text"),
    ]
    return Record(body=event.state, headers=headers)


def decode(record: Record, stream: str) -> StoredEvent:
    if record.is_lost():
        raise LostEventError(
            f"Record {record.seq_num} of {stream!r} is lost: a repair has replaced it by a placeholder"
        )
    headers = dict(record.headers)
    text = stream.partition("/")[2]
    try:
        originator_id = UUID(text) if headers[b"id-type"] == b"uuid" else text
        return StoredEvent(originator_id, int(headers[b"version"]), headers[b"topic"].decode(), record.body)
    except (KeyError, ValueError) as error:
        raise DataError(f"{stream!r} has a record that this module has not written") from error


def checked_of(snapshot: Record | None) -> str | None:
    value = dict(snapshot.headers).get(CHECKED.encode()) if snapshot else None
    return value.decode() if value else None


def newest_with_content(stream: Stream, last: Record | None) -> Record | None:
    if last is None or last.has_content():
        return last
    return next(iter(deque(filter(Record.has_content, stream.scan(0, last.seq_num)), maxlen=1)), None)


def first_version_of(stream: Stream, last: Record) -> int:
    """An erased record has no version, so this takes it from any other one."""
    for record in chain([last], stream.scan(0, last.seq_num)):
        if not record.is_erased():
            return decode(record, stream.name).originator_version - record.seq_num
    raise ErasedEventError(f"All events of {stream.name!r} were erased, so its version is unknown")


class StreamRecorder(AggregateRecorder):
    """The stream of an aggregate is `{application}/{id}`."""

    def __init__(self, client: Client, basin: str, application: str, erasure: Erasure) -> None:
        self._client = client
        self._basin = basin
        self._erasure = erasure
        self._prefix = f"{application}/"

    def _open(self, originator_id: UUID | str) -> Stream:
        return Stream(self._client, self._basin, f"{self._prefix}{originator_id}")


class LeatAggregateRecorder(StreamRecorder):
    """Versions begin anywhere and have no gaps, so they differ from sequence numbers by a constant."""

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:
        if kwargs.get("tracking") is not None:
            raise NotSupportedError("Leat has no transactions across streams: it cannot save a tracking record")
        if not stored_events:
            return None
        if len({event.originator_id for event in stored_events}) > 1:
            raise NotSupportedError(
                "Leat has no transactions across streams: save one aggregate at a time, "
                "or use leat_eventsourcing.events"
            )
        stream = self._open(stored_events[0].originator_id)
        last = stream.last()
        first = first_version_of(stream, last) + last.seq_num + 1 if last else stored_events[0].originator_version
        for version, event in enumerate(stored_events, first):
            if event.originator_version != version:
                raise IntegrityError(
                    f"The next version of {stream.name!r} is {version}, not {event.originator_version}"
                )
        if not stream.try_append(last.seq_num + 1 if last else 0, [encode(event) for event in stored_events]):
            raise IntegrityError(f"Another writer has saved version {first} of {stream.name!r}")
        return None

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        stream = self._open(originator_id)
        start, end, first_version = 0, sys.maxsize, None
        if gt is not None or lte is not None or desc:
            if (last := stream.last()) is None:
                return []
            first_version = first_version_of(stream, last)
            start = 0 if gt is None else max(0, gt + 1 - first_version)
            end = 1 + (last.seq_num if lte is None else min(last.seq_num, lte - first_version))
        if limit is not None:
            start, end = (max(start, end - limit), end) if desc else (start, min(end, start + limit))
        events = []
        for record in stream.scan(start, end):
            if not record.is_erased():
                events.append(decode(record, stream.name))
                continue
            self._erasure.check(f"Record {record.seq_num} of {stream.name!r}")
            if first_version is None:
                try:
                    first_version = first_version_of(stream, stream.last() or record)
                except ErasedEventError:
                    return []
            events.append(self._erasure.stand_in(originator_id, first_version + record.seq_num))
        return events[::-1] if desc else events


class LeatSnapshotRecorder(StreamRecorder):
    """Versions ascend within a history of the events, so that the last record is the newest snapshot.

    A snapshot that comes too late for that is dropped. An error would make `save` fail after it has stored the events.
    Erased and lost snapshots are left out, because the events can replace them.
    """

    def __init__(self, client: Client, basin: str, application: str, erasure: Erasure, events_basin: str) -> None:
        super().__init__(client, basin, application, erasure)
        self._events_basin = events_basin

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> None:
        for snapshot in stored_events:
            stream = self._open(snapshot.originator_id)
            # Each lost race raises the stored version, so this ends.
            while True:
                last = stream.last()
                newest = newest_with_content(stream, last)
                if (checked := self._guard(stream).admit(checked_of(newest))) is None:
                    break
                is_late = newest and decode(newest, stream.name).originator_version >= snapshot.originator_version
                if is_late and not is_of_other_history(checked_of(newest), checked):
                    break
                record = encode(snapshot)
                record.headers.append((CHECKED.encode(), checked.encode()))
                if stream.try_append(last.seq_num + 1 if last else 0, [record]):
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
        def matches(snapshot: StoredEvent) -> bool:
            version = snapshot.originator_version
            return (gt is None or version > gt) and (lte is None or version <= lte)

        stream = self._open(originator_id)
        last = newest_with_content(stream, stream.last())
        if last is None or self._guard(stream).review(checked_of(last)) is Verdict.UNUSABLE:
            return []
        if desc and limit == 1 and matches(newest := decode(last, stream.name)):
            return [newest]
        found = deque[StoredEvent](maxlen=limit if desc else None)
        earlier = None
        for record in filter(Record.has_content, stream.scan(0, last.seq_num + 1)):
            if checked := checked_of(record):
                if is_of_other_history(earlier, checked):
                    found.clear()
                earlier = checked
            if matches(snapshot := decode(record, stream.name)):
                found.append(snapshot)
        return list(reversed(found) if desc else islice(found, limit))

    def _guard(self, stream: Stream) -> SnapshotGuard:
        return SnapshotGuard(self._client, Place(self._events_basin, stream.name), Place(self._basin, stream.name), [])
