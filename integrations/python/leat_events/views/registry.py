"""The views that one client has opened in one process, and the calls on them."""

import os
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, nullcontext, suppress
from copy import copy
from datetime import timedelta
from itertools import count
from typing import Any, NamedTuple

from ..common.turns import Turns
from ..errors import LeatError
from ..events.routes import Routes, log
from .batch_size import BatchSize, warn_about_split
from .binding import BoundView
from .copies import Copies
from .database import Client, Database, OutdatedError, is_passing
from .definition import Failure, Identity, SetAside, View, ViewStatus
from .engine import RESTARTS_MAX, CatchUp, Parts
from .nesting import check_outside_views
from .pages import Fetched, Pages
from .scratch import Scratch
from .tables import Checkpoint, Tables
from .upkeep import Upkeep
from .versions import OtherVersions, describe, left_in

# The pause of a follower doubles during an outage.
OUTAGE_PAUSE_SECONDS = 1
OUTAGE_PAUSE_SECONDS_MAX = 16
# An erasure does not wait for the build of another call.
TURN_WAIT_SECONDS = 1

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
        self._routes.api.check_open(None)
        key = view.name, view.version
        opened = self._opened.get(key)
        if opened and opened.view.definition is view:
            return opened
        bound = BoundView(view, self._routes, self._code_version)
        if opened is None:
            opened = self._opened.setdefault(key, self._open_anew(bound))
        if not opened.is_of(bound):
            fact = f"This client has another view with the name {view.name!r} and the version {view.version}"
            remedy = "Define each view once, and give it a name of its own"
            raise ValueError(f"{fact}. {remedy}. For tenants, put the tenant into the name, and its tag into the query")
        return opened

    @asynccontextmanager
    async def erasing(
        self, views: Sequence[View[Any]], feed: "Views | None", *, dry_run: bool, listed: Collection[str]
    ) -> AsyncIterator[None]:
        """No view can keep events from being erased: erasing a bad event is one way to get a stopped view going.

        `feed` has the views of `$all`, whose copies of the events are erased, too. `listed` has the materialized views
        that the caller takes charge of.
        """
        if not isinstance(views, Sequence):
            raise TypeError(f"The views of an erasure must be a list, but are {views!r}")
        checked = [(view, self.open(view, "erase")) for view in views]
        affected = [] if dry_run else checked
        for _, opened in affected:
            # A failure that lasts comes again afterwards.
            with suppress(Exception):
                await opened.before_erasure()
        yield
        # A token with a prefix cannot read the feed.
        feed = None if self._routes.api.namespace else feed
        targets = [(view, [opened, feed._peek(view)] if feed else [opened]) for view, opened in affected]
        spared = {opened.real_identity().name for _, of_streams in targets for opened in of_streams}
        failures: list[LeatError] = []
        for view, of_streams in targets:
            failures += await self._after_erasure(view, of_streams, spared, listed)
        if failures:
            for further in failures[1:]:
                failures[0].add_note(str(further))
            raise failures[0]

    def close(self) -> None:
        self._scratch.close()

    def _open_anew(self, bound: BoundView) -> "OpenView":
        client = Client(self._routes.api.runtime.is_async, bound.timeout, self._scratch, self._routes.warn)
        return OpenView(self._routes, bound, bound.definition.place.open(client))

    def _peek(self, view: View[Any]) -> "OpenView":
        """Like `open`, but it does not reserve the name, because the view may be one of another stream."""
        bound = BoundView(view, self._routes, self._code_version)
        opened = self._opened.get((view.name, view.version))
        return opened if opened and opened.is_of(bound) else self._open_anew(bound)

    async def _after_erasure(
        self, view: View[Any], of_streams: Sequence["OpenView"], spared: Collection[str], listed: Collection[str]
    ) -> list[LeatError]:
        """A view does not know its stream, so a client from `for_stream` may have been given a view of the feed.

        Building that for one aggregate would leave personal data in tables that nobody reads, and that no later erasure
        reaches. So such a client updates only the tables that exist.
        """
        failures: list[LeatError] = []
        missing = 0
        for opened in of_streams:
            failures += await opened.drop_other_versions(spared)
            try:
                # If the view had a copy, `before_erasure` has made tables of it.
                if not self._routes.is_child or await opened.has_tables():
                    await opened.after_erasure(view)
                else:
                    missing += 1
            except Exception as error:  # noqa: BLE001 (the other tables must still get the erasure)
                failures += await self._judge_failure(opened, error)
            failures += await opened.check_dependents(listed)
        if missing == len(of_streams):
            self._routes.warn_once(
                f"no tables of {view.name}",
                f"The events are erased, but the view {view.name!r} has neither tables nor a copy for the stream "
                f"{self._routes.name!r}, so it is left to its next read. If it is a view of the feed, call select "
                "on the feed before the erasure, which then saves its new copy",
            )
        return failures

    async def _judge_failure(self, opened: "OpenView", error: Exception) -> list[LeatError]:
        """A view that fails after an erasure fails the call, unless its tables are known to lack the erased data."""
        name = opened.view.name
        with suppress(Exception):
            if await opened.has_all_erasures():
                fact = f"The events are erased, but the view {name!r} is left to its next read"
                self._routes.warn_once(f"erasure in {name}", f"{fact}: {error}")
                return []
        return [left_in(name, opened.describe_place(), error)]


