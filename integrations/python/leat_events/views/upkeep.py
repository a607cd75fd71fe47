"""The work after a catch-up: it keeps publications current, and looks after the tables of other code."""

import random
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from ..errors import LeatError
from ..events.routes import Routes
from .binding import BoundView
from .database import Database, OutdatedError
from .definition import Identity
from .tables import Checkpoint, Tables, now

# Tables are dropped when nobody has used them for this long, and sooner if they have missed an erasure.
UNUSED_SECONDS_MAX = 30 * 24 * 3_600
BEHIND_SECONDS_MAX = 24 * 3_600
SEARCH_EVERY_SECONDS = 3_600
# The shortest time between two updates of `leat_status`, so that not every read of a published view writes.
NOTE_CATCH_UP_EVERY_SECONDS = 1
# Each attempt to take a publication over can delay a read and the reports.
RETRY_AFTER_SECONDS = 1
# A read waits for the search, and a stream can have a view for each of many tenants.
NEIGHBOURS_MAX = 20


class Upkeep:
    def __init__(self, routes: Routes, view: BoundView, identity: Identity, database: Database) -> None:
        self._routes = routes
        self._view = view
        self._identity = identity
        self._database = database
        self._searched_at = 0
        self._noted: Checkpoint | None = None
        self._noted_at = 0.0
        self._failed_at = 0.0

    async def note_catch_up(self, tables: Tables, reached: Checkpoint) -> None:
        """Stores the time of a catch-up, and takes over the publications that wait for these tables."""
        publisher = self._database.publisher
        if not publisher or not tables.is_published or abs(time.time() - self._failed_at) < RETRY_AFTER_SECONDS:
            return
        if reached == self._noted and abs(time.time() - self._noted_at) < NOTE_CATCH_UP_EVERY_SECONDS:
            return
        key = self._identity.version_key
        with self._noting_failure():
            takeovers = await tables.note_catch_up(publisher, reached, key)
            if not takeovers.are_expected:
                self._noted, self._noted_at = reached, time.time()
            for name in takeovers.due:
                with self._noting_failure():
                    await tables.take_over(publisher, reached, name, key)

    def expect_takeover(self) -> None:
        """Lets the next catch-up look after publications at once, because tables were dropped."""
        self._noted_at = self._failed_at = 0

    async def warn_about_other_code(self) -> None:
        # The tables of others can be damaged or locked, which `drop_abandoned` reports.
        with suppress(Exception):
            for other in await self._others(self._identity.of_version):
                status = await other.status("glance")
                if status and status.code != self._view.code:
                    fact = (
                        f"The view {self._view.name!r} is built again, because its code, or a value in it, has changed"
                    )
                    remedy = "Change the version with the code, because the client cannot see every change"
                    message = f"{fact}, but its version is still {self._view.definition.version}. {remedy}"
                    self._routes.warn_once(f"version of {self._view.name}", message)

    async def drop_abandoned(self, current: Checkpoint) -> None:
        if abs(now() - self._searched_at) < SEARCH_EVERY_SECONDS:
            return
        self._searched_at = now()
        await self._search(self._identity.of_stream, current.mark)
        plain = self._view.identity.of_stream
        if plain != self._identity.of_stream:
            # Tables from 0.1.5 lack the namespace in their names, and can have the rows of all tenants.
            await self._search(plain, None)

    @contextmanager
    def _noting_failure(self) -> Iterator[None]:
        try:
            with suppress(OutdatedError):
                yield
        except Exception as error:  # noqa: BLE001 (the tables are right, and a later catch-up tries again)
            self._failed_at = time.time()
            # A lock is no fault: it belongs to a report, or to a process that does the same work.
            if not (isinstance(error, LeatError) and error.code == "timed_out"):
                fact = f"The view {self._view.name!r} could not update its published schema, and will try again"
                self._routes.warn_once(f"publication of {self._view.name}", f"{fact}: {error}")

    async def _search(self, prefix: str, mark: str | None) -> None:
        try:
            others = await self._others(prefix)
        except Exception as error:  # noqa: BLE001 (this view does not need those tables)
            self._routes.warn_once(prefix, f"The tables {prefix}… may still have erased values: {error}")
            return
        for other in others:
            try:
                with suppress(OutdatedError):
                    await self._drop_if_abandoned(other, mark)
            except Exception as error:  # noqa: BLE001 (this view does not need those tables)
                self._routes.warn_once(other.name, f"The tables {other.name} may still have erased values: {error}")

    async def _drop_if_abandoned(self, other: Tables, mark: str | None) -> None:
        status = await other.status("glance")
        if status is None:
            # A process can have ended right after it has dropped them.
            await self._database.scrub(other.name, BEHIND_SECONDS_MAX)
            return
        is_behind = status.checkpoint.mark != mark or status.dirty_since is not None
        if now() - status.used_at < (BEHIND_SECONDS_MAX if is_behind else UNUSED_SECONDS_MAX):
            return
        names = await other.published_names()
        # Published tables go only if they have missed an erasure, which the mark of another stream cannot tell.
        if names and mark in (None, status.checkpoint.mark):
            return
        await other.drop_if_unchanged(status)
        for name in names:
            fact = f"The tables that are published as {name} were dropped, because they have missed an erasure"
            self._routes.warn(f"{fact}. Call publish_view again, and keep the view current with follow_view")

    async def _others(self, prefix: str) -> Sequence[Tables]:
        names = [name for name in await self._database.names(prefix) if name != self._identity.name]
        # Unlike the module's functions, this leaves the random numbers of the application alone.
        chosen = random.SystemRandom().sample(names, min(len(names), NEIGHBOURS_MAX))
        return [Tables(self._database, name, self._view) for name in chosen]
