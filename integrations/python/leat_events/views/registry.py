"""The views that one client has opened in one process, and the calls on them."""

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from copy import copy
from itertools import count
from typing import Any, NamedTuple

from ..errors import LeatError
from ..routes import Routes, log
from ..turns import Turns
from .copies import Copies
from .database import Client, Database, OutdatedError
from .definition import Identity, View, identify
from .engine import CatchUp, Parts
from .nesting import check_outside_views
from .pages import Fetched, Pages
from .scratch import Scratch
from .tables import Checkpoint, Tables
from .upkeep import Upkeep

OUTAGE_PAUSE_SECONDS = 1

# Unlike a clock, it orders any two moments of a process.
TICKS = count()


class Moment(NamedTuple):
    tick: int
    time: float
    """From the wall clock, because the monotonic one can stand still while a function is frozen."""


def this_moment() -> Moment:
    return Moment(next(TICKS), time.time())


class Views:
    def __init__(self, routes: Routes, code_version: str) -> None:
        self._routes = routes
        self._code_version = code_version
        self._scratch = Scratch()
        self._opened: dict[tuple[str, str], OpenView] = {}

    def open(self, view: View[Any], method: str) -> "OpenView":
        if not isinstance(view, View):
            raise TypeError(f"{method} needs a view of leat_events.sqlite or leat_events.postgres, but got {view!r}")
        check_outside_views(method)
        api = self._routes.api
        api.check_open(None)
        identity = identify(view, self._routes, self._code_version)
        key = view.name, view.version
        if key not in self._opened:
            database = view.place.open(Client(api.runtime.is_async, api.timeout, self._scratch))
            self._opened.setdefault(key, OpenView(self._routes, view, identity, database))
        opened = self._opened[key]
        if opened.identity != identity or opened.place != view.place:
            fact = f"This client has another view with the name {view.name!r} and the version {view.version}"
            raise ValueError(f"{fact}. Define each view once, and give it a name of its own")
        return opened

    def close(self) -> None:
        self._scratch.close()


