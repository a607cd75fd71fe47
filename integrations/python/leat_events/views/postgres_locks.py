"""Waits for the exclusive locks that a change of published tables needs, without holding reports up for long.

In PostgreSQL, new readers queue behind a request for an exclusive lock. So one open transaction of an analyst would
block all reports for the whole lock timeout. Instead, the transaction gives up early, and begins again after a pause in
which the readers get through. Its waits grow, so that it also outlasts longer reports.
"""

import math
import time
from collections.abc import Sequence

from ..errors import LeatError
from .postgres_catalog import Texts
from .postgres_publications_sql import LOCK_HOLDERS

FIRST_WAIT_MS = 100
WAIT_MS_MAX = 5_000
PAUSE_MS_MAX = 1_000


class LockAttempts:
    """The attempts of one transaction. Together they last as long as its `lock_timeout`."""

    def __init__(self) -> None:
        self._wait_ms = FIRST_WAIT_MS
        self._end: float | None = None
        self._schemas: Sequence[str] = ()

    @property
    def has_begun(self) -> bool:
        return self._end is not None

    async def begin(self, texts: Texts, schemas: Sequence[str]) -> None:
        """Shortens the further waits of a transaction. It needs locks in `schemas`, published ones first."""
        [limit_ms] = await texts("SELECT setting FROM pg_settings WHERE name = 'lock_timeout'")
        if self._end is None:
            self._end = time.monotonic() + int(limit_ms) / 1_000
        self._wait_ms = max(1, min(self._wait_ms, math.ceil((self._end - time.monotonic()) * 1_000)))
        self._schemas = schemas
        await texts(f"SET LOCAL lock_timeout = {self._wait_ms}")

    async def lock_views(self, texts: Texts, views: Sequence[str]) -> None:
        """The SQL views share one wait. `LOCK TABLE` would also lock their tables, so this resets an unset option."""
        left_ms = f"{self._wait_ms} - 1000 * extract(epoch FROM clock_timestamp() - statement_timestamp())"
        limit = f"SELECT set_config('lock_timeout', greatest(1, {left_ms})::integer::text, true)"
        steps = "".join(f"{limit}; ALTER VIEW {view} RESET (check_option);" for view in views)
        await texts(f"{steps} SET LOCAL lock_timeout = {self._wait_ms}")

    def next_pause(self) -> float | None:
        """The seconds that readers get after a failed attempt, or `None` if no time is left for another."""
        seconds = min(self._wait_ms, PAUSE_MS_MAX) / 1_000
        if self._end is None or time.monotonic() + seconds >= self._end:
            return None
        self._wait_ms = min(2 * self._wait_ms, WAIT_MS_MAX)
        return seconds

    async def failure(self, texts: Texts) -> LeatError:
        """Names the sessions that are in the way. It looks twice, to leave out the readers that had only queued."""
        for schema in self._schemas:
            earlier = await texts(LOCK_HOLDERS, schema)
            await texts("SELECT pg_sleep(0.1)")
            if holders := [holder for holder in await texts(LOCK_HOLDERS, schema) if holder in earlier]:
                ids = ", ".join(holder.split()[0] for holder in holders)
                fact = f"The schema {schema!r} cannot be changed yet, because these processes of PostgreSQL"
                remedy = "End their transactions, such as that of a report or a backup, and try again"
                return LeatError(f"{fact} keep it locked: {ids}. {remedy}", code="timed_out")
        return locked_out()


def locked_out() -> LeatError:
    return LeatError("Other sessions of PostgreSQL have kept the tables locked. Try again", code="timed_out")
