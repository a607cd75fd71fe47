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
MILLISECOND = timedelta(milliseconds=1)


async def cursor_at(routes: Routes, query: Query, as_of: AsOf) -> Cursor:
    """The last position that `as_of` includes. It asks with the query, because a token may permit no other."""
    if isinstance(as_of, datetime):
        until = max(0, since_1970(routes, "as_of", as_of) // MILLISECOND + 1)
        with needing_field("until", "read as of a time", "0.1.6"):
            return cursor_of(await routes.page(query, START, until=until, backwards="true", limit=1))
    if not isinstance(as_of, int | Cursor):
        raise TypeError(f"as_of must be a position, a Cursor or a datetime, but is {as_of!r}")
    position, history = as_of if isinstance(as_of, Cursor) else (as_of, None)
    end = 0 if position is None else check_whole_number(position, "The position of as_of") + 1
    page = await routes.page(query, Cursor(None, history), before=end, backwards="true", limit=1)
    if count_up_to(page["head"]) < end:
        fact = f"as_of is the position {position}, which is beyond the end of {routes.name!r}"
        raise LeatError(f"{fact}. For a time, pass a datetime", code="beyond_end")
    return Cursor(position, page["history"])


async def range_from(routes: Routes, query: Query, after: Cursor, from_time: datetime) -> tuple[Cursor, int | None]:
    """The `after` and `before` of the matches at or after a time, which it finds by looking for the first one.

    Without any, the range is empty, because an event that is appended next may still be earlier than that time.
    """
    if not isinstance(from_time, datetime):
        raise TypeError(f"from_time must be a datetime, but is {from_time!r}")
    whole_ms, rest = divmod(since_1970(routes, "from_time", from_time), MILLISECOND)
    first_ms = whole_ms + 1 if rest else whole_ms
    with needing_field("from_time", "read from a time", "0.1.12"):
        page = await routes.page(query, after, from_time=max(0, first_ms), limit=1)
    if page["events"]:
        first = page["events"][0]["position"]
        return Cursor(first - 1 if first else None, page["history"]), None
    return cursor_of(page), None if page["has_more"] else count_up_to(page["head"])


def check_before(routes: Routes, before: object) -> None:
    """A number that looks like a time gets only a warning, because a stream can be that long."""
    remedy = "For a time, pass a datetime as as_of"
    if isinstance(before, date | float):
        raise TypeError(f"before must be a position, but is {before!r}. {remedy}")
    if isinstance(before, int) and (before in NEAR_NOW or before // 1_000 in NEAR_NOW):
        routes.warn_once("unit of before", f"before is the position {before}, which looks like a time. {remedy}")


def since_1970(routes: Routes, name: str, moment: datetime) -> timedelta:
    """Checks the time in the option `name`, and returns its distance from 1970."""
    if moment.utcoffset() is None:
        raise ValueError(f"{name} must be a datetime with a time zone, such as datetime(2026, 3, 31, tzinfo=UTC)")
    distance = moment - EPOCH
    if distance // MILLISECOND in NEAR_NOW:
        fact = f"{name} is a time in the year 1970, as if seconds had been taken for milliseconds"
        routes.warn_once(f"unit of {name}", f"{fact}. datetime.fromtimestamp takes seconds")
    return distance
