"""Keeps models, reactions and views from taking a reference of a feed for an event without data."""

from typing import Any

from ..common.types import StoredEvent
from .declared_type import refusal


class Reference(StoredEvent[Any]):
    """An event of a feed that lacks the data of its record. Code that needs only its type and tags can use it."""

    @property
    def data(self) -> Any:
        fact = "of the feed is only a reference, without data"
        cause = 'because its record is encrypted or too large, or the feed has "bodies": false'
        remedy = "Read it at its stream_position with for_stream(event.stream)"
        raise refusal("bad_event", self, f"{fact}, {cause}. {remedy}")

    def __repr__(self) -> str:
        return f"Reference(type={self.type!r}, position={self.position})"

    def unguarded(self) -> StoredEvent[Any]:
        """The event as a plain read returns it, with `None` as its data."""
        event: StoredEvent[Any] = object.__new__(StoredEvent)
        vars(event).update(vars(self))
        return event


def guarded(event: StoredEvent[Any]) -> StoredEvent[Any]:
    """Turns a reference into an event whose `data` fails, and returns any other event as it is."""
    if event.metadata.get("leat-type") != "reference" or event.erased or event.data is not None:
        return event
    reference = object.__new__(Reference)
    vars(reference).update(vars(event))
    return reference
