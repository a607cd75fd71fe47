"""Recorders that store how far an application has followed others.

The position is in the tags of the last event of a save, or of an empty record. One tag names the position before it,
and must be new like a version. So of two writers that continue from the same position, one succeeds.
"""

from collections.abc import Sequence
from typing import Any

from eventsourcing.persistence import (
    IntegrityError,
    ProcessRecorder,
    StoredEvent,
    Tracking,
    TrackingRecorder,
)

from .aggregates import encode, versions_are_new
from .conditions import append
from .event import Event, any_tag
from .notifications import LeatApplicationRecorder
from .readers import newest
from .stream import EventStream


class LeatTrackingRecorder(TrackingRecorder):
    def __init__(self, stream: EventStream) -> None:
        self._stream = stream

    def insert_tracking(self, tracking: Tracking) -> None:
        self._insert_tracked([], tracking)

    def max_tracking_id(self, application_name: str) -> int | None:
        last = newest(self._stream, any_tag(f"upstream:{application_name}"))
        return last.numbered_tag("tracked")[1] if last else None

    def _insert_tracked(self, stored_events: Sequence[StoredEvent], tracking: Tracking) -> list[int]:
        name = tracking.application_name
        # This refuses the ids that the other module has not assigned yet.
        notification_id = int(tracking.notification_id)
        last = self.max_tracking_id(name)
        # Each lost race raises the stored position, so this ends.
        while last is None or last < notification_id:
            successor = f"tracked-after:{name}:{'' if last is None else last}"
            events = [encode(event) for event in stored_events] or [Event("tracking", [])]
            events[-1].tags.extend([f"upstream:{name}", f"tracked:{name}:{notification_id}", successor])
            try:
                numbers = append(self._stream, events, versions_are_new(stored_events, successor))
                return list(numbers[: len(stored_events)])
            except IntegrityError:
                before, last = last, self.max_tracking_id(name)
                if last == before:
                    raise
        raise IntegrityError(f"Notification {notification_id} of {name} is processed already: the last one is {last}")


class LeatProcessRecorder(LeatTrackingRecorder, LeatApplicationRecorder, ProcessRecorder):
    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int]:
        tracking = kwargs.get("tracking")
        return self._insert(stored_events) if tracking is None else self._insert_tracked(stored_events, tracking)
