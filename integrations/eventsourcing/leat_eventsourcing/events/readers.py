"""Iterators over the events of a stream."""

import threading
from collections import deque
from collections.abc import Iterator, Sequence

from eventsourcing.persistence import DataError, PersistenceError
from eventsourcing.utils import get_topic
from leat_events.transport import Span

from ..client import Json
from ..erasure import ErasedEvent
from ..errors import ErasedEventError
from .event import Event, Query
from .stream import EventStream, Selection, number_of


class Reader(Iterator[Event]):
    """Reads a selection page by page. After an error, it continues at the same event."""

    def __init__(self, stream: EventStream, selection: Selection) -> None:
        self._stream = stream
        self._selection = selection
        self._rest = Span(selection.query, stream.cursor_at(selection.after), selection.until, selection.backwards)
        self._last_page: Json | None = None
        self._events = deque[Event]()
        self._has_more = True
        self._wait_seconds: int | None = None
        self._stop = threading.Event()
        self.head = 0
        """The highest number at which the read has looked."""

    def __next__(self) -> Event:
        while self._events or self._has_more:
            if not self._events:
                self.load()
            elif self._accepts(self._events[0]):
                return self._events.popleft()
            else:
                self._events.popleft()
        if self._rest.is_backwards and self._last_page:
            self._stream.check_kept(self._last_page, self._rest.after)
        raise StopIteration

    def load(self) -> None:
        """Reads the next page."""
        limit = None if self._last_page else self._selection.expected or None
        page, self._rest = self._stream.next_page(self._rest, limit, self._wait_seconds, self._stop)
        self._last_page = page
        self.head = max(self.head, number_of(page["head"]))
        self._has_more = page["has_more"]
        self._events.extend(map(Event.from_json, page["events"]))

    def check_start(self) -> None:
        """A reader that continues after an event has got it from the stream, so that cannot be shorter."""
        after, until = self._selection.after, self._selection.until
        if self.head < after and (until is None or self.head < until):
            raise DataError(
                f"Id {after} is beyond the end of {self._stream.name!r}. If the stream was restored, rebuild the view"
            )

    def _accepts(self, event: Event) -> bool:
        return self._stream.accepts(event)


class ContentReader(Reader):
    """A reader that yields erased events only if the user wants them delivered."""

    def __init__(self, stream: EventStream, selection: Selection, topics: Sequence[str] = ()) -> None:
        """`topics` are those that the caller has selected, if it reads notifications."""
        super().__init__(stream, selection)
        self._topics = topics

    def _accepts(self, event: Event) -> bool:
        if not super()._accepts(event):
            return False
        if not event.is_erased:
            return True
        what = f"The event at position {event.number - 1} of {self._stream.name!r}"
        self._stream.erasure.check(what)
        if self._stream.erasure.skips:
            return False
        # A follower would silently drop a notification whose topic it has not named.
        if self._topics and get_topic(ErasedEvent) not in self._topics:
            raise ErasedEventError(
                f"{what} was erased. Add {get_topic(ErasedEvent)!r} to the topics, and handle that class"
            )
        return True


class Follower(ContentReader):
    """A reader that waits for new events until it is stopped."""

    def stop(self) -> None:
        self._stream.client.interrupt(self._stop)

    def load(self) -> None:
        super().load()
        self._has_more = True
        self.check_start()
        # The first read does not wait, or new events could hide a start beyond the end.
        self._wait_seconds = self._stream.client.wait_seconds

    def __next__(self) -> Event:
        try:
            if not self._stop.is_set():
                return super().__next__()
        except PersistenceError:
            if not self._stop.is_set():
                raise
        raise StopIteration


def newest(stream: EventStream, query: Query) -> Event | None:
    return next(Reader(stream, Selection(query, backwards=True, expected=1)), None)
