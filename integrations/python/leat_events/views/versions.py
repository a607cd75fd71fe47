"""Drops the tables of a view's other versions after an erasure.

Tables learn of an erasure with their next catch-up, and those of a former deployment get none. So an erasure that names
a view drops them. A process that still runs such a version finds no tables, and builds them from the erased stream.

The name of a file or schema shows only the first letters of its view, so the id of each build says whose tables these
are. Tables are never dropped on a guess. See "Erasures" in docs/design/views.md.
"""

import math
import time
from collections.abc import Collection
from contextlib import suppress

from ..errors import LeatError
from ..events.routes import Routes
from .binding import BoundView
from .database import Database, OutdatedError, Transaction, timed_out
from .definition import Identity
from .tables import Checkpoint, status_in

SCRUB_PAUSE_SECONDS = 0.05


class OtherVersions:
    """The tables in one database that have the stream and the view's name of an identity, but not the rest of it."""

    def __init__(self, routes: Routes, view: BoundView, identity: Identity, database: Database) -> None:
        self._routes = routes
        self._view = view
        self._identity = identity
        self._database = database

    async def drop(self, spared: Collection[str]) -> list[LeatError]:
        """Drops all but the tables with these names. It goes on after a failure, and returns the errors."""
        try:
            names = await self._database.all_names(self._identity.of_view)
        except Exception as error:  # noqa: BLE001 (it is returned)
            return [left_in(self._view.name, "the tables of other versions", error)]
        failures = []
        for name in sorted(set(names) - {self._identity.name, *spared}):
            try:
                await self._drop_if_own(name)
            except Exception as error:  # noqa: BLE001 (it is returned)
                failures.append(left_in(self._view.name, describe(self._database, name), error))
        return failures

    async def _drop_if_own(self, name: str) -> None:
        checkpoint = await self._checkpoint_of(name)
        if checkpoint and checkpoint.owner:
            is_own = checkpoint.owner == self._identity.owner
        else:
            is_own = self._identity.has_version_named(name)
            if checkpoint and not is_own and not self._identity.shows_other_view(name):
                self._warn_about_unknown(name)
        if is_own:
            await self._drop(name)
        # An earlier call can have ended between the drop and the scrub.
        if is_own or checkpoint is None:
            await self._scrub(name)
        if is_own:
            await self._database.remove(name)

    def _warn_about_unknown(self, name: str) -> None:
        fact = f"An earlier release has built {describe(self._database, name)}, and erase cannot tell for which view"
        remedy = f"If it is a former version of {self._view.name!r}, it may still have erased data, so drop it"
        self._routes.warn_once(f"owner of {name}", f"{fact}. {remedy}")

    async def _checkpoint_of(self, name: str) -> Checkpoint | None:
        async def work(transaction: Transaction) -> Checkpoint | None:
            # Unlike `status_in`, this fails in a schema that the role may not use.
            if not await transaction.has_tables():
                return None
            status = await status_in(transaction)
            return status.checkpoint

        with suppress(OutdatedError):
            return await self._database.run(name, "read", work)
        return None

    async def _drop(self, name: str) -> None:
        try:
            await self._database.run(name, "write", lambda transaction: transaction.drop())
        except OutdatedError:
            raise timed_out("another process that writes to these tables", self._view.timeout) from None

    async def _scrub(self, name: str) -> None:
        deadline = time.monotonic() + self._view.timeout
        while not await self._database.scrub(name, math.inf):
            if time.monotonic() > deadline:
                raise timed_out("another connection to end its transaction", self._view.timeout)
            await self._routes.api.pause(SCRUB_PAUSE_SECONDS)


def describe(database: Database, name: str) -> str:
    [(kind, place)] = database.place_of(name).items()
    return f"the {kind} {place}"


def left_in(view_name: str, place: str, cause: Exception) -> LeatError:
    fact = f"The events are erased, but the view {view_name!r} may still have their data in {place}: {cause}"
    error = LeatError(f"{fact}. Call erase again, or drop those tables yourself", code="erasure_incomplete")
    error.__cause__ = cause
    return error
