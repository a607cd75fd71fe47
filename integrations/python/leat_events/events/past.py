"""Finds the place in a stream that a position, a cursor or a time means."""

from datetime import date, datetime, timedelta
from typing import NamedTuple, TypeAlias

from ..common.checks import check_whole_number
from ..common.types import START, Cursor, Query
from ..errors import LeatError
from .due_time import EPOCH
from .routes import Routes, count_up_to, cursor_of

AsOf: TypeAlias = int | Cursor | datetime

# The seconds from 2002 to 2100.
NEAR_NOW = range(1_009_843_200, 4_102_444_800)
MILLISECOND = timedelta(milliseconds=1)


class ReadBounds(NamedTuple):
    """The options that limit a read. Of several ends, the earliest one counts."""

    after: Cursor
    before: int | None = None
    from_time: datetime | None = None
    until: datetime | None = None
    as_of: AsOf | None = None

    async def resolve(self, routes: Routes, query: Query) -> tuple[Cursor, int | None]:
        """Returns the `after` and `before` with the same meaning."""
        check_before(routes, self.before)
        after = self.after
        befores = [self.before]
        if self.from_time is not None:
            after, before = await range_from(routes, query, after, self.from_time)
            befores.append(before)
        ends: list[Cursor] = []
        if self.until is not None:
            ends.append(await cursor_before(routes, query, first_ms_from(routes, "until", self.until)))
        if self.as_of is not None:
            ends.append(await cursor_at(routes, query, self.as_of))
        for end in ends:
            after = Cursor(after.position, after.history or end.history)
            befores.append(count_up_to(end.position))
        return after, min((before for before in befores if before is not None), default=None)


async def cursor_before(routes: Routes, query: Query, until_ms: int) -> Cursor:
    return cursor_of(await routes.page(query, START, until=until_ms, backwards="true", limit=1))


async def cursor_at(routes: Routes, query: Query, as_of: AsOf) -> Cursor:
    """The last position that `as_of` includes. It asks with the query, because a token may permit no other."""
    if isinstance(as_of, datetime):
        return await cursor_before(routes, query, max(0, since_1970(routes, "as_of", as_of) // MILLISECOND + 1))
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
    first_ms = first_ms_from(routes, "from_time", from_time)
    try:
        page = await routes.page(query, after, from_time=first_ms, limit=1)
    except LeatError as error:
        if error.code == "events_gone" and error.oldest:
            remedy = f"To go on anyway, also pass after={Cursor(error.oldest - 1, after.history)}"
            error.args = routes.events_gone(error.oldest, remedy).args
        raise
    if page["events"]:
        first = page["events"][0]["position"]
        return Cursor(first - 1 if first else None, page["history"]), None
    return cursor_of(page), None if page["has_more"] else count_up_to(page["head"])


def first_ms_from(routes: Routes, name: str, moment: datetime) -> int:
    """The lowest timestamp at or after the time in the option `name`."""
    if not isinstance(moment, datetime):
        raise TypeError(f"{name} must be a datetime, but is {moment!r}")
    whole_ms, rest = divmod(since_1970(routes, name, moment), MILLISECOND)
    return max(0, whole_ms + 1 if rest else whole_ms)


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
