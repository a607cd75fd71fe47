"""One stream of events, with the numbers and the errors of the library."""

import logging
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

import leat_events
from eventsourcing.persistence import DataError
from leat_events import Cursor
from leat_events.transport import Routes, Span, finish, recovery_advice
from leat_events.transport import count_up_to as number_of

from ..basins import warn_if_finite
from ..client import Client, Json, Request, library_errors, stream_path
from ..erasure import Erasure
from ..errors import LostEventError, RequestError
from ..snapshot_guard import Place
from .event import Event, Query

__all__ = ["EventStream", "Selection", "SnapshotStream", "number_of"]

# The retention of a stream for which nobody has chosen one.
BUILT_IN_RETENTION_SECS = 604_800


@dataclass(frozen=True)
class Selection:
    """The matches of a query whose numbers are above `after`, and at most `until`."""

    query: Query
    after: int = 0
    until: int | None = None
    backwards: bool = False
    expected: int | None = None
    """Size of the first page."""


class EventStream:
    _log: logging.Logger | None = logging.getLogger("leat_eventsourcing")

    def __init__(self, client: Client, basin: str, name: str, erasure: Erasure, *, skips_lost: bool) -> None:
        self.client = client
        self.name = name
        self.place = Place(basin, name)
        self.erasure = erasure
        self._path = stream_path(name)
        self._routes = Routes(client.api, basin, name, erased="deliver", lost="skip", warnings=self._log)
        self._skips_lost = skips_lost
        self.history: str | None = None

    def check_retention(self) -> None:
        """Warns if the stream will delete events."""
        basin = self._routes.basin
        config = self.client.call(Request("GET", self._path, {"basin": basin}))
        if config["retention_policy"].get("age") == BUILT_IN_RETENTION_SECS:
            # A token that sets streams up need not be allowed to read them.
            with suppress(RequestError):
                page = self._last_page()
                # The first event makes this retention infinite, or the answer to its append warns.
                codes = [detail["code"] for detail in page.get("warning_details", ())]
                if page["head"] is None and "events_expire" in codes:
                    return
        warn_if_finite(f"The stream {self.name!r} of {basin}", config)

    def cursor_at(self, number: int) -> Cursor:
        return Cursor(number - 1 if number > 0 else None, self.history)

    def next_page(self, span: Span, limit: int | None, wait: int | None, stop: threading.Event) -> tuple[Json, Span]:
        """Also returns a page if the span begins beyond the end. Its `head` shows that, and the reader judges."""
        with self._data_errors():
            try:
                return self._read(span, limit, wait, stop)
            except RequestError as error:
                if error.code != "beyond_end":
                    raise
            last = self._last_page()
        # The stream may have grown meanwhile, and this page has not looked at those events.
        head = min(number_of(last["head"]), number_of(span.after.position) - 1)
        return last | {"events": [], "head": self.cursor_at(head).position, "has_more": False}, span

    def check_kept(self, page: Json, after: Cursor) -> None:
        with self._data_errors(), library_errors():
            self._routes.check_kept(page, after)

    def accepts(self, event: Event) -> bool:
        """Whether readers get this event."""
        if event.is_lost and not self._skips_lost:
            raise LostEventError(
                f"The event at position {event.number - 1} of {self.name!r} is lost, and any state may depend on it. "
                "Restore a backup, or set LEAT_LOST=skip to go on without it"
            )
        return not event.is_lost

    def append(self, events: Sequence[leat_events.Event], condition: Json | None) -> range:
        """Appends events of which the first has an id, and returns their numbers."""
        try:
            with self._data_errors(), library_errors():
                appended = finish(self._routes.append(events, condition, has_own_id=False))
        except RequestError as error:
            if error.code in ("invalid", "beyond_end"):
                raise DataError(str(error)) from error
            raise
        return range(number_of(appended.first), number_of(appended.last) + 1)

    def _read(
        self, span: Span, limit: int | None, wait: int | None = None, stop: threading.Event | None = None
    ) -> tuple[Json, Span]:
        with library_errors():
            page, rest = finish(span.next_page(self._routes, limit=limit, wait=wait, stop=stop))
        self._note_history(page["history"])
        return page, rest

    def _last_page(self) -> Json:
        page, _ = self._read(Span([], self.cursor_at(0), is_backwards=True), 1)
        return page

    def _note_history(self, history: str | None) -> None:
        self.history = self.history or history

    @contextmanager
    def _data_errors(self) -> Iterator[None]:
        """The advice of `leat_events` names its cursors, which users of the library do not have."""
        try:
            yield
        except RequestError as error:
            if error.code == "events_gone":
                fact = f"The first {error.oldest} events of {self.name!r} have expired or were trimmed"
                raise DataError(f"{fact}. {recovery_advice(self.name)}") from error
            if error.code == "other_history":
                fact = f"{self.name!r} was deleted, restored or recovered"
                raise DataError(f"{fact}: start the application again, and rebuild its views") from error
            raise


class SnapshotStream(EventStream):
    """The events can replace any snapshot, so missing ones are no error."""

    _log = None

    def accepts(self, event: Event) -> bool:
        return not (event.is_lost or event.is_erased)

    def check_kept(self, page: Json, after: Cursor) -> None:
        pass

    def _read(
        self, span: Span, limit: int | None, wait: int | None = None, stop: threading.Event | None = None
    ) -> tuple[Json, Span]:
        # Each attempt begins later, so this ends.
        while True:
            try:
                return super()._read(span, limit, wait, stop)
            except RequestError as error:
                if error.code != "events_gone" or error.oldest is None:
                    raise
                span = replace(span, after=self.cursor_at(error.oldest))

    def _note_history(self, history: str | None) -> None:
        pass
