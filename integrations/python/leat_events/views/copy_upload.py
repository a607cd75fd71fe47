"""Writes one copy into a slot, beside other processes that do the same."""

import math
import time
from base64 import b64encode
from collections.abc import Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from ..common.types import Query
from ..errors import LeatError
from ..events.routes import Routes
from ..http.api import Json
from .copy_slots import BUSY_SECONDS, PART_BYTES, SLOTS, BrokenCopyError, Copy, Root, Slots, at_once, hash_of
from .pages import Pages
from .tables import Checkpoint

# Limits the slots that an upload loses to others, and the editions that it tries for one state.
ATTEMPTS_MAX = 3
RENEW_AFTER_SECONDS = BUSY_SECONDS / 3


class Destination(NamedTuple):
    routes: Routes
    query: Query
    pages: Pages
    slots: Slots
    saver: str
    """It identifies this process in the slots that it marks as busy."""


class Purpose(NamedTuple):
    is_progress: bool
    known_position: int | None
    """That of the last copy that this process has known, which an erasure may have ended."""


class Upload:
    """Its methods fail with `other_edition` if an erasure has touched the tables of its checkpoint."""

    def __init__(self, destination: Destination, checkpoint: Checkpoint) -> None:
        self._routes, self._query, self._pages, self._slots, self._saver = destination
        self._checkpoint = checkpoint
        self._edition = checkpoint.edition
        self._marked_at = 0
        # Only a small copy is not worth the wait for a retry.
        self._retries = True

    async def empty_slots(self) -> None:
        for slot in SLOTS:
            await self._put(slot, 0, {})

    async def save(self, path: Path, purpose: Purpose) -> Literal["saved", "busy"]:
        """Saves a compressed file, unless a slot has a copy that is as new. With `busy`, it has left that to others."""
        if count_parts(path) == 1:
            return await self._save_whole(path, purpose)
        # A process that has lost its slot may have damaged the copy of the winner, so it looks at both slots again.
        for _ in range(ATTEMPTS_MAX):
            roots = await self._slots.roots()
            spared = await self._newest_whole(roots)
            if spared and spared.end >= self._checkpoint.end:
                return "saved"
            slot = free_slot(roots, spared, self._saver, purpose.known_position)
            if slot is None:
                break
            if await self._fill(slot, path):
                if spared and spared.parts == 1 and spared.slot < slot:
                    # Each new process would get that small copy first, with a page of events that it does not need.
                    await self._put(spared.slot, 0, {})
                return "saved"
        return "busy"

    async def _save_whole(self, path: Path, purpose: Purpose) -> Literal["saved", "busy"]:
        """One state replaces another at once, so nothing has to be spared. But progress can belong to a large view."""
        roots = await self._slots.roots() if purpose.is_progress else [Root(slot=0)]
        if any(copy.end >= self._checkpoint.end for copy in self._slots.copies_in(roots)):
            return "saved"
        slot = free_slot(roots, None, self._saver, None)
        if slot is None:
            return "busy"
        self._retries = False
        await self._put(slot, 0, {"first": part_of(path, 0), "hashes": []})
        return "saved"

    async def _newest_whole(self, roots: Sequence[Root]) -> Copy | None:
        """Only its parts show whether a copy is whole, because saves have no condition."""
        for copy in self._slots.copies_in(roots):
            try:
                await self._slots.read(copy, lambda _: None)
                return copy
            except BrokenCopyError:
                self._slots.reject(copy)
        return None

    async def _fill(self, slot: int, path: Path) -> bool:
        """Returns whether the slot has stayed with this process until it had the whole copy."""

        async def put_part(part: int) -> str:
            data = part_of(path, part)
            await self._put(slot, part, data)
            return hash_of(data)

        await self._mark_busy(slot)
        if not await self._is_own(slot):
            return False
        hashes: list[str] = []
        for group in self._slots.further_parts(count_parts(path)):
            # The wall clock also shows the time for which a function was frozen.
            if abs(time.time() - self._marked_at) >= RENEW_AFTER_SECONDS:
                if not await self._is_own(slot):
                    return False
                await self._mark_busy(slot)
            hashes += await at_once(self._routes.api.runtime, map(put_part, group))
        if not await self._is_own(slot):
            return False
        await self._put(slot, 0, {"first": part_of(path, 0), "hashes": hashes})
        return True

    async def _mark_busy(self, slot: int) -> None:
        self._marked_at = int(time.time())
        await self._put(slot, 0, {"saver": self._saver, "at": self._marked_at})

    async def _is_own(self, slot: int) -> bool:
        root = await self._slots.root(slot)
        return root.saver == self._saver

    async def _put(self, slot: int, part: int, data: Json | str) -> None:
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                await self._send(self._slots.name_of(slot, part), data)
                return
            except LeatError as error:
                if error.code != "other_edition" or attempt == ATTEMPTS_MAX:
                    raise
                edition = await self._pages.edition_if_untouched(self._checkpoint)
                if edition is None:
                    raise
                self._edition = edition

    async def _send(self, name: str, data: Json | str) -> None:
        async def attempt() -> None:
            question = {"name": name, "query": self._query}
            answer = {"position": self._checkpoint.end - 1, "edition": self._edition, "data": data}
            if failure := await self._routes.save_state(question | answer):
                raise failure

        await (self._routes.api.retry(attempt) if self._retries else attempt())


def free_slot(roots: Sequence[Root], spared: Copy | None, saver: str, known_position: int | None) -> int | None:
    """A slot that neither has the copy to spare, nor is busy for another process.

    If there is none, a copy gives way that is older than one which has existed: it can be early progress, which
    outlives most erasures.
    """
    outdated = spared.slot if spared and spared.end <= (known_position or 0) else None
    others = [root for root in roots if spared is None or root.slot != spared.slot]
    return next((root.slot for root in others if root.saver in (None, saver)), outdated)


def count_parts(path: Path) -> int:
    return math.ceil(path.stat().st_size / PART_BYTES)


def part_of(path: Path, part: int) -> str:
    with path.open("rb") as file:
        file.seek(part * PART_BYTES)
        return b64encode(file.read(PART_BYTES)).decode()
