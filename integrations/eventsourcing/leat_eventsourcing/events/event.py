"""Events and queries as Leat's route `/events` has them."""

import re
from base64 import b64decode
from dataclasses import dataclass, field

import leat_events
from eventsourcing.persistence import DataError
from leat_events import QueryItem

from ..client import Json

Query = list[QueryItem]


def any_tag(*tags: str) -> Query:
    return [{"tags": [tag]} for tag in tags]


@dataclass(frozen=True)
class Event:
    type: str
    tags: list[str]
    data: bytes = b""
    metadata: dict[str, str] = field(default_factory=dict)
    number: int = 0
    """The position plus one, because the library counts from 1. Leat assigns it."""
    is_erased: bool = False
    is_lost: bool = False
    is_json: bool = field(default=False, compare=False)

    def numbered_tag(self, kind: str) -> tuple[str, int]:
        """The name and number in the tag `{kind}:{name}:{number}`."""
        for tag in self.tags:
            if found := re.fullmatch(f"{kind}:(.*):(-?[0-9]+)", tag, re.DOTALL):
                return found[1], int(found[2])
        raise DataError(
            f"This module has not written the event at position {self.number - 1}: it has no tag {kind}:NAME:NUMBER"
        )

    def to_client(self, event_id: str | None = None) -> leat_events.Event:
        return leat_events.Event(self.type, self.tags, bytes(self.data), id=event_id, metadata=self.metadata)

    @staticmethod
    def from_json(event: Json) -> "Event":
        metadata = event.get("metadata", {})
        if "data" in event:
            # Events that were stored up to 0.1.15 can have the white space around their JSON in the metadata.
            data = (metadata.get("space-before", "") + event["data"] + metadata.get("space-after", "")).encode()
        else:
            data = b64decode(event.get("data_base64", ""))
        is_erased, is_lost = event.get("erased", False), event.get("lost", False)
        number = event["position"] + 1
        return Event(event["type"] or "", event["tags"], data, metadata, number, is_erased, is_lost, "data" in event)
