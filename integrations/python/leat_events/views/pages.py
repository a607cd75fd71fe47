"""The requests of a view, and checks of their answers."""

from typing import Any, NamedTuple

from ..common.types import START, Cursor
from ..errors import LeatError
from ..events.long_read import LongRead
from ..events.read import LARGE_PAGE_EVENTS
from ..events.routes import Routes, cursor_of
from ..http.api import Json
from ..models.states import OUTDATED_CURSOR
from .binding import BoundView
from .definition import ALL_EVENTS
from .tables import Checkpoint

# Reading this many positions in vain costs less than another request.
GAP_POSITIONS_MAX = 500
# After these errors, the tables may have something that the stream has not.
OUTDATED_CODES = (*OUTDATED_CURSOR, "unknown_mark", "stream_not_found", "basin_not_found", "basin_deletion_pending")


class Fetched(NamedTuple):
    """The answer to a request, which is good only for tables that are still at the checkpoint."""

    checkpoint: Checkpoint
    answer: Json | LeatError
    has_asked_for_state: bool = False

    def page(self) -> Json:
        if isinstance(self.answer, LeatError):
            raise self.answer
        return self.answer


class Pages:
    def __init__(self, routes: Routes, view: BoundView, before: int | None = None) -> None:
        """`before` is a position at which the stream counts as ended."""
        self._routes = routes
        self._view = view
        self._before = before

    def long_read(self) -> LongRead:
        return LongRead(self._routes, self._view.query)

    async def after(self, checkpoint: Checkpoint, **options: object) -> Fetched:
        """With the option `read`, the page may be one that was fetched ahead."""
        # Empty tables have nothing to erase.
        since = checkpoint.mark if checkpoint.end else None
        try:
            page = await self._page(checkpoint.cursor, since=since, before=self._before, **options)
        except LeatError as error:
            return Fetched(checkpoint, error)
        return Fetched(checkpoint, page, options.get("state") is not None)

    async def state(self, name: str) -> Json:
        """A page with a saved state of the view, if Leat has it, and with hardly any events."""
        return await self._page(START, state=name, limit=1)

    async def edition_if_untouched(self, checkpoint: Checkpoint) -> str | None:
        """The present edition, unless an event of the tables at this checkpoint may have been erased since then."""
        try:
            page = await self._page(checkpoint.cursor, since=checkpoint.mark, limit=1)
            is_touched = page["oldest"] > 0 or await self.erased_before(checkpoint, page)
        except LeatError as error:
            if error.code not in OUTDATED_CODES:
                raise
            return None
        return None if is_touched else str(page["edition"])

    async def erased_before(self, checkpoint: Checkpoint, page: Json) -> list[Json]:
        """Reads the ranges of a page again. The marks of these reads cover nothing else, so nobody gets them."""
        erased: list[Json] = []
        for first, last in without_small_gaps(page.get("erased", [])):
            start = max(first, page["oldest"])
            before = min(last + 1, checkpoint.end)
            cursor = Cursor(start - 1 if start else None, page["history"])
            has_more = start < before
            while has_more:
                again = await self._page(cursor, since=page["mark"], before=before)
                erased += [found for found in again["events"] if found.get("erased")]
                cursor = cursor_of(again)
                has_more = again["has_more"]
        return erased

    async def last(self) -> Json:
        """A small page whose `head` is the last position of the stream."""
        return await self._explained(START, backwards="true", limit=1)

    async def _page(self, after: Cursor, **options: Any) -> Json:
        options.setdefault("limit", LARGE_PAGE_EVENTS)
        page = await self._explained(after, **options)
        if page["oldest"] > 0 and self._view.definition.from_ != "oldest":
            remedy = f'If the view {self._view.name!r} is right without them, give it from_="oldest"'
            raise self._routes.events_gone(page["oldest"], remedy, page)
        if "mark" not in page and (after != START or page["events"] or page["has_more"]):
            fact = f"The view {self._view.name!r} needs an index of {self._routes.name!r} to learn of erasures"
            raise self._routes.no_index(fact)
        return page

    async def _explained(self, after: Cursor, read: LongRead | None = None, **options: Any) -> Json:
        try:
            if read:
                return await read.page(after, **options)
            return await self._routes.page(self._view.query, after, **options)
        except LeatError as error:
            # Leat's advice is for reads, and the user has not written the item that it refuses.
            if error.answer.get("reason") == "query_not_permitted" and ALL_EVENTS in self._view.query:
                fact = f"This token may read only some events of {self._routes.name!r}"
                rule = f"The view {self._view.name!r} needs the permitted tags in its own query"
                error.args = (f"{fact}. {rule}, because its tables can be shared with other tokens",)
            raise


def without_small_gaps(ranges: list[list[int]]) -> list[list[int]]:
    joined: list[list[int]] = []
    for first, last in ranges:
        if joined and first - joined[-1][1] <= GAP_POSITIONS_MAX:
            joined[-1][1] = last
        else:
            joined.append([first, last])
    return joined
