"""The feed of a basin in memory."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from ..common.types import Query, StoredEvent
from ..http.api import Json
from .clock import Clock
from .limits import RefusalError, check_query, invalid
from .stream import MemoryStream


class MemoryFeed(MemoryStream):
    """It gets each change at once, and has no references."""

    is_feed = True

    def __init__(self) -> None:
        super().__init__()
        # For each stream, the positions of its copies.
        self._copies: dict[str, list[int]] = {}

    def note_creation(self, name: str, stream: MemoryStream, clock: Clock) -> None:
        self._copies[name] = []
        created = StoredEvent("", [], position=0, timestamp=clock.request_ms)
        # A later append can be dated to an earlier call, and must not overtake this event.
        arrival_ms = self.arrivals_ms[-1] if self.events else 0
        self._add(self._copy_of(created, "created", name, stream), 0, arrival_ms)

    def collect(self, name: str, stream: MemoryStream) -> None:
        """Copies the new events of a stream."""
        copies = self._copies[name]
        for event in stream.events[len(copies) :]:
            copies.append(len(self.events))
            copy = self._copy_of(event, "record", name, stream)
            self._add(copy, stream.sizes[event.position], stream.arrivals_ms[event.position])

    def copies_of(self, name: str, originals: Iterable[StoredEvent]) -> list[StoredEvent]:
        """The copies of these events of a stream that are not erased."""
        copies = (self.events[self._copies[name][event.position]] for event in originals)
        return [copy for copy in copies if not copy.erased]

    def append(self, body: Json, clock: Clock) -> tuple[Json, bool]:
        raise RefusalError(403, "permission_denied", "a feed takes no appends: append to another stream of its basin")

    def page(self, query: Query, parameters: Mapping[str, str]) -> Json:
        if parameters.keys() & {"from_time", "until"}:
            raise invalid("a feed cannot be read by time: read one of its streams, or use positions")
        return super().page(query, parameters)

    def selected(self, erasure: Json) -> Iterator[StoredEvent]:
        """The creation of a stream has no content to erase."""
        return (event for event in super().selected(erasure) if event.metadata["leat-type"] == "record")

    def check_query(self, query: Query) -> None:
        check_query(query)

    def _copy_of(self, event: StoredEvent, kind: str, name: str, stream: MemoryStream) -> StoredEvent:
        origin = {
            "leat-incarnation": stream.history,
            "leat-seq-num": str(event.position),
            "leat-timestamp": str(event.timestamp),
            "leat-type": kind,
        }
        return replace(event, position=len(self.events), stream=name, metadata={**event.metadata, **origin})
