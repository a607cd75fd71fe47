"""Reads that take several pages."""

from itertools import islice
from typing import Generic, Self

from .api import RECORDS_MAX, Json
from .errors import LeatError
from .events import Batch, Cursor, D, StoredEvent, TypedQuery
from .routes import Routes, cursor_of


class Reader(Generic[D]):
    """Reads the events of one query."""

    def __init__(self, routes: Routes, query: TypedQuery[D]) -> None:
        self.routes = routes
        self.query = query.items
        self._decode = query.decode

    def events_of(self, page: Json, count_max: int | None = None) -> list[StoredEvent[D]]:
        return list(map(self._decode, islice(self.routes.accepted(page["events"]), count_max)))

    async def forwards(self, after: Cursor, before: int | None, limit: int | None) -> Batch[D]:
        events: list[StoredEvent[D]] = []
        while True:
            page_size = None if limit is None else min(limit - len(events), RECORDS_MAX)
            page = await self.routes.kept_page(self.query, after, before=before, limit=page_size)
            events += self.events_of(page)
            after = cursor_of(page)
            if len(events) == limit or not page["has_more"]:
                return Batch(events, after)

    async def backwards(self, after: Cursor, before: int | None, limit: int | None) -> Batch[D]:
        events: list[StoredEvent[D]] = []
        page_size = None if limit is None else min(limit, RECORDS_MAX)
        page = await self.routes.page(self.query, after, before=before, limit=page_size, backwards="true")
        cursor = cursor_of(page)
        while True:
            events += self.events_of(page, None if limit is None else limit - len(events))
            if len(events) == limit:
                return Batch(events, cursor)
            if not page["has_more"]:
                # Removed events matter only if the caller reads that far.
                self.routes.check_kept(page, after)
                return Batch(events, cursor)
            start = Cursor(after.position, cursor.history)
            page = await self.routes.page(self.query, start, before=page["next"], backwards="true")


class Batches(Generic[D]):
    """Yields the pages that advance, up to the end of the stream.

    Unlike a generator, it needs no cleanup, and goes on at the same place after a cancellation.
    """

    def __init__(self, reader: Reader[D], after: Cursor) -> None:
        self._reader = reader
        self._after = after
        self._is_at_end = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch[D]:
        while not self._is_at_end:
            if batch := await self._next_page(None):
                return batch
        raise StopAsyncIteration

    async def _next_page(self, wait_seconds: int | None) -> Batch[D] | None:
        page = await self._reader.routes.kept_page(self._reader.query, self._after, wait=wait_seconds)
        batch = Batch(self._reader.events_of(page), cursor_of(page))
        self._is_at_end = not page["has_more"]
        if batch.cursor.position == self._after.position:
            return None
        self._after = batch.cursor
        return batch


class Following(Batches[D]):
    """Waits for more at the end of the stream, until the client is closed."""

    async def __anext__(self) -> Batch[D]:
        try:
            while True:
                # The first read does not wait, so that a wrong cursor is noticed at once.
                wait_seconds = self._reader.routes.api.wait_seconds if self._is_at_end else None
                if batch := await self._next_page(wait_seconds):
                    return batch
        except LeatError as error:
            if error.code != "closed":
                raise
        raise StopAsyncIteration
