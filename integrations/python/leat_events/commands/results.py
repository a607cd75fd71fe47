"""Builds the result of a command: its positions, and its events as a read returns them.

The events of a first call are built from the receipt of its append, so they need no further request. Those of a retry
are read, because the first call may have had other metadata, and an erasure may have followed. The command has
succeeded by then, so a failure to read or decode its events is raised only at code that asks for them.
"""

from collections.abc import Sequence
from typing import Any

from ..common.types import Appended, Cursor, Decided, Event, StoredEvent
from ..events.event_json import decode_event
from ..events.queries import BoundQuery
from ..events.read import Span
from ..events.routes import Receipt, Routes
from .trial import as_stored


class Results:
    """Decodes events as a read with the command's queries does, which can have classes that the client lacks."""

    def __init__(self, routes: Routes, queries: Sequence[BoundQuery[Any]]) -> None:
        self._routes = routes
        self._queries = queries

    def of_stored(self, appended: Appended, stored: Sequence[StoredEvent]) -> Decided:
        try:
            return decided(appended, list(map(self._decode, stored)))
        except Exception as error:  # noqa: BLE001 (`Decided.events` raises it)
            return decided(appended, error)

    async def of_receipt(self, receipt: Receipt, sent: Sequence[Event], history: str | None) -> Decided:
        """`history` is that in which the command has decided."""
        appended, pending, timestamp = receipt
        if timestamp is not None:
            placed = enumerate(sent, appended.first)
            return self.of_stored(appended, [as_stored(event, position, timestamp) for position, event in placed])
        try:
            return self.of_stored(appended, await self._read(appended, history))
        except Exception as cause:  # noqa: BLE001 (`Decided.events` raises it)
            # A `LeatError` would tell the caller that nothing was stored.
            fact = f"The command has stored its events at the positions {appended.first} to {appended.last}"
            error = RuntimeError(f"{fact}, but could not read them. {cause}")
            error.__cause__ = cause
            return decided(appended, error)
        except BaseException as interruption:
            self._routes.note_interruption(pending, interruption)
            raise

    async def _read(self, appended: Appended, history: str | None) -> list[StoredEvent]:
        unread = Span([], Cursor(appended.first - 1 if appended.first else None, history), appended.last + 1)
        events: list[StoredEvent] = []
        has_more = True
        while has_more:
            page, unread = await unread.next_page(self._routes)
            events += [decode_event(found) for found in page["events"] if not found.get("lost")]
            has_more = page["has_more"]
        if len(events) <= appended.last - appended.first:
            raise LookupError("The stream no longer has them")
        return events

    def _decode(self, stored: StoredEvent) -> StoredEvent:
        for query in self._queries:
            if query.has_class_for(stored.type):
                return query.decode(stored)
        return self._routes.declarations.read(stored)


def decided(appended: Appended, events: Sequence[StoredEvent] | Exception) -> Decided:
    return Decided(appended.first, appended.last, appended.is_repeat, events=events)
