"""Keeps erased data from coming back through the snapshots of an aggregate.

Snapshots are in another basin, so an erasure of events does not reach them. Nor does a snapshot show whether its state
was built before or after an erasure. So **an aggregate with an erased event has no snapshots:** each read or write of
a snapshot first looks for such an event. A write is then dropped, and a read erases all snapshots of the aggregate.

To keep that search short, each snapshot stores how far its own search came, and the stream's mark at that time. The
next search continues there. Leat reports the positions that were erased since that mark, which are searched again.
"""

import json
import logging
import warnings
from enum import Enum, auto
from typing import NamedTuple

from leat_events import Cursor, LeatError, QueryItem
from leat_events.transport import Routes, finish

from .client import Client, Json, Request, compact, library_errors

# The name of the header or metadata in which a snapshot has its `Checked`.
CHECKED = "checked"
START = Cursor(None, None)
# The errors of a read whose cursor or mark does not fit the stream any more.
OUTDATED = ("other_history", "beyond_end", "events_gone", "unknown_mark")
# What a warning says about snapshots that could not be erased.
ERASED = "may still have erased data"
REPLACED = "still have the data of a stream that was deleted, restored or recovered"

log = logging.getLogger("leat_eventsourcing")


class Checked(NamedTuple):
    """Up to this position, no event of the aggregate was erased when the stream had this mark."""

    position: int | None = None
    history: str | None = None
    mark: str | None = None


def parse_checked(text: str | None) -> Checked:
    return Checked(*json.loads(text)) if text else Checked()


def is_of_other_history(earlier: str | None, later: str | None) -> bool:
    """Compares the `CHECKED` of two snapshots. An earlier one that names no history counts for any."""
    return parse_checked(earlier).history not in (None, parse_checked(later).history)


class Finding(NamedTuple):
    checked: Checked
    has_events: bool
    has_erased: bool


class Verdict(Enum):
    SOUND = auto()
    UNUSABLE = auto()


class Place(NamedTuple):
    basin: str
    stream: str


class SnapshotGuard:
    """The guard of one aggregate. `query` selects its events in one place, and its snapshots in the other."""

    def __init__(self, client: Client, events: Place, snapshots: Place, query: list[QueryItem]) -> None:
        self._events, self._snapshots = (
            Routes(client.api, *place, erased="deliver", lost="skip", warnings=None) for place in (events, snapshots)
        )
        self._query = query

    def admit(self, last: str | None) -> str | None:
        """Returns what a new snapshot stores as `CHECKED`, or `None` if it must be dropped.

        `last` is that value of the snapshot before it. If that is of another history, this erases the stored snapshots.
        """
        finding = self._examine(last)
        if finding.checked.history and not finding.checked.mark and not finding.has_erased and self._try_to_index():
            finding = self._examine(last)
        if finding.has_erased:
            return None
        checked = compact(finding.checked)
        if is_of_other_history(last, checked):
            # Later reads review only the new snapshot, and would leave these.
            self._erase_snapshots(REPLACED)
            if not finding.has_events:
                return None
        return checked

    def review(self, last: str | None) -> Verdict:
        """Erases the stored snapshots unless they are sound. `last` is the newest one's `CHECKED`, if it has one."""
        finding = self._examine(last)
        # Without a history to compare, only the lack of events shows that they were deleted.
        is_replaced = is_of_other_history(last, compact(finding.checked)) if last else not finding.has_events
        if not finding.has_erased and not is_replaced:
            return Verdict.SOUND
        self._erase_snapshots(ERASED if finding.has_erased else REPLACED)
        return Verdict.UNUSABLE

    def _examine(self, last: str | None) -> Finding:
        earlier = parse_checked(last)
        with library_errors():
            try:
                return self._search(earlier if earlier.mark else Checked())
            except LeatError as error:
                if error.code not in OUTDATED:
                    raise
                return self._search(Checked())

    def _search(self, earlier: Checked) -> Finding:
        first = page = self._read(Cursor(earlier.position, earlier.history), earlier.mark)
        if ranges := first.get("erased"):
            start = min(low for low, _ in ranges)
            if earlier.position is not None and start <= earlier.position:
                page = self._read(Cursor(start - 1, first["history"]) if start > 0 else START)
        has_events = False
        while True:
            events = [event for event in page["events"] if not event.get("lost")]
            has_events = has_events or bool(events)
            has_erased = any(event.get("erased") for event in events)
            if has_erased or not page["has_more"]:
                # With the first mark, the next search learns of the erasures during this one.
                return Finding(Checked(page["head"], page["history"], first.get("mark")), has_events, has_erased)
            page = self._read(Cursor(page["head"], page["history"]))

    def _read(self, after: Cursor, since: str | None = None) -> Json:
        try:
            return finish(self._events.page(self._query, after, since=since))
        except LeatError as error:
            if error.code != "stream_not_found":
                raise
            return {"events": [], "head": None, "history": None, "has_more": False}

    def _try_to_index(self) -> bool:
        """Only a stream with an event index has marks. Without one, each search reads all events."""
        events = self._events
        try:
            finish(events.api.send(Request("PUT", f"{events.path}/index", {"basin": events.basin})))
        except LeatError as error:
            if error.code == "permission_denied":
                fact = "Each read of a snapshot also reads all events of its aggregate, to look for erased ones"
                warnings.warn(f"{fact}: let LEAT_TOKEN reconfigure the streams of {events.basin}", stacklevel=2)
            return False
        return True

    def _erase_snapshots(self, risk: str) -> None:
        """A failure must not stop the reads of the aggregate, which go on without snapshots, and try this again."""
        try:
            finish(self._snapshots.erase({"query": self._query, "confirm_all": True, "dry_run": False}))
        except LeatError as error:
            log.warning(
                "The snapshots that match %s in %r of %s are not used, but %s. "
                "Erase them, or let LEAT_TOKEN erase in that basin. %s",
                compact(self._query),
                self._snapshots.name,
                self._snapshots.basin,
                risk,
                error,
            )
