"""Reads the two slots of saved states in which a view keeps its copies.

A slot has a root and any number of further parts. All have the query of the view and the same position, so an erasure
ends them together. The root holds the first part, so a small copy is one state.
"""

import time
from base64 import b64decode
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from hashlib import sha256
from typing import Any, NamedTuple, TypeVar, cast

from ..common.runtime import Runtime
from ..events.routes import Routes
from ..http.api import Json
from ..http.throttling import THROTTLING
from .pages import Pages

T = TypeVar("T")

# With Base64 and the hashes in a root, this stays below the 380 KiB that every gateway returns.
PART_BYTES = 240 << 10
SLOTS = (0, 1)
# Others leave a slot alone for this time after a process has marked it as busy.
BUSY_SECONDS = 60


class BrokenCopyError(Exception):
    """A part of a copy differs or is missing."""


class Copy(NamedTuple):
    """A copy as its root describes it."""

    slot: int
    end: int
    first: str
    hashes: list[str]
    page: Json
    """The answer that had the root."""

    @property
    def id(self) -> str:
        return hash_of(f"{self.first} {self.hashes}")

    @property
    def parts(self) -> int:
        return 1 + len(self.hashes)


class Root(NamedTuple):
    slot: int
    copy: Copy | None = None
    saver: str | None = None
    """The process for which the slot is busy."""


class Slots:
    def __init__(self, routes: Routes, pages: Pages, name: str) -> None:
        self._runtime = routes.api.runtime
        self._extra_reads = routes.extra_reads
        self._pages = pages
        self._name = name
        # For each slot, the id of the last copy that has proved unusable.
        self._rejected: dict[int, str] = {}

    def name_of(self, slot: int, part: int = 0) -> str:
        """Part 0 is the root. Under the plain name, a copy from 0.1.6 may be stored, which has another format."""
        return f"{self._name}/{slot}/{part}"

    async def root(self, slot: int) -> Root:
        return root_in(await self._pages.state(self.name_of(slot)), slot)

    async def roots(self) -> list[Root]:
        return await at_once(self._runtime, map(self.root, SLOTS))

    def copies_in(self, roots: Sequence[Root]) -> list[Copy]:
        """The copies that may be usable, the newest first."""
        copies = [root.copy for root in roots if root.copy and self._rejected.get(root.slot) != root.copy.id]
        return sorted(copies, key=lambda copy: -copy.end)

    def reject(self, copy: Copy) -> None:
        self._rejected[copy.slot] = copy.id

    async def read(self, copy: Copy, write: Callable[[bytes], object]) -> None:
        """Passes the compressed bytes of a copy on, or raises `BrokenCopyError`."""
        write(decoded(copy.first))
        for group in self.further_parts(copy.parts):
            for content in await at_once(self._runtime, (self._part(copy, part) for part in group)):
                write(content)

    def further_parts(self, parts: int) -> Iterator[range]:
        """Yields the numbers of the parts that follow the root, in the groups in which they travel."""
        rest = range(1, parts)
        while rest:
            count = 1 if THROTTLING.is_recent else 1 + self._extra_reads
            yield rest[:count]
            rest = rest[count:]

    async def _part(self, copy: Copy, part: int) -> bytes:
        name = self.name_of(copy.slot, part)
        page = await self._pages.state(name)
        if "state" not in page:
            # Leat also answers without a state if the store is slow.
            page = await self._pages.state(name)
        data = page.get("state", {}).get("data")
        if not isinstance(data, str):
            raise BrokenCopyError(f"part {part} is missing")
        if hash_of(data) != copy.hashes[part - 1]:
            raise BrokenCopyError(f"part {part} belongs to another copy")
        return decoded(data)


def root_in(page: Json, slot: int) -> Root:
    """Any writer can have saved anything, which then counts as an empty slot."""
    match page.get("state"):
        case {"position": position, "data": {"first": str(first), "hashes": list(hashes)}}:
            return Root(slot, Copy(slot, position + 1, first, hashes, page))
        case {"data": {"saver": str(saver), "at": int(at)}} if abs(int(time.time()) - at) < BUSY_SECONDS:
            return Root(slot, saver=saver)
    return Root(slot)


async def at_once(runtime: Runtime, requests: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """It waits for all, also if one fails, because a request that outlasts its upload could damage the next one."""
    started = [runtime.start(request) for request in requests]
    try:
        for request in started:
            await request.wait(None)
        return [cast(T, request.result()) for request in started]
    finally:
        for request in started:
            request.cancel()
        for request in started:
            await request.wait(None)


def hash_of(text: str) -> str:
    return sha256(text.encode(errors="replace")).hexdigest()[:32]


def decoded(text: str) -> bytes:
    try:
        return b64decode(text)
    except ValueError as error:
        raise BrokenCopyError("a part is not Base64") from error
