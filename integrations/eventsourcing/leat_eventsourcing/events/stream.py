"""The requests for one stream of events, and checks of its completeness."""

import logging
import threading
from contextlib import suppress
from dataclasses import dataclass, replace

from eventsourcing.persistence import DataError, InterfaceError
from leat_events.transport import REQUEST_BYTES_MAX, Append, fits_url, read_request

from ..basins import warn_if_finite
from ..client import RECORDS_MAX, Client, Json, Request, compact, stream_path
from ..erasure import Erasure
from ..errors import LostEventError, RequestError, UnknownOutcomeError
from .event import Event, Query

__all__ = ["EventStream", "Selection", "SnapshotStream", "fits_url", "number_of", "position_of"]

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
    waits: bool = False
    """Whether a request waits some seconds for a match."""


class EventStream:
    def __init__(self, client: Client, basin: str, name: str, erasure: Erasure, *, skips_lost: bool) -> None:
        self.client = client
        self.name = name
        self.erasure = erasure
        self._basin = basin
        self._path = f"{stream_path(name)}/events"
        self._skips_lost = skips_lost
        self._has_warned = False
        self.history: str | None = None

    def check_retention(self) -> None:
        """Warns if the stream will delete events."""
        config = self.client.call(Request("GET", stream_path(self.name), {"basin": self._basin}))
        if config["retention_policy"].get("age") == BUILT_IN_RETENTION_SECS:
            # A token that sets streams up need not be allowed to read them.
            with suppress(RequestError):
                page = self.read_page(Selection([], expected=1), threading.Event())
                # If Leat has warnings, the first event makes this retention infinite, or the answer to its append warns.
                if page["head"] is None and "warning" in page:
                    return
        warn_if_finite(f"The stream {self.name!r} of {self._basin}", config)

    def read_page(self, selection: Selection, stop: threading.Event) -> Json:
        """Also returns a page if the selection begins outside the stream. Its `head` or `oldest` shows that, and the reader judges."""
        try:
            return self._request_page(selection, stop)
        except RequestError as error:
            if error.code == "events_gone":
                if not selection.backwards:
                    self.check_kept(selection.after, error.answer["oldest"])
                return self._request_page(replace(selection, after=0), stop)
            if error.code != "beyond_end":
                raise
        end = self._request_page(Selection([], until=selection.until, backwards=True, expected=1), stop)
        # The stream may have grown meanwhile, and this page has not looked at those events.
        head = min(number_of(end["head"]), selection.after - 1)
        return end | {"events": [], "head": position_of(head), "next": position_of(selection.after), "has_more": False}

    def _request_page(self, selection: Selection, stop: threading.Event) -> Json:
        parameters = {
            "basin": self._basin,
            "after": position_of(selection.after),
            "before": selection.until,
            "history": self.history,
            "backwards": "true" if selection.backwards else None,
            "limit": min(selection.expected or RECORDS_MAX, RECORDS_MAX),
            "wait": self.client.wait_seconds if selection.waits else None,
        }
        try:
            page = self.client.call(read_request(self._path, parameters, selection.query), stop)
        except RequestError as error:
            # Earlier releases of Leat have no code for this.
            if error.code == "other_history" or (error.code == "invalid" and "another `history`" in str(error)):
                raise self._replaced() from error
            raise
        self._note_history(page["history"])
        return page

    def accepts(self, event: Event) -> bool:
        """Whether readers get this event."""
        if event.is_lost and not self._skips_lost:
            raise LostEventError(
                f"The event at position {event.number - 1} of {self.name!r} is lost, and any state may depend on it. "
                "Restore a backup, or set LEAT_LOST=skip to go on without it"
            )
        return not event.is_lost

    def check_kept(self, after: int, oldest: int) -> None:
        if oldest > after:
            raise DataError(f"The first {oldest} events of {self.name!r} have expired or were trimmed")

    def send(self, body: Json) -> range:
        """Appends events of which the first has an id, and returns their numbers."""
        # Leat would close the connection before it has the whole request, which looks like an unknown outcome.
        if len(compact(body).encode()) > REQUEST_BYTES_MAX:
            raise DataError(f"Leat saves up to {RECORDS_MAX} events and 1 MiB at once, and these {len(body['events'])} are larger")
        append = Append(self.client, Request("POST", self._path, {"basin": self._basin}, body, expects="last"))
        try:
            answer = append.send().body
        except (RequestError, InterfaceError) as error:
            if append.may_be_stored:
                raise UnknownOutcomeError(f"The append to {self.name!r} may or may not be stored. {error}") from error
            if isinstance(error, RequestError) and error.code == "other_history":
                raise self._replaced() from error
            if isinstance(error, RequestError) and error.code in ("invalid", "events_gone", "beyond_end"):
                raise DataError(str(error)) from error
            raise
        if "warning" in answer:
            self._warn(answer["warning"])
        return range(number_of(answer["first"]), number_of(answer["last"]) + 1)

    def _note_history(self, history: str | None) -> None:
        self.history = self.history or history

    def _warn(self, warning: str) -> None:
        # A filter can turn `warnings.warn` into an error, and the events are stored already.
        if not self._has_warned:
            logging.getLogger("leat_eventsourcing").warning("Leat warns about the stream %r of %s: %s", self.name, self._basin, warning)
        self._has_warned = True

    def _replaced(self) -> DataError:
        return DataError(f"{self.name!r} was deleted, restored or recovered: start the application again, and rebuild its views")


class SnapshotStream(EventStream):
    """The events can replace any snapshot, so missing ones are no error."""

    def accepts(self, event: Event) -> bool:
        return not (event.is_lost or event.is_erased)

    def check_kept(self, after: int, oldest: int) -> None:
        pass

    def _note_history(self, history: str | None) -> None:
        pass

    def _warn(self, warning: str) -> None:
        pass


def number_of(position: int | None) -> int:
    return 0 if position is None else position + 1


def position_of(number: int) -> int | None:
    return number - 1 if number > 0 else None
