"""The streams of one basin in memory, and their connection to its feed."""

from collections.abc import Mapping

from ..common.types import Query
from ..events.routes import FEED_NAME
from ..http.api import FOREVER, Json
from .clock import Clock
from .feed import MemoryFeed
from .limits import RefusalError, invalid, names_stream
from .stream import MemoryStream


class MemoryBasin:
    """Its callers hold the lock of the store."""

    def __init__(self, config: Json, clock: Clock) -> None:
        self.config = {"create_stream_on_append": False} | config
        self._clock = clock
        self._streams: dict[str, MemoryStream] = {}
        # It collects from the start, so that it has the history once it is enabled.
        self._feed = MemoryFeed()

    def stream(self, name: str) -> MemoryStream:
        if name not in self._streams:
            raise RefusalError(404, "stream_not_found", f"stream `{name}` does not exist: call set_up")
        return self._streams[name]

    def create(self, name: str) -> None:
        if name not in self._streams:
            self._streams[name] = MemoryStream()
            self._feed.note_creation(name, self._streams[name], self._clock)

    def enable_feed(self) -> Json:
        self._streams[FEED_NAME] = self._feed
        return self.describe_feed()

    def describe_feed(self) -> Json:
        if FEED_NAME not in self._streams:
            raise RefusalError(404, "feed_not_found", "the basin has no feed")
        return {"name": FEED_NAME, "state": "active", "history": True, "bodies": True, **FOREVER}

    def page(self, name: str, query: Query, parameters: Mapping[str, str]) -> Json:
        # A query that names a stream needs a feed, which never counts as empty.
        if self._awaits_first_append(name) and not names_stream(query):
            return MemoryStream().page(query, parameters) | {"history": None}
        return self.stream(name).page(query, parameters)

    def append(self, name: str, body: Json) -> tuple[Json, bool]:
        """Returns the answer, and whether the append is a repeat."""
        if self._awaits_first_append(name):
            # An append that is refused must create nothing.
            MemoryStream().append(body, Clock())
            self.create(name)
        stream = self.stream(name)
        outcome = stream.append(body, self._clock)
        self._feed.collect(name, stream)
        return outcome

    def erase(self, name: str, body: Json) -> Json:
        stream = self.stream(name)
        if stream.is_feed and not body.get("copies_only"):
            fact = f"`{name}` has only copies, and their streams would keep the data"
            raise invalid(f"{fact}: erase in those streams, which also reaches the copies, or set `copies_only`")
        if body.get("copies_only") and not stream.is_feed:
            raise invalid(f"`{name}` has the events themselves, and no copies: leave out `copies_only`")
        copies = [] if stream.is_feed else self._feed.copies_of(name, stream.selected(body))
        if not body["dry_run"]:
            self._feed.remove_content(copies)
        return stream.erase(body) | {"copies": len(copies) if FEED_NAME in self._streams else 0}

    def _awaits_first_append(self, name: str) -> bool:
        return self.config["create_stream_on_append"] and name not in self._streams and name != FEED_NAME
