"""Brings the tables of one view up to date."""

from contextlib import suppress
from typing import Any, NamedTuple

from ..api import Json
from ..errors import LeatError
from ..folding import OUTDATED_CURSOR
from ..routes import Routes, count_up_to
from .copies import Copies
from .database import OutdatedError
from .definition import Progress, View
from .nesting import running
from .pages import Fetched, Pages
from .tables import Checkpoint, FunctionError, NeedsBuildError, Status, Step, Tables, now
from .upkeep import Upkeep

RESTARTS_MAX = 3
# Lets the call that has changed the tables go on.
CONFLICT_PAUSE_SECONDS = 0.01
# A read that changes nothing still notes this often that the tables are in use.
NOTE_USE_SECONDS = 3_600
# After these errors, the tables may have something that the stream has not.
OUTDATED_CODES = (*OUTDATED_CURSOR, "unknown_mark", "stream_not_found", "basin_not_found", "basin_deletion_pending")


class Parts(NamedTuple):
    """What the catch-ups of one view share."""

    routes: Routes
    pages: Pages
    tables: Tables
    copies: Copies | None = None
    upkeep: Upkeep | None = None


class Stop(NamedTuple):
    position: int
    error: LeatError


class CatchUp:
    """One catch-up. Any number of them may run at once, in any processes."""

    def __init__(self, view: View[Any], parts: Parts, ahead: Fetched | None = None) -> None:
        """`ahead` is an answer that the caller has already."""
        self._view = view
        self._routes, self._pages, self._tables, self._copies, self._upkeep = parts
        self._ahead = ahead
        self._restarts = 0
        # Tables that have got this far are new enough, whoever has brought them there.
        self._goal: Checkpoint | None = None
        self._end_of_stream = 0
        self._stop: Stop | None = None
        self.pages_read = 0

    async def run(self) -> Checkpoint:
        """Returns a checkpoint that is not older than the first request."""
        while True:
            try:
                if checkpoint := await self._next():
                    return checkpoint
            except OutdatedError:
                # Another call has advanced, or this one has found an earlier stop. Neither can go on for good.
                await self._routes.api.pause(CONFLICT_PAUSE_SECONDS)
            except LeatError:
                if not self._routes.api.is_closed:
                    await self._scrub()
                raise

    async def _next(self) -> Checkpoint | None:
        """Takes one page, and returns the checkpoint if that was the last."""
        status = await self._tables.status()
        if status is None:
            await self._tables.create()
            if self._upkeep:
                await self._upkeep.warn_about_other_code()
            return None
        checkpoint = status.checkpoint
        if checkpoint.end == 0:
            # This is cheap while the tables are empty.
            await self._scrub(status)
        if self._goal and checkpoint.has_erasures_of(self._goal) and checkpoint.end >= self._goal.end:
            return await self._finish(checkpoint)
        try:
            return await self._advance(status)
        except NeedsBuildError:
            fact = f"Erasures have made the build of the view {self._view.name!r} begin again {RESTARTS_MAX} times"
            remedy = "Give it a function erase that removes an event without a new build"
            await self._restart(checkpoint, LeatError(f"{fact}. {remedy}", code="erase_needed"))
        except LeatError as error:
            if checkpoint.end == 0 or error.code not in OUTDATED_CODES:
                raise
            await self._restart(checkpoint, error)
        return None

    async def _advance(self, status: Status) -> Checkpoint | None:
        before = status.checkpoint
        page = await self._page_after(before)
        if "mark" not in page:
            # The stream has no events.
            return before
        if "state" in page and self._copies:
            loaded = await self._copies.load(page)
            if loaded is None:
                return None
            before = loaded
        after = before.at(count_up_to(page["head"]), page)
        if not page["has_more"]:
            self._goal = after
            if after == before and now() - status.used_at < NOTE_USE_SECONDS:
                return await self._finish(after, status)
        step = Step(before, after, await self._pages.erased_before(before, page), page["events"])
        if stop := self._stop_within(step):
            await self._take(step.cut_before(stop.position))
            raise stop.error
        if not page["has_more"]:
            await self._take(step)
            await self._report(step, after.end)
            return await self._finish(after)
        self._ahead = await self._routes.api.runtime.beside(self._pages.after(after), self._take(step))
        await self._report(step, None)
        if self._copies and self._copies.is_progress_due():
            await self._scrub()
            await self._copies.save_if_due(after)
        return None

    async def _page_after(self, checkpoint: Checkpoint) -> Json:
        fetched, self._ahead = self._ahead, None
        if fetched is None or fetched.checkpoint != checkpoint:
            state = self._copies.state_name if self._copies and checkpoint.end == 0 else None
            fetched = await self._pages.after(checkpoint, state=state)
        if isinstance(fetched.answer, LeatError):
            raise fetched.answer
        self.pages_read += 1
        if self._copies:
            self._copies.has_gone_events = fetched.answer["oldest"] > 0
        return fetched.answer

    def _stop_within(self, step: Step) -> Stop | None:
        """The first event of the step that the view cannot pass."""
        stops = [self._stop] if self._stop and step.before.end <= self._stop.position < step.after.end else []
        for found in step.events:
            if found.get("lost") and self._routes.lost == "error":
                stops.append(Stop(found["position"], self._routes.event_lost(found)))
                break
        return min(stops, key=lambda stop: stop.position, default=None)

    async def _take(self, step: Step) -> None:
        try:
            rest: Step | None = step
            while rest:
                rest = await self._tables.take(rest)
        except FunctionError as error:
            self._stop = Stop(error.position, self._stopped(error))
        else:
            if self._copies:
                self._copies.unsaved_events += len(step.events)
            return
        if self._stop.position >= step.before.end:
            # The events before it are requested again, because `apply` may have changed their data.
            raise OutdatedError
        # The tables must not keep what `erase` has failed to remove.
        await self._tables.reset(step.before)
        raise self._stop.error

    async def _restart(self, checkpoint: Checkpoint, cause: LeatError) -> None:
        await self._tables.reset(checkpoint)
        self._end_of_stream = 0
        self._stop = None
        self._restarts += 1
        if self._restarts > RESTARTS_MAX:
            raise cause

    async def _finish(self, checkpoint: Checkpoint, status: Status | None = None) -> Checkpoint:
        """On Lambda nothing runs after the answer, so all of this comes before the read."""
        await self._scrub(status)
        if self._copies:
            await self._copies.save_if_due(checkpoint)
        if self._upkeep:
            await self._upkeep.drop_abandoned(checkpoint)
        return checkpoint

    async def _scrub(self, status: Status | None = None) -> None:
        try:
            with suppress(OutdatedError):
                if status := status or await self._tables.status():
                    await self._tables.scrub(status)
        except Exception as error:  # noqa: BLE001 (the tables are right, and the next catch-up tries again)
            fact = f"The files of the view {self._view.name!r} may still have erased values"
            self._routes.warn_once(f"scrub of {self._view.name}", f"{fact}: {error}")

    async def _report(self, step: Step, end_of_stream: int | None) -> None:
        if self._view.on_progress is None or step.after.end == step.before.end:
            return
        # Only the last page tells where the stream ends.
        self._end_of_stream = end_of_stream or self._end_of_stream or await self._pages.end_of_stream()
        progress = Progress(step.after.end - 1, max(step.after.end, self._end_of_stream) - 1)
        with running("on_progress"):
            await self._routes.api.runtime.result(self._view.on_progress(progress), "on_progress")

    def _stopped(self, error: FunctionError) -> LeatError:
        cause = error.__cause__
        fact = f"The view {self._view.name!r} has stopped at position {error.position} of {self._routes.name!r}"
        message = f"{fact}, because {error.culprit} has failed with {type(cause).__name__}: {cause}"
        stopped = LeatError(message, answer={"position": error.position}, code="view_stopped")
        stopped.__cause__ = cause
        return stopped
