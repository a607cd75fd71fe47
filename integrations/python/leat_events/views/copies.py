"""Decides when a temporary view loads and saves a copy (a snapshot) of its tables.

Temporary tables end with their process, so each cold start would have to replay all events. Instead, the compressed
SQLite file is stored in Leat as saved states, which Leat stops serving once one of their events is erased. A new copy
is saved when the last one is gone, or when reading the newer events would cost more than the save.

Saves are unconditional, and a large copy has several parts. So a view has two *slots*, and an upload spares the one
with the newest complete copy. The *root* of a slot has the hashes of the other parts, and is written last, so a copy
that a crash or a race has torn is never loaded. A copy is only a cache: a failed save does not fail the read.

Methods that can replace the tables need the view's *turn*, which lets one catch-up of a client run at a time. See
"Copies" in docs/design/views.md.
"""

import math
import os
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from threading import Lock
from typing import NamedTuple

from ..errors import LeatError
from ..events.routes import Routes
from ..http.api import Json, compact
from .binding import BoundView
from .copy_files import check_size
from .copy_slots import BUSY_SECONDS, Copy, Slots, root_in
from .copy_upload import Destination, Purpose, Upload, count_parts, free_slot
from .database import Copier
from .definition import CopyStatus
from .pages import Pages
from .tables import SELECT_STATUS, Checkpoint, new_checkpoint, now, status_of

# Saving a state costs about as much as reading ten events, and one more for each 4 KiB of the tables.
SAVE_AFTER_EVENTS = 10
BYTES_PER_EVENT = 4_096
# Reading this many positions costs about as much as one part of a copy. Leat also reads the events between scattered
# matches.
POSITIONS_PER_PART = 600
# A long build saves its progress after this time, and after this many times as long as its last save took.
SAVE_AFTER_SECONDS = 5
WORK_PER_SAVE = 8
LOCK_PAUSE_SECONDS = 0.02

ADOPT = """
UPDATE leat_view SET cursor_json = ?, used_at = ?, is_built = 0 WHERE json_extract(cursor_json, '$[1]') = ? AND code = ?
"""


class Goal(NamedTuple):
    """What a save is for: the progress of a build, or tables that have reached the end of the stream."""

    checkpoint: Checkpoint
    is_progress: bool = False


