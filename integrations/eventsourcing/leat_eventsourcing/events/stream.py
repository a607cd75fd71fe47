"""The requests for one stream of events, and checks of its completeness."""

import threading
from dataclasses import dataclass

from eventsourcing.persistence import DataError, InterfaceError

from ..client import RECORDS_MAX, Client, Json, Request, compact, stream_path
from ..erasure import Erasure
from ..errors import LostEventError, RequestError, UnknownOutcomeError, is_indefinite
from .event import Event, Query

REQUEST_BYTES_MAX = 2 << 20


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
        self.history: str | None = None

    def read_page(self, selection: Selection, stop: threading.Event) -> Json:
        parameters = {
            "basin": self._basin,
            "query": compact(selection.query) if selection.query else None,
            "after": position_of(selection.after),
            "before": selection.until,
            "backwards": "true" if selection.backwards else None,
            "limit": min(selection.expected or RECORDS_MAX, RECORDS_MAX),
            "wait": self.client.wait_seconds if selection.waits else None,
        }
        # Another thread may learn the history of a new stream while this request still finds none.
        known = self.history
        page = self.client.call(Request("GET", self._path, parameters, expects="events"), stop)
        self._note_history(known, page["history"])
        return page

    def accepts(self, event: Event) -> bool:
        """Whether readers get this event."""
        if event.is_lost and not self._skips_lost:
            raise LostEventError(
                f"The event at position {event.number - 1} of {self.name!r} is lost, and any state may depend on it. "
                "Restore a backup, or set LEAT_LOST=skip to go on without it"
            )
        return not event.is_lost

    def has_content(self, event: Event) -> bool:
        """False for an erased event that the user wants skipped. Other erased events raise an error."""
        if event.is_erased:
            self.erasure.check(f"The event at position {event.number - 1} of {self.name!r}")
        return not event.is_erased

    def check_kept(self, after: int, oldest: int) -> None:
        if oldest > after:
            raise DataError(f"The first {oldest} events of {self.name!r} have expired or were trimmed")

    def send(self, body: Json) -> range:
        """Appends events of which the first has an id, and returns their numbers."""
        # Leat would close the connection before it has the whole request, which looks like an unknown outcome.
        if len(compact(body).encode()) > REQUEST_BYTES_MAX:
            raise DataError(f"Leat saves up to {RECORDS_MAX} events and 1 MiB at once, and these {len(body['events'])} are larger")
        may_be_stored = False

        def attempt() -> Json:
            nonlocal may_be_stored
            try:
                return self.client.send(Request("POST", self._path, {"basin": self._basin}, body, expects="last"))
            except RequestError as error:
                # Leat looks for the id first, and an attempt that is still under way will meet the same match.
                may_be_stored = error.code != "condition_failed" and (may_be_stored or is_indefinite(error))
                raise

        try:
            answer = self.client.retry(attempt)
        except (RequestError, InterfaceError) as error:
            if may_be_stored:
                raise UnknownOutcomeError(f"The append to {self.name!r} may or may not be stored. {error}") from error
            if isinstance(error, RequestError) and error.code == "other_history":
                raise self._replaced() from error
            if isinstance(error, RequestError) and error.code in ("invalid", "events_gone", "beyond_end"):
                raise DataError(str(error)) from error
            raise
        return range(number_of(answer["first"]), number_of(answer["last"]) + 1)

    def _note_history(self, known: str | None, history: str | None) -> None:
        self.history = self.history or history
        if known and history != known:
            raise self._replaced()

    def _replaced(self) -> DataError:
        return DataError(f"{self.name!r} was deleted, restored or recovered: start the application again, and rebuild its views")


class SnapshotStream(EventStream):
    """The events can replace any snapshot, so missing ones are no error."""

    def accepts(self, event: Event) -> bool:
        return not (event.is_lost or event.is_erased)

    def check_kept(self, after: int, oldest: int) -> None:
        pass

    def _note_history(self, known: str | None, history: str | None) -> None:
        pass


def number_of(position: int | None) -> int:
    return 0 if position is None else position + 1


def position_of(number: int) -> int | None:
    return number - 1 if number > 0 else None
