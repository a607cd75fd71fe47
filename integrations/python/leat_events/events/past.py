"""Finds the place in a stream that a position, a cursor or a time means."""

from datetime import date, datetime, timedelta
from typing import TypeAlias

from ..common.checks import check_whole_number
from ..common.types import START, Cursor, Query
from ..errors import LeatError, needing_field
from .due_time import EPOCH
from .routes import Routes, count_up_to, cursor_of

AsOf: TypeAlias = int | Cursor | datetime

# The seconds from 2002 to 2100.
NEAR_NOW = range(1_009_843_200, 4_102_444_800)


async def cursor_at(routes: Routes, query: Query, as_of: AsOf) -> Cursor:
    """The last position that `as_of` includes. It asks with the query, because a token may permit no other."""
    if isinstance(as_of, datetime):
        if until_of(as_of) in NEAR_NOW:
            fact = "as_of is a time in the year 1970, as if seconds had been taken for milliseconds"
            routes.warn_once("unit of as_of", f"{fact}. datetime.fromtimestamp takes seconds")
        with needing_field("until", "read as of a time", "0.1.6"):
            return cursor_of(await routes.page(query, START, until=until_of(as_of), backwards="true", limit=1))
    if not isinstance(as_of, int | Cursor):
        raise TypeError(f"as_of must be a position, a Cursor or a datetime, but is {as_of!r}")
    position, history = as_of if isinstance(as_of, Cursor) else (as_of, None)
    end = 0 if position is None else check_whole_number(position, "The position of as_of") + 1
    page = await routes.page(query, Cursor(None, history), before=end, backwards="true", limit=1)
    if count_up_to(page["head"]) < end:
        fact = f"as_of is the position {position}, which is beyond the end of {routes.name!r}"
        raise LeatError(f"{fact}. For a time, pass a datetime", code="beyond_end")
    return Cursor(position, page["history"])


def check_before(routes: Routes, before: object) -> None:
    """A number that looks like a time gets only a warning, because a stream can be that long."""
    remedy = "For a time, pass a datetime as as_of"
    if isinstance(before, date | float):
        raise TypeError(f"before must be a position, but is {before!r}. {remedy}")
    if isinstance(before, int) and (before in NEAR_NOW or before // 1_000 in NEAR_NOW):
        routes.warn_once("unit of before", f"before is the position {before}, which looks like a time. {remedy}")


def until_of(moment: datetime) -> int:
    """The first timestamp after a moment."""
    if moment.utcoffset() is None:
        raise ValueError("as_of must be a datetime with a time zone, such as datetime(2026, 3, 31, tzinfo=UTC)")
    return max(0, (moment - EPOCH) // timedelta(milliseconds=1) + 1)
