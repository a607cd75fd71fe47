"""Events and queries as Leat's route `/events` has them."""

import re
from base64 import b64decode
from dataclasses import dataclass, field

import leat_events
from eventsourcing.persistence import DataError
from leat_events import QueryItem

from ..client import Json

Query = list[QueryItem]

JSON_SPACE = b" \t\r\n"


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
        # Earlier releases of Leat return data that is JSON without the white space around it.
        value = self.data.strip(JSON_SPACE)
        before, _, after = self.data.partition(value) if value else (b"", b"", b"")
        spaces = {name: space.decode() for name, space in [("space-before", before), ("space-after", after)] if space}
        return leat_events.Event(self.type, self.tags, bytes(self.data), id=event_id, metadata=self.metadata | spaces)

    @staticmethod
    def from_json(event: Json) -> "Event":
        metadata = event.get("metadata", {})
        if "data" in event:
            data = (metadata.get("space-before", "") + event["data"] + metadata.get("space-after", "")).encode()
        else:
            data = b64decode(event.get("data_base64", ""))
        is_erased, is_lost = event.get("erased", False), event.get("lost", False)
        number = event["position"] + 1
        return Event(event["type"] or "", event["tags"], data, metadata, number, is_erased, is_lost, "data" in event)
