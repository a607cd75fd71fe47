"""Brings the tables of a view up to the end of the stream.

Each event must reach the tables exactly once, although processes share them and can crash. So the tables hold a
*checkpoint*: their position, the stream's history, and a *mark* for the erasures that they reflect. A catch-up requests
the page after the checkpoint, and commits its erasures and events together with the next checkpoint, provided that the
stored one is unchanged.

If another process was faster, the page is dropped, and the catch-up goes on from the new checkpoint. A crash rolls back
only the open transaction. If the stream was restored, or the view cannot undo an erased event, the tables are emptied
and rebuilt, at most `RESTARTS_MAX` times in one catch-up. See docs/design/views.md.
"""

from contextlib import suppress
from typing import Any, NamedTuple

from ..errors import LeatError
from ..events.event_json import is_reference
from ..events.routes import Routes, count_up_to
from ..reactions.answers import BadEventError
from .batch_size import warn_about_split
from .copies import Copies
from .database import OutdatedError, RuleError, causes_of
from .definition import Progress, View
from .nesting import running
from .pages import OUTDATED_CODES, Fetched, Pages
from .tables import Checkpoint, FunctionError, NeedsBuildError, Status, Step, Tables, now
from .upkeep import Upkeep

RESTARTS_MAX = 3
# The pause after a conflict on the checkpoint, in which the call that has won can go on.
CONFLICT_PAUSE_SECONDS = 0.01
# A read that changes nothing still notes this often that the tables are in use.
NOTE_USE_SECONDS = 3_600


class Parts(NamedTuple):
    """What the catch-ups of one view share."""

    routes: Routes
    pages: Pages
    tables: Tables
    copies: Copies | None = None
    upkeep: Upkeep | None = None