class OpenView:
    """Its methods take the view of the call, which can have another `on_progress` than the first."""

    def __init__(self, routes: Routes, view: BoundView, database: Database) -> None:
        self.view = view
        self._routes = routes
        self._database = database
        self._pages = Pages(routes, view)
        self._copies = Copies(routes, view, view.identity.name, database.copier) if database.copier else None
        self._use_tables_of("")
        self._turns = Turns(routes.api.runtime)
        self._running: CatchUp | None = None
        # When the latest catch-up that has succeeded began, and its result.
        self._latest: tuple[Moment, Checkpoint] | None = None
        # When a catch-up has ended with an error that will pass.
        self._failure: tuple[Moment, Exception] | None = None
        # The permanent failure of a catch-up, unless a later one has succeeded.
        self._stop: Failure | None = None

    async def select(self, view: View[Any], read: Callable[[Any], object], max_age: float | None) -> Any:
        while True:
            checkpoint = self._recent(max_age) or await self._catch_up_and_save(view)
            try:
                return await self._tables.select(checkpoint, read)
            except OutdatedError:
                # Another call has begun a new build.
                max_age = None

    async def follow(self, view: View[Any]) -> None:
        api = self._routes.api
        checkpoint: Checkpoint | None = None
        pause: int | None = None
        while not api.is_closed:
            try:
                began = this_moment()
                # The long poll has no turn, so no read waits for it.
                polled = await self._pages.after(checkpoint, wait=api.wait_seconds) if checkpoint else None
                api.check_open(None)
                checkpoint = await self._catch_up_and_save(view, began, polled)
                pause = None
            except Exception as error:
                if api.is_closed:
                    return
                if not self._may_pass(error):
                    raise
                if pause is None:
                    log.warning("The view %r is not being kept current, and keeps trying: %s", view.name, error)
                pause = OUTAGE_PAUSE_SECONDS if pause is None else min(2 * pause, OUTAGE_PAUSE_SECONDS_MAX)
                checkpoint = None
                await api.pause(pause)

    async def status(self) -> ViewStatus:
        page = await self._pages.last()
        self._follow_namespace()
        head = page["head"]
        place = self._database.place_of(self.identity.name)
        saved = self._copies.status if self._copies else None
        report = await self._tables.report()
        if report is None or report[0].checkpoint.history != page["history"] or head is None:
            return ViewStatus(None, head, head is not None, SetAside(0, []), place, saved, self._stop)
        status, set_aside = report
        position = status.checkpoint.cursor.position
        stop = self._stop
        # Another process can have got past the event.
        if stop and stop.position is not None and stop.position < status.checkpoint.end:
            stop = None
        # Somebody can have advanced the tables after the answer.
        return ViewStatus(position, max(head, position or 0), not status.is_built, set_aside, place, saved, stop)

    async def publish(self, view: View[Any], name: str, max_age: timedelta | float | None) -> None:
        publisher = self._database.publisher
        if not publisher:
            raise TypeError(f"The view {view.name!r} is in SQLite, but publish_view needs one of leat_events.postgres")
        publication = publisher.checked(name, max_age)
        await self._find_tables()
        await self._tables.check_role(publisher, name)
        while True:
            checkpoint = await self._catch_up(view)
            # Another call can have begun a new build.
            with suppress(OutdatedError):
                await self._tables.publish(publisher, checkpoint, publication, self.identity.version_key)
                return

    async def rebuild(self, view: View[Any]) -> None:
        with ExitStack() as turn:
            await self._take_turn(turn)
            await self._find_tables()
            async with self._copies.distrusting() if self._copies else nullcontext():
                while True:
                    # SQLite has no queue for its lock, which the build of another process can keep.
                    with suppress(OutdatedError):
                        await self._tables.reset(None)
                        break
            is_settled = await self._save_after(lambda: self._run(view, this_moment(), None))
            fact = f"The view {self.view.name!r} is rebuilt, but new processes may get its former copy"
            if self._copies and (outage := self._copies.outage_of_rebuild):
                raise LeatError(f"{fact}. Call rebuild again. {outage}", outage.status, outage.answer) from outage
            if is_settled:
                return
            cause = "an erasure in the stream came before each attempt to replace that"
            raise LeatError(f"{fact}, because {cause}. Call rebuild again", code="other_edition")

    async def before_erasure(self) -> None:
        """Loads the copy, which the erasure may end. It reads no events."""
        if not self._copies:
            return
        with ExitStack() as turn:
            deadline = time.monotonic() + TURN_WAIT_SECONDS
            if await self._turns.take([""], turn, TURN_WAIT_SECONDS) and time.monotonic() >= deadline:
                return
            found = await self._copies.find()
            if not found:
                return
            status = await self._tables.status()
            if status is None:
                await self._tables.create()
            await self._copies.load_if_later(found, status.checkpoint.end if status else 0)

    def is_of(self, view: BoundView) -> bool:
        return self.view.identity == view.identity and self.view.definition.place == view.definition.place

    def real_identity(self) -> Identity:
        """The identity for the stream that the token means. Leat must have answered a request of this client."""
        self._follow_namespace()
        return self.identity

    def describe_place(self) -> str:
        return describe(self._database, self.identity.name)

    async def has_tables(self) -> bool:
        """Whether the stream of `real_identity` has tables. It creates none."""
        return await self._tables.status() is not None

    async def has_all_erasures(self) -> bool:
        status = await self._tables.status()
        if status is None or status.checkpoint.end == 0:
            return True
        page = await self._pages.last()
        return status.checkpoint.mark == page.get("mark")

    async def drop_other_versions(self, spared: Collection[str]) -> list[LeatError]:
        failures = await OtherVersions(self._routes, self.view, self.identity, self._database).drop(spared)
        self._upkeep.expect_takeover()
        return failures

    async def check_dependents(self, listed: Collection[str]) -> list[LeatError]:
        """Warns, or returns an error, if an erasure has not reached other people's objects."""
        publisher, identity = self._database.publisher, self.identity
        if not publisher:
            return []
        try:
            facts = await publisher.check_dependents(
                identity.name, prefix=identity.of_view, owner=identity.owner, view_id=identity.view_id, listed=listed
            )
        except Exception as error:  # noqa: BLE001 (it is returned)
            return [left_in(self.view.name, "other people's objects", error)]
        # Each erasure needs the remedy again, so each warns.
        for fact in facts:
            self._routes.warn(f"The events are erased, but {fact}")
        return []

    async def after_erasure(self, view: View[Any]) -> None:
        """Catches up, and replaces a copy that the erasure has ended."""
        if not await self._save_after(lambda: self._catch_up(view)):
            raise LeatError("Another erasure came before each attempt to save its copy", code="other_edition")

    async def check(self, view: View[Any]) -> None:
        await self._compare_with_build(view, None)
        if view.takes_batches:
            await self._compare_with_build(view, 1)

    async def _compare_with_build(self, view: View[Any], batch_events: int | None) -> None:
        for seconds in self._routes.api.pauses_after_first(lambda: 0):
            await self._routes.api.pause(seconds)
            caught_up = await self._catch_up_and_save(view)
            try:
                checkpoint, kept = await self._tables.dump()
            except OutdatedError:
                continue
            if not checkpoint.continues(caught_up):
                continue
            rebuilt, built = await self._build_elsewhere(view, checkpoint.end, BatchSize(batch_events))
            # Otherwise, an erasure has come between the two.
            if checkpoint.end == 0 or (rebuilt.history, rebuilt.mark) == (checkpoint.history, checkpoint.mark):
                for difference in differences(kept, built):
                    build = "a new build from single events" if batch_events else "a new build"
                    fact = f"The view {view.name!r} differs from {build}: {difference}"
                    remedy = "Check that erase leaves what a build would, and that apply uses only the event and db"
                    if view.takes_batches:
                        remedy += ". The tables must not depend on how events are divided into batches"
                    raise LeatError(f"{fact}. {remedy}. After a change, raise the version", code="view_differs")
                return
        raise self._routes.other_edition()

    async def _build_elsewhere(
        self, view: View[Any], end: int, batch_size: BatchSize
    ) -> tuple[Checkpoint, dict[str, list[str]]]:
        name = f"{self.identity.of_stream}check_{os.urandom(8).hex()}"
        view = copy(view)
        view.on_progress = None
        async with self._database.throwaway(name) as database:
            tables = Tables(database, name, self.view)
            tables.batch_size = batch_size
            await tables.create()
            if end > 0:
                pages = Pages(self._routes, self.view, before=end)
                await CatchUp(view, Parts(self._routes, pages, tables)).run()
            return await tables.dump()

    def _recent(self, max_age: float | None) -> Checkpoint | None:
        latest = self._latest
        if latest and max_age and 0 <= time.time() - latest[0].time <= max_age:
            return latest[1]
        return None

    async def _save_after(self, catch_up: Callable[[], Awaitable[Checkpoint]]) -> bool:
        """Catches up, and saves the copy if that is due. Returns `False` if erasures have overtaken each attempt."""
        for _ in range(1 + RESTARTS_MAX):
            checkpoint = await catch_up()
            if not self._copies:
                return True
            await self._copies.save_after_others(checkpoint)
            if not self._copies.was_overtaken:
                return True
        return False

    async def _catch_up_and_save(
        self, view: View[Any], since: Moment | None = None, ahead: Fetched | None = None
    ) -> Checkpoint:
        checkpoint = await self._catch_up(view, since, ahead)
        if self._copies:
            # On Lambda, nothing runs after the answer.
            await self._copies.save_if_due(checkpoint)
        return checkpoint

    async def _catch_up(self, view: View[Any], since: Moment | None = None, ahead: Fetched | None = None) -> Checkpoint:
        """`ahead` was requested after the moment `since`."""
        called = this_moment()
        with ExitStack() as turn:
            await self._take_turn(turn)
            latest = self._latest
            # A catch-up that was under way at the call can have missed what the caller has written.
            if latest and latest[0].tick > called.tick:
                return latest[1]
            # Otherwise, each call in the queue would wait once more for the same outage.
            failure = self._failure
            if failure and failure[0].tick > called.tick and failure[0].time - called.time >= self.view.timeout / 2:
                raise failure[1]
            return await self._run(view, since or this_moment(), ahead)

    async def _run(self, view: View[Any], began: Moment, ahead: Fetched | None) -> Checkpoint:
        try:
            ahead = await self._find_tables() or ahead
            catch_up = self._running = CatchUp(view, self._parts, ahead)
            checkpoint = await catch_up.run()
        except Exception as error:
            if is_passing(error, self._database):
                self._failure = this_moment(), error
            elif isinstance(error, LeatError):
                self._stop = Failure(str(error), error.code, error.position)
            else:
                self._stop = Failure(str(error))
            raise
        self._latest = began, checkpoint
        self._failure = self._stop = None
        if overload := self._tables.batch_size.reset():
            warn_about_split(self._routes, view.name, overload)
        await self._upkeep.note_catch_up(self._tables, checkpoint)
        return checkpoint

    async def _find_tables(self) -> Fetched | None:
        """Only an answer tells whether the token gives the stream a prefix. Returns the next page if that was it."""
        fetched = None
        if self._routes.api.namespace is None and not self._copies:
            status = await self._tables.status()
            try:
                if status is None:
                    await self._pages.last()
                else:
                    fetched = await self._pages.after(status.checkpoint)
                    fetched.page()
            except LeatError:
                # The tables that are found may have to be emptied, so the catch-up must meet the error itself.
                if self._routes.api.namespace is None:
                    raise
        self._follow_namespace()
        return fetched

    def _follow_namespace(self) -> None:
        # Temporary tables belong to one client anyway.
        namespace = self._routes.api.namespace
        if namespace and namespace != self.identity.namespace and not self._copies:
            self._use_tables_of(namespace)

    def _use_tables_of(self, namespace: str) -> None:
        self.identity = self.view.identity._replace(namespace=namespace)
        self._tables = Tables(self._database, self.identity.name, self.view, self.identity.view_id)
        self._upkeep = Upkeep(self._routes, self.view, self.identity, self._database)
        self._parts = Parts(self._routes, self._pages, self._tables, self._copies, self._upkeep)

    def _may_pass(self, error: Exception) -> bool:
        # The cause of `bad_event` can be a passing error of an upcaster.
        if isinstance(error, LeatError) and error.code != "bad_event":
            # During a rolling deployment, the follower still takes erasures.
            return error.is_temporary() or error.code == "unknown_version"
        return is_passing(error, self._database) and not self._database.is_unusable(error)

    async def _take_turn(self, turn: ExitStack) -> None:
        """Waits while a build advances, and goes on without a turn behind a call that hangs."""
        timeout = self.view.timeout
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
