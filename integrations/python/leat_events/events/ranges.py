"""Fetches several ranges of positions at once, and returns their pages in order."""

import math
import os
from bisect import insort
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from ..common.runtime import GUARD, Background, Runtime, Signal
from ..errors import LeatError
from ..http.api import Json
from ..http.throttling import THROTTLING
from .routes import count_up_to

# The size of all pages that wait in a process.
WAITING_BYTES_MAX = 16 << 20
# A range is a little shorter than a full page, so that it usually takes one request.
SHARE_OF_PAGE_MAX = 0.9
# The last ranges get shorter, so that their requests end at about the same time.
SHARE_OF_PAGE_MIN = 0.3
GROWTH_MAX = 2
GROWTH_AFTER_EMPTY_PAGE = 8


class Fetched(NamedTuple):
    page: Json
    start: int
    since: str | None
    """The mark with which the page was requested."""
    bytes: int

    @property
    def end(self) -> int:
        """The first position that the page does not cover."""
        return count_up_to(self.page["head"])

    @property
    def positions(self) -> int:
        """The number of positions that have filled the page. Its first event can lie far beyond its start."""
        events = self.page["events"]
        return self.end - (int(events[0]["position"]) if events else self.start)


@dataclass
class PageSize:
    """What a full page is expected to have."""

    positions: float
    events: int
    bytes: int

    def learn(self, wanted: range, fetched: Fetched) -> None:
        count = len(fetched.page["events"])
        growth = min(self.events / count, GROWTH_MAX) if count else GROWTH_AFTER_EMPTY_PAGE
        self.positions = fetched.positions if fetched.page["has_more"] else max(self.positions, growth * len(wanted))
        self.bytes = max(self.bytes, fetched.bytes)


class Plan(NamedTuple):
    whole: range
    size: PageSize
    extra_reads: int
    """The requests that the process may have beside those of its callers."""
    fetch: Callable[[range], Awaitable[Fetched]]
    """Requests the first page of a range, once."""


# All long reads of the process share the limits.
OPEN: set["Ranges"] = set()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=OPEN.clear)


class Ranges:
    """It reports no error. After a failure it has no page for that place, and the caller sends an ordinary request."""

    def __init__(self, runtime: Runtime, plan: Plan) -> None:
        self._runtime = runtime
        self._plan = plan
        # The ranges that nobody has requested yet, in order.
        self._free = [plan.whole]
        # These two have the first position as their key. A request has the signals of those who wait for it.
        self._running: dict[int, list[Signal]] = {}
        self._waiting: dict[int, Fetched] = {}
        # The position that the caller needs next.
        self._next = plan.whole.start
        self._workers: list[Background[None]] = []
        self._extra_requests = 0
        self._waiting_bytes = 0
        self._is_stopped = False
        with GUARD:
            OPEN.add(self)

    @staticmethod
    def has_capacity(extra_reads: int) -> bool:
        """Whether the process may send another extra request."""
        with GUARD:
            return not THROTTLING.is_recent and sum(ranges._extra_requests for ranges in OPEN) < extra_reads

    async def take(self, position: int) -> Fetched | None:
        """Returns the page that begins at a position, if that is the next one. It fetches ranges while it waits."""
        while True:
            arrival = self._runtime.signal()
            with GUARD:
                if position != self._next or self not in OPEN:
                    return None
                if fetched := self._waiting.pop(position, None):
                    self._waiting_bytes -= fetched.bytes
                    self._next = fetched.end
                    break
                wanted = self._claim()
                if position not in self._running:
                    return None
                self._running[position].append(arrival)
            self._start_workers()
            await (self._fetch(wanted) if wanted else arrival.wait(None))
        self._start_workers()
        return fetched

    async def close(self) -> None:
        """No request may outlast its call."""
        with GUARD:
            self._is_stopped = True
            workers = list(self._workers)
        try:
            for worker in workers:
                worker.cancel()
            for worker in workers:
                await worker.wait(None)
        finally:
            with GUARD:
                OPEN.discard(self)
                for start in list(self._running):
                    self._end_request(start)

    def _start_workers(self) -> None:
        while wanted := self._claim_extra():
            self._workers.append(self._runtime.start(self._work(wanted)))

    async def _work(self, wanted: range | None) -> None:
        while wanted:
            try:
                await self._fetch(wanted)
            finally:
                with GUARD:
                    self._extra_requests -= 1
            wanted = self._claim_extra()

    def _claim_extra(self) -> range | None:
        with GUARD:
            wanted = self._claim() if self.has_capacity(self._plan.extra_reads) else None
            if wanted:
                self._extra_requests += 1
            return wanted

    def _claim(self) -> range | None:
        """Takes the first free range, if its page will have room."""
        if not self._free or self._is_stopped:
            return None
        size = self._plan.size
        expected_bytes = sum(one._waiting_bytes + len(one._running) * one._plan.size.bytes for one in OPEN)
        may_go_ahead = not THROTTLING.is_recent and expected_bytes + size.bytes <= WAITING_BYTES_MAX
        if self._free[0].start != self._next and not may_go_ahead:
            return None
        requests = 1 + self._plan.extra_reads
        even_share = len(self._plan.whole) / requests
        fits_one_round = even_share <= SHARE_OF_PAGE_MAX * size.positions
        share = even_share if fits_one_round else sum(map(len, self._free)) / requests
        length = math.ceil(min(max(share, SHARE_OF_PAGE_MIN * size.positions), SHARE_OF_PAGE_MAX * size.positions))
        first = self._free.pop(0)
        self._give_back(first[length:])
        self._running[first.start] = []
        return first[:length]

    async def _fetch(self, wanted: range) -> None:
        fetched = None
        try:
            with suppress(LeatError):
                fetched = await self._plan.fetch(wanted)
        finally:
            with GUARD:
                if fetched and fetched.end > wanted.start:
                    self._store(wanted, fetched)
                else:
                    self._is_stopped = True
                self._end_request(wanted.start)

    def _store(self, wanted: range, fetched: Fetched) -> None:
        self._plan.size.learn(wanted, fetched)
        has_room = sum(ranges._waiting_bytes for ranges in OPEN) + fetched.bytes <= WAITING_BYTES_MAX
        if not has_room and wanted.start != self._next:
            self._give_back(wanted)
            return
        self._waiting[wanted.start] = fetched
        self._waiting_bytes += fetched.bytes
        self._give_back(range(fetched.end, wanted.stop))

    def _end_request(self, start: int) -> None:
        for signal in self._running.pop(start, []):
            signal.set()

    def _give_back(self, rest: range) -> None:
        if rest:
            insort(self._free, rest, key=lambda free: free.start)