class CatchUp:
    """One catch-up. Any number of them may run at once, in any processes."""

    def __init__(self, view: View[Any], parts: Parts, ahead: Fetched | None = None) -> None:
        """`ahead` is a page that the caller has fetched. It is used only if the checkpoint has not changed since."""
        self._view = view
        self._routes, self._pages, self._tables, self._copies, self._upkeep = parts
        self._ahead = ahead
        self._read = self._pages.long_read()
        self._restarts = 0
        # Tables that have got this far are new enough, whoever has brought them there.
        self._goal: Checkpoint | None = None
        self._end_of_stream = 0
        # The end of the last page in which the user's `apply` or `erase` has failed.
        self._end_of_failed_page = 0
        self._may_use_copy = True
        self.pages_read = 0

    async def run(self) -> Checkpoint:
        """Returns a checkpoint that is not older than the first request."""
        async with self._read:
            return await self._reach_goal()

    async def _reach_goal(self) -> Checkpoint:
        while True:
            try:
                if checkpoint := await self._next():
                    return checkpoint
            except OutdatedError:
                # Another call has moved the checkpoint, or this one must fetch a failed page again.
                await self._routes.api.pause(CONFLICT_PAUSE_SECONDS)
            except Exception as error:
                if not self._routes.api.is_closed and not self._tables.database.is_outage(error):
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
            # Removing erased bytes from the files is cheap while the tables are empty.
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
            if error.code == "other_history":
                self._warn_about_history()
            await self._restart(checkpoint, error)
        return None

    async def _advance(self, status: Status) -> Checkpoint | None:
        before = status.checkpoint
        fetched = await self._page_after(before)
        page = fetched.page()
        if "mark" not in page:
            # The stream has no events.
            return before
        if fetched.has_asked_for_state and self._copies:
            if loaded := await self._copies.load(page):
                copy, before = loaded
                if copy.page is not page:
                    return None
            elif "state" in page:
                self._may_use_copy = False
                return None
        after = before.at(count_up_to(page["head"]), page)
        if not page["has_more"]:
            # A goal that rose with each page could stay ahead of the tables for as long as another process is faster.
            if self._goal is None or not after.has_erasures_of(self._goal):
                self._goal = after
            if after == before and status.is_built and now() - status.used_at < NOTE_USE_SECONDS:
                return await self._finish(after, status)
        step = Step(
            before,
            after,
            await self._pages.erased_before(before, page),
            page["events"],
            ends_build=not page["has_more"] and not status.is_built,
            is_repeatable=before.end < self._end_of_failed_page,
        )
        lost = next((found for found in step.events if found.get("lost")), None)
        if lost and self._routes.lost == "error":
            await self._take(step.cut_before(lost["position"]))
            raise self._routes.event_lost(lost)
        if not page["has_more"]:
            await self._take(step)
            await self._report(step, after.end)
            return await self._finish(after)
        self._ahead = await self._routes.api.runtime.beside(self._pages.after(after, read=self._read), self._take(step))
        await self._report(step, None)
        if self._copies and self._copies.is_progress_due():
            await self._scrub()
            await self._copies.keep_progress(after)
        return None

    async def _page_after(self, checkpoint: Checkpoint) -> Fetched:
        fetched, self._ahead = self._ahead, None
        if fetched is None or fetched.checkpoint != checkpoint:
            state = self._copies.state_name if self._copies and self._may_use_copy and checkpoint.end == 0 else None
            fetched = await self._pages.after(checkpoint, state=state, read=self._read)
        page = fetched.page()
        self.pages_read += 1
        if self._copies:
            self._copies.has_gone_events = page["oldest"] > 0
        return fetched

    async def _take(self, whole: Step) -> None:
        """Commits a step, in several parts if it is slow or fails."""
        steps = [whole]
        if whole.erased and whole.events:
            # Erasures commit first, so that an event that keeps failing with a temporary error cannot delay them.
            first = whole.events[0]["position"]
            steps = [whole.rest_from(first), whole.cut_before(first)]
        # The error of a batch whose parts have all succeeded so far.
        split_by: BaseException | None = None
        while steps:
            step = steps.pop()
            try:
                if rest := await self._tables.take(step):
                    steps.append(rest)
                if step.set_aside:
                    split_by = None
            except FunctionError as error:
                steps += reversed(await self._after_failure(step, error))
                split_by = split_by or error.__cause__
        if split_by and self._view.takes_batches:
            warn_about_split(self._routes, self._view.name, split_by)
        if self._copies:
            self._copies.unsaved_events += len(whole.events)

    async def _after_failure(self, step: Step, error: FunctionError) -> list[Step]:
        """Returns the steps that take the place of one that was rolled back, unless the view stops."""
        if error.position < step.before.end:
            # The tables must not keep what `erase` has failed to remove.
            await self._tables.reset(step.before)
            raise self._stopped(error)
        if (position := where_to_split(step, error)) is not None:
            if not step.is_repeatable:
                # The page is requested again, because `apply` may have changed the data of its events.
                self._end_of_failed_page = step.after.end
                raise OutdatedError
            return [step.cut_before(position), step.rest_from(position)]
        if not self._may_set_aside(error):
            await self._tables.take(step.cut_before(error.position))
            raise self._stopped(error)
        fact = f"The view {self._view.name!r} sets the event at position {error.position} aside"
        cause = f"because {error.culprit} has failed with {type(error.__cause__).__name__}"
        self._routes.warn_once(f"bad events of {self._view.name}", f"{fact}, {cause}. view_status lists such events")
        setting_aside = step.cut_before(error.position + 1)._replace(events=[], set_aside=error.found)
        return [setting_aside, step.rest_from(error.position + 1)]

    def _may_set_aside(self, error: FunctionError) -> bool:
        causes = list(causes_of(error))
        has_broken_rule = any(isinstance(cause, RuleError) for cause in causes)
        if error.found.get("erased") or unknown_version_in(error) or has_broken_rule:
            return False
        return self._view.bad_events == "set-aside" or any(isinstance(cause, BadEventError) for cause in causes)

    async def _restart(self, checkpoint: Checkpoint, cause: LeatError) -> None:
        await self._tables.reset(checkpoint)
        self._end_of_stream = 0
        self._restarts += 1
        if self._restarts > RESTARTS_MAX:
            raise cause

    async def _finish(self, checkpoint: Checkpoint, status: Status | None = None) -> Checkpoint:
        """Cleans up after a catch-up. The read waits for this, because Lambda freezes work after the response."""
        await self._scrub(status)
        if self._copies:
            self._copies.end_build()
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
        self._end_of_stream = end_of_stream or self._end_of_stream
        if not self._end_of_stream:
            last_page = await self._pages.last()
            self._end_of_stream = count_up_to(last_page["head"])
        progress = Progress(step.after.end - 1, max(step.after.end, self._end_of_stream) - 1)
        with running("on_progress"):
            await self._routes.api.runtime.result(self._view.on_progress(progress), "on_progress")

    def _stopped(self, error: FunctionError) -> LeatError:
        if unknown := unknown_version_in(error):
            return unknown
        cause = error.__cause__
        is_declared = self._routes.declarations.named(error.found["type"] or "") is not None
        # An event that does not fit the classes of the query counts as a failure of `apply`.
        if isinstance(cause, LeatError) and cause.code == "bad_event" and is_declared and not is_reference(error.found):
            return cause
        fact = f"The view {self._view.name!r} has stopped at position {error.position} of {self._routes.name!r}"
        message = f"{fact}, because {error.culprit} has failed with {type(cause).__name__}: {cause}"
        stopped = LeatError(message, answer={"position": error.position}, code="view_stopped")
        stopped.__cause__ = cause
        return stopped

    def _warn_about_history(self) -> None:
        fact = f"The view {self._view.name!r} is built again, because {self._routes.name!r} has another history"
        remedy = "Unless the stream was restored or deleted, other streams share its tables, as those of two stores can"
        self._routes.warn_once(f"history of {self._view.name}", f"{fact}. {remedy}")


def unknown_version_in(error: FunctionError) -> LeatError | None:
    """Finds `unknown_version` among the causes. `apply` can have decoded its event itself, and wrapped that error."""
    refusals = (cause for cause in causes_of(error) if isinstance(cause, LeatError))
    return next((refusal for refusal in refusals if refusal.code == "unknown_version"), None)


def where_to_split(step: Step, error: FunctionError) -> int | None:
    """The position at which to split a failed step, or `None` if its first event is to blame.

    An event is blamed only if it fails on committed tables. A batch or a commit names no event, so its step is halved.
    """
    if error.position > step.events[0]["position"]:
        return error.position
    if error.is_vague and len(step.events) > 1:
        return int(step.events[len(step.events) // 2]["position"])
    return None