class OpenView:
    """Its methods take the view of the call, which can have another `on_progress` than the first."""

    def __init__(self, routes: Routes, view: View[Any], identity: Identity, database: Database) -> None:
        self.identity = identity
        self.place = view.place
        self._routes = routes
        self._database = database
        self._pages = Pages(routes, view)
        self._tables = Tables(database, identity.name, view)
        self._copies = Copies(routes, view, identity.name, database.copier) if database.copier else None
        self._parts = Parts(routes, self._pages, self._tables, self._copies, Upkeep(routes, view, identity, database))
        self._turns = Turns(routes.api.runtime)
        self._running: CatchUp | None = None
        # When the latest catch-up that has succeeded began, and its result.
        self._latest: tuple[Moment, Checkpoint] | None = None

    async def select(self, view: View[Any], read: Callable[[Any], object], max_age: float | None) -> Any:
        while True:
            checkpoint = self._recent(max_age) or await self._catch_up(view)
            try:
                return await self._tables.select(checkpoint, read)
            except OutdatedError:
                # Another call has begun a new build.
                max_age = None

    async def follow(self, view: View[Any]) -> None:
        api = self._routes.api
        checkpoint = None
        is_in_outage = False
        while not api.is_closed:
            try:
                began = this_moment()
                # The long poll has no turn, so no read waits for it.
                polled = await self._pages.after(checkpoint, wait=api.wait_seconds) if checkpoint else None
                api.check_open(None)
                checkpoint = await self._catch_up(view, began, polled)
                is_in_outage = False
            except Exception as error:
                if api.is_closed:
                    return
                if not (error.is_temporary() if isinstance(error, LeatError) else self._database.is_outage(error)):
                    raise
                if not is_in_outage:
                    log.warning("The view %r is not being kept current, and keeps trying: %s", view.name, error)
                is_in_outage = True
                checkpoint = None
                await api.pause(OUTAGE_PAUSE_SECONDS)

    async def rebuild(self, view: View[Any]) -> None:
        with ExitStack() as turn:
            await self._take_turn(turn)
            if self._copies:
                self._copies.distrust()
            while True:
                with suppress(OutdatedError):
                    await self._tables.reset(None)
                    break
            await self._run(view, this_moment(), None)

    async def check(self, view: View[Any]) -> None:
        for seconds in self._routes.api.pauses_after_first(lambda: 0):
            await self._routes.api.pause(seconds)
            caught_up = await self._catch_up(view)
            try:
                checkpoint, kept = await self._tables.dump()
            except OutdatedError:
                continue
            if not checkpoint.continues(caught_up):
                continue
            rebuilt, built = await self._build_elsewhere(view, checkpoint.end)
            # Otherwise, an erasure has come between the two.
            if checkpoint.end == 0 or (rebuilt.history, rebuilt.mark) == (checkpoint.history, checkpoint.mark):
                for difference in differences(kept, built):
                    fact = f"The view {view.name!r} differs from a new build: {difference}"
                    remedy = "Check that erase leaves what a build would, and that apply uses only the event and db"
                    raise LeatError(f"{fact}. {remedy}. After a change, raise the version", code="view_differs")
                return
        raise self._routes.other_edition()

    async def _build_elsewhere(self, view: View[Any], end: int) -> tuple[Checkpoint, dict[str, list[str]]]:
        name = f"{self.identity.of_stream}check_{os.urandom(8).hex()}"
        view = copy(view)
        view.on_progress = None
        async with self._database.throwaway(name) as database:
            tables = Tables(database, name, view)
            await tables.create()
            if end > 0:
                await CatchUp(view, Parts(self._routes, Pages(self._routes, view, before=end), tables)).run()
            return await tables.dump()

    def _recent(self, max_age: float | None) -> Checkpoint | None:
        latest = self._latest
        if latest and max_age and 0 <= time.time() - latest[0].time <= max_age:
            return latest[1]
        return None

    async def _catch_up(self, view: View[Any], since: Moment | None = None, ahead: Fetched | None = None) -> Checkpoint:
        """`ahead` was requested after the moment `since`."""
        called = this_moment()
        with ExitStack() as turn:
            await self._take_turn(turn)
            latest = self._latest
            # A catch-up that was under way at the call can have missed what the caller has written.
            if latest and latest[0].tick > called.tick:
                return latest[1]
            return await self._run(view, since or this_moment(), ahead)

    async def _run(self, view: View[Any], began: Moment, ahead: Fetched | None) -> Checkpoint:
        catch_up = self._running = CatchUp(view, self._parts, ahead)
        checkpoint = await catch_up.run()
        self._latest = began, checkpoint
        return checkpoint

    async def _take_turn(self, turn: ExitStack) -> None:
        """Waits while a build advances, and goes on without a turn behind a call that hangs."""
        timeout = self._routes.api.timeout
        while True:
            progress = self._progress()
            deadline = time.monotonic() + timeout
            await self._turns.take([""], turn, timeout)
            if time.monotonic() < deadline or self._progress() == progress:
                return
            turn.close()

    def _progress(self) -> int:
        return self._running.pages_read if self._running else 0


def differences(kept: dict[str, list[str]], built: dict[str, list[str]]) -> Iterator[str]:
    for table in sorted(kept.keys() | built.keys()):
        kept_rows = Counter(kept.get(table, ()))
        built_rows = Counter(built.get(table, ()))
        surplus = min(kept_rows - built_rows, default=None)
        missing = min(built_rows - kept_rows, default=None)
        if surplus and missing:
            yield f"its table {table} has the row {surplus}, and lacks the row {missing}"
        elif surplus:
            yield f"its table {table} has the row {surplus}"
        elif missing:
            yield f"its table {table} lacks the row {missing}"
