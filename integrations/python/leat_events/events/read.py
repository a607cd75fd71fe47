"""Reads that take several pages."""

import threading
from dataclasses import dataclass, replace
from itertools import islice
from typing import Generic, Self

from ..common.types import Batch, Cursor, D, Query, StoredEvent, TypedQuery
from ..errors import LeatError
from ..http.api import RECORDS_MAX, Json, Transmit
from ..http.read_ahead import ReadAhead
from .command_tag import is_from_event
from .long_read import LongRead
from .pace import Pace
from .past import ReadBounds
from .queries import without_copied_tag
from .routes import Routes, count_up_to, cursor_of

LARGE_PAGE_EVENTS = 10_000
"""Leat loads the chunks of a large page at the same time."""


@dataclass(frozen=True)
class Span:
    """The events that a read has yet to cover."""

    query: Query
    after: Cursor
    before: int | None = None
    is_backwards: bool = False

    async def next_page(
        self,
        routes: Routes,
        *,
        limit: int | None = None,
        wait: int | None = None,
        stop: threading.Event | None = None,
        transmit: Transmit | None = None,
    ) -> tuple[Json, "Span"]:
        """Returns a page, and what is left after it.

        Backwards, removed events matter only if the caller reads that far. It then calls `Routes.check_kept` itself.
        """
        page = await routes.page(
            self.query,
            self.after,
            stop=stop,
            transmit=transmit,
            before=self.before,
            limit=None if limit is None else min(limit, LARGE_PAGE_EVENTS),
            wait=wait,
            backwards="true" if self.is_backwards else None,
        )
        if self.is_backwards:
            return page, replace(self, after=Cursor(self.after.position, page["history"]), before=page["next"])
        routes.check_kept(page, self.after)
        return page, replace(self, after=cursor_of(page))


def check_tags(routes: Routes, query: Query) -> None:
    """Unlike a decision, a read can mean the events of one command on one entity."""
    for item in query:
        if without_copied_tag(item) != item:
            fact = f"The query {item} matches only the events of one command"
            routes.warn_once("copied tag", f"{fact}. If you have copied the tags of an event, leave its last one out")


class Reader(Generic[D]):
    """Reads the events of one query."""

    def __init__(self, routes: Routes, query: Query | TypedQuery[D]) -> None:
        bound = routes.bind(query)
        self.routes = routes
        self.query = [without_copied_tag(item, is_from_event) for item in bound.items]
        check_tags(routes, self.query)
        self._decode = bound.decode

    def events_of(self, page: Json, count_max: int | None = None) -> list[StoredEvent[D]]:
        return list(map(self._decode, islice(self.routes.accepted(page["events"]), count_max)))

    async def forwards(self, after: Cursor, before: int | None, limit: int | None) -> Batch[D]:
        batch = await (self._all(after, before) if limit is None else self._first(after, before, limit))
        if before is not None and before < count_up_to(after.position):
            # The page ends at `before`, and a read from there would repeat the events up to `after`.
            return Batch(batch.events, Cursor(after.position, batch.cursor.history))
        return batch

    async def _first(self, after: Cursor, before: int | None, limit: int) -> Batch[D]:
        events: list[StoredEvent[D]] = []
        rest = Span(self.query, after, before)
        while True:
            page, rest = await rest.next_page(self.routes, limit=limit - len(events))
            events += self.events_of(page)
            if len(events) == limit or not page["has_more"]:
                return Batch(events, rest.after)

    async def _all(self, after: Cursor, before: int | None) -> Batch[D]:
        events: list[StoredEvent[D]] = []
        async with LongRead(self.routes, self.query) as read:
            while True:
                page = await read.page(after, before=before)
                self.routes.check_kept(page, after)
                events += self.events_of(page)
                after = cursor_of(page)
                if not page["has_more"]:
                    return Batch(events, after)

    async def backwards(self, after: Cursor, before: int | None, limit: int | None) -> Batch[D]:
        events: list[StoredEvent[D]] = []
        page, rest = await Span(self.query, after, before, is_backwards=True).next_page(self.routes, limit=limit)
        cursor = cursor_of(page)
        while True:
            events += self.events_of(page, None if limit is None else limit - len(events))
            if len(events) == limit:
                return Batch(events, cursor)
            if not page["has_more"]:
                self.routes.check_kept(page, after)
                return Batch(events, cursor)
            page, rest = await rest.next_page(self.routes)


def split(page: Json) -> tuple[Json, Json | None]:
    """The first 1,000 events as a page of their own, and the others if there are any."""
    events = page["events"]
    if len(events) <= RECORDS_MAX:
        return page, None
    first = page | {"events": events[:RECORDS_MAX], "head": events[RECORDS_MAX - 1]["position"], "has_more": True}
    return first, page | {"events": events[RECORDS_MAX:]}


class Batches(Generic[D]):
    """Yields the batches that advance, up to the end of the stream or of the bounds.

    Unlike a generator, it needs no cleanup, and goes on at the same place after a cancellation.
    """

    def __init__(self, reader: Reader[D], bounds: ReadBounds) -> None:
        self._reader = reader
        self._bounds = bounds
        self._rest: Span | None = None
        self._is_at_end = False
        self._limit: int | None = None
        # What is left of a large page.
        self._page: Json | None = None
        self._ahead = ReadAhead(reader.routes.api, LARGE_PAGE_EVENTS)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch[D]:
        while not self._is_at_end:
            if batch := await self._next_batch(None):
                return batch
        raise StopAsyncIteration

    async def _next_batch(self, wait_seconds: int | None) -> Batch[D] | None:
        try:
            return await self._advance(wait_seconds)
        except BaseException:
            self._ahead.cancel()
            raise

    async def _advance(self, wait_seconds: int | None) -> Batch[D] | None:
        routes = self._reader.routes
        routes.api.check_open(None)
        if self._rest is None:
            self._rest = Span(self._reader.query, *await self._bounds.resolve(routes, self._reader.query))
        # After an error, the next call reads the events again.
        page, self._page = self._page, None
        if page is None:
            page, _ = await self._rest.next_page(
                routes, limit=self._limit, wait=wait_seconds, transmit=self._ahead.send
            )
        first, left = split(page)
        batch = Batch(self._reader.events_of(first), cursor_of(first))
        self._page = left
        self._is_at_end = not first["has_more"]
        self._limit = None if self._is_at_end else LARGE_PAGE_EVENTS
        if count_up_to(batch.cursor.position) <= count_up_to(self._rest.after.position):
            return None
        self._rest = replace(self._rest, after=batch.cursor)
        return batch


class Following(Batches[D]):
    """Waits for more at the end of the stream, until the client is closed."""

    def __init__(self, reader: Reader[D], after: Cursor, pace: Pace) -> None:
        super().__init__(reader, ReadBounds(after))
        self._pace = pace

    async def __anext__(self) -> Batch[D]:
        try:
            while True:
                await self._pace.finish_pause()
                # The first read does not wait, so that a wrong cursor is noticed at once.
                batch = await self._next_batch(self._pace.wait_seconds if self._is_at_end else None)
                if self._is_at_end:
                    self._pace.begin_pause(self._pace.interval)
                if batch:
                    return batch
        except LeatError as error:
            if error.code != "closed":
                raise
        raise StopAsyncIteration