class Copies:
    def __init__(self, routes: Routes, view: BoundView, name: str, copier: Copier) -> None:
        pages = Pages(routes, view)
        self._routes = routes
        self._view = view
        self._name = name
        self._copier = copier
        self._slots = Slots(routes, pages, name)
        self._destination = Destination(routes, view.query, pages, self._slots, os.urandom(16).hex())
        self.status = CopyStatus()
        self.unsaved_events = 0
        self.has_gone_events = False
        self.was_overtaken = False
        """Whether an erasure has ended the last save, so that the next one needs a catch-up."""
        # The last copy that was loaded, found, saved or tried, and the number of its parts.
        self._last: Checkpoint | None = None
        self._parts = 1
        # When a build next saves its progress.
        self._progress_at: float | None = None
        # When to retry a save after a temporary failure or a busy slot, on the wall clock.
        self._retry_at = math.inf
        # A `rebuild` must not begin with a copy. The former copies stay distrusted until their slots are emptied.
        self._is_rebuilding = False
        self._is_distrusted = False
        self.outage_of_rebuild: LeatError | None = None
        """The temporary error that has kept a rebuild from removing the former copies."""
        # Held during a save. It is only acquired without blocking, so asyncio tasks can use it as well as threads.
        self._saving = Lock()

    @property
    def state_name(self) -> str | None:
        """The saved state with which empty tables may begin."""
        return None if self._is_rebuilding or self._is_distrusted else self._slots.name_of(0)

    @asynccontextmanager
    async def distrusting(self) -> AsyncIterator[None]:
        """Blocks saves while the caller empties the tables. The next build ignores and replaces the present copies."""
        async with self._alone():
            self._is_rebuilding = True
            self._is_distrusted = True
            self.outage_of_rebuild = None
            yield

    async def load(self, page: Json) -> tuple[Copy, Checkpoint] | None:
        """Fills empty tables from the newest usable copy. The page was requested with `state_name`."""
        first = root_in(page, 0)
        is_small = first.copy is not None and first.copy.parts == 1
        has_all = not page["has_more"] and ("state" not in page or is_small)
        roots = [first] if has_all else [first, await self._slots.root(1)]
        return await self._install_first(self._slots.copies_in(roots))

    async def find(self) -> list[Copy]:
        """The copies that may be usable, the newest first."""
        return self._slots.copies_in(await self._slots.roots()) if self.state_name else []

    async def load_if_later(self, copies: Sequence[Copy], end: int) -> None:
        """Replaces tables that end here with a copy, if that costs less than the events up to it. It needs the turn."""
        later = [copy for copy in copies if end == 0 or copy.end - end >= copy.parts * POSITIONS_PER_PART]
        await self._install_first(later)

    def is_progress_due(self) -> bool:
        """Whether a build that has not ended should call `keep_progress`."""
        due_at = self._progress_at = self._progress_at or time.monotonic() + SAVE_AFTER_SECONDS
        return time.monotonic() >= due_at

    async def keep_progress(self, checkpoint: Checkpoint) -> None:
        """Saves the progress of a build, or continues it from a later copy. It needs the turn."""
        began = time.monotonic()
        await self._save_unless_saving(Goal(checkpoint, is_progress=True))
        ended = time.monotonic()
        self._progress_at = ended + max(SAVE_AFTER_SECONDS, WORK_PER_SAVE * (ended - began))

    def end_build(self) -> None:
        self._progress_at = None

    async def save_if_due(self, checkpoint: Checkpoint) -> None:
        """Saves a copy after a catch-up, if one is due and no other call is saving. It needs no turn."""
        await self._save_unless_saving(Goal(checkpoint))

    async def save_after_others(self, checkpoint: Checkpoint) -> None:
        async with self._alone():
            await self._attempt(Goal(checkpoint))

    @asynccontextmanager
    async def _alone(self) -> AsyncIterator[None]:
        while not self._saving.acquire(blocking=False):
            self._routes.api.check_open(None)
            await self._routes.api.pause(LOCK_PAUSE_SECONDS)
        try:
            yield
        finally:
            self._saving.release()

    async def _save_unless_saving(self, goal: Goal) -> None:
        if self._saving.acquire(blocking=False):
            try:
                await self._attempt(goal)
            finally:
                self._saving.release()

    async def _attempt(self, goal: Goal) -> None:
        self.was_overtaken = False
        try:
            if goal.is_progress or self._is_due(goal.checkpoint):
                await self._save(goal)
        except Exception as error:  # noqa: BLE001 (a read does not need the copy)
            self.was_overtaken = isinstance(error, LeatError) and error.code == "other_edition"
            if not self.was_overtaken and not self._routes.api.is_closed:
                outage = error if isinstance(error, LeatError) and error.is_temporary() else None
                self.outage_of_rebuild = outage if self._is_distrusted else None
                self._note_attempt(goal, BUSY_SECONDS if outage else math.inf)
                self._report(str(error))
        except BaseException:
            self._note_attempt(goal, BUSY_SECONDS)
            self.status = CopyStatus(problem="the call that was saving it was cancelled")
            raise

    def _is_due(self, checkpoint: Checkpoint) -> bool:
        last = self._last
        if checkpoint.end == 0:
            return False
        if self._is_rebuilding or time.time() >= self._retry_at:
            return True
        if last is None:
            # The first copy spares a whole build.
            return self.has_gone_events or self.unsaved_events >= SAVE_AFTER_EVENTS
        return last.edition != checkpoint.edition or self._costs_more(self.unsaved_events, checkpoint.end - last.end)

    def _costs_more(self, events: int, positions: int) -> bool:
        """Whether events that are spread over this many positions cost more to read than the copy costs to save."""
        if events >= SAVE_AFTER_EVENTS + self._copier.size(self._name) // BYTES_PER_EVENT:
            return True
        parts = self._parts
        return parts > 1 and events >= parts * SAVE_AFTER_EVENTS and positions >= parts * POSITIONS_PER_PART

    async def _save(self, goal: Goal) -> None:
        if self.has_gone_events:
            raise ValueError("events of its stream have expired or were trimmed")
        if self._is_distrusted:
            await Upload(self._destination, goal.checkpoint).empty_slots()
            self._is_distrusted = False
            self.outage_of_rebuild = None
        check_size(await self._copier.size_in_use(self._name))
        has_other_edition = self._last is not None and self._last.edition != goal.checkpoint.edition
        # Check for another process's copy first, except for a small routine save, which costs no more than the check.
        looks_first = goal.is_progress or has_other_edition or self._parts > 1
        if self._is_rebuilding or not looks_first or not await self._leave_to_others(goal):
            await self._upload(goal)

    async def _leave_to_others(self, goal: Goal) -> bool:
        """Returns whether a save is needless, because a copy is new enough, or one is being saved."""
        checkpoint = goal.checkpoint
        roots = await self._slots.roots()
        later = [copy for copy in self._slots.copies_in(roots) if copy.end > checkpoint.end]
        if goal.is_progress and await self._install_first(later):
            return True
        newest = next(iter(self._slots.copies_in(roots)), None)
        last_end = self._last.end if self._last else 0
        if not goal.is_progress and newest and newest.end >= last_end:
            positions = max(checkpoint.end - newest.end, 0)
            events = self.unsaved_events * positions // max(checkpoint.end - last_end, 1)
            if not self._costs_more(events, positions):
                self._parts = newest.parts
                self._note_copy(checkpoint._replace(end=newest.end), events)
                return True
        if free_slot(roots, newest, self._destination.saver, self.status.position) is not None:
            return False
        self._note_busy(goal, newest)
        return True

    async def _upload(self, goal: Goal) -> None:
        events = self.unsaved_events
        with self._copier.spare_file() as packed:
            # The tables may have changed since the caller has seen them.
            status = status_of(await self._copier.export(self._name, SELECT_STATUS, packed))
            if status.dirty_since is not None:
                self.status = CopyStatus(problem="a read that has not ended keeps erased bytes in its file")
                return
            if status.checkpoint.tables_id != goal.checkpoint.tables_id:
                return
            self._parts = count_parts(packed)
            purpose = Purpose(goal.is_progress, self.status.position)
            outcome = await Upload(self._destination, status.checkpoint).save(packed, purpose)
        if outcome == "busy":
            self._note_busy(goal, None)
            return
        self._note_copy(status.checkpoint, self.unsaved_events - events)
        self._is_rebuilding &= goal.is_progress

    async def _install_first(self, copies: Sequence[Copy]) -> tuple[Copy, Checkpoint] | None:
        """Replaces the tables with the first of these copies that is usable."""
        failure = None
        for copy in copies:
            try:
                return copy, await self._install(copy)
            except LeatError:
                # An outage of Leat is no reason for a build.
                raise
            except Exception as error:  # noqa: BLE001 (any writer can have saved anything)
                if not is_local(error):
                    self._slots.reject(copy)
                self._retry_at = 0
                failure = failure or error
        if failure:
            self._report(f"its copy cannot be opened ({failure})")
        return None

    async def _install(self, copy: Copy) -> Checkpoint:
        # An erasure can happen while the parts load. With the mark of the root's page, the next page reports it.
        checkpoint = new_checkpoint(self._view).at(copy.end, copy.page)
        with self._copier.spare_file() as packed:
            with packed.open("wb") as file:
                await self._slots.read(copy, file.write)
            await self._copier.install(self._name, packed, ADOPT, compact(checkpoint), now(), copy.end, self._view.code)
        self._parts = copy.parts
        self._note_copy(checkpoint, 0)
        return checkpoint

    def _note_copy(self, checkpoint: Checkpoint, later_events: int) -> None:
        self._last = checkpoint
        self.unsaved_events = later_events
        self._retry_at = math.inf
        self.status = CopyStatus(position=checkpoint.end - 1)

    def _note_attempt(self, goal: Goal, retry_seconds: float) -> None:
        """Records a save that has not succeeded, so that the next reads do not all retry it."""
        self._last = goal.checkpoint
        self.unsaved_events = 0
        self._retry_at = 0 if goal.is_progress else time.time() + retry_seconds
        self._is_rebuilding &= goal.is_progress

    def _note_busy(self, goal: Goal, newest: Copy | None) -> None:
        self._note_attempt(goal, BUSY_SECONDS)
        self.status = CopyStatus(newest.end - 1 if newest else None, "another process has begun to save it")

    def _report(self, problem: str) -> None:
        self.status = CopyStatus(problem=problem)
        fact = f"The view {self._view.name!r} has no current copy, so new processes read more of its events"
        remedy = "If that lasts, give it a folder, or use leat_events.postgres"
        self._routes.warn_once(f"copy of {self._view.name}", f"{fact}: {problem}. {remedy}")


def is_local(error: Exception) -> bool:
    """Whether an error comes from this machine, such as a full disk, and not from a damaged copy.

    `gzip` also raises `OSError`, but without an `errno`.
    """
    return getattr(error, "errno", None) is not None or getattr(error, "sqlite_errorname", None) == "SQLITE_FULL"
