"""Looks after the tables that other code has left in the database of a view."""

from contextlib import suppress
from typing import Any

from ..routes import Routes
from .database import Database, OutdatedError
from .definition import Identity, View
from .tables import Checkpoint, Tables, now

# Tables are dropped when nobody has used them for this long, and sooner if they have missed an erasure.
UNUSED_SECONDS_MAX = 30 * 24 * 3_600
BEHIND_SECONDS_MAX = 24 * 3_600
SEARCH_EVERY_SECONDS = 3_600


class Upkeep:
    def __init__(self, routes: Routes, view: View[Any], identity: Identity, database: Database) -> None:
        self._routes = routes
        self._view = view
        self._identity = identity
        self._database = database
        self._searched_at = 0

    async def warn_about_other_code(self) -> None:
        for other in await self._others(self._identity.of_version):
            # The tables of others can be damaged, which `drop_abandoned` reports.
            with suppress(Exception):
                status = await other.status()
                if status and status.code != self._view.code:
                    fact = (
                        f"The view {self._view.name!r} is built again, because its code, or a value in it, has changed"
                    )
                    remedy = "Change the version with the code, because the client cannot see every change"
                    message = f"{fact}, but its version is still {self._view.version}. {remedy}"
                    self._routes.warn_once(f"version of {self._view.name}", message)

    async def drop_abandoned(self, current: Checkpoint) -> None:
        if abs(now() - self._searched_at) < SEARCH_EVERY_SECONDS:
            return
        self._searched_at = now()
        for other in await self._others(self._identity.of_stream):
            try:
                with suppress(OutdatedError):
                    await self._drop_if_abandoned(other, current)
            except Exception as error:  # noqa: BLE001 (this view does not need those tables)
                self._routes.warn_once(other.name, f"The tables {other.name} may still have erased values: {error}")

    async def _drop_if_abandoned(self, other: Tables, current: Checkpoint) -> None:
        status = await other.status()
        if status is None:
            # A process can have ended right after it has dropped them.
            await self._database.scrub(other.name, BEHIND_SECONDS_MAX)
            return
        is_behind = status.checkpoint.mark != current.mark or status.dirty_since is not None
        if now() - status.used_at >= (BEHIND_SECONDS_MAX if is_behind else UNUSED_SECONDS_MAX):
            await other.drop_if_unchanged(status)

    async def _others(self, prefix: str) -> list[Tables]:
        names = [name for name in await self._database.names() if name.startswith(prefix)]
        return [Tables(self._database, name, self._view) for name in names if name != self._identity.name]
