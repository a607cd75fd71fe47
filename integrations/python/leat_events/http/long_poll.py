"""Fits the wait of a long poll to the timeout of a gateway.

A gateway ends a request that is quiet for too long, with an error status or by closing the connection. That looks like
an outage, so the client sends the same read without a wait, and only the failure of that read counts. If two long polls
in a row are cut off, later ones wait for a shorter time.
"""

import math
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from ..common.runtime import GUARD
from ..errors import LeatError

T = TypeVar("T")

# A response can come this much later than its wait ends. After that, the wait is not the cause of a failure.
LATENCY_SECONDS_MAX = 2
# The rest of a gateway's timeout is left for the latency.
SHARE_OF_TIMEOUT = 0.75
# Time after which the client tries the full wait again. It doubles whenever a gateway cuts that off, too.
FIRST_SHORTENED_SECONDS = 600
# Leat waits for whole seconds. If not even one fits, the client polls at this interval.
POLL_SECONDS = 1
# A gateway may close the connection after its error, and the next request must not take that connection.
RECONNECT_SECONDS = 0.02
CODES_OF_LEAT = ("server_draining", "storage", "unavailable")


class Cut(NamedTuple):
    """A long poll that was cut off."""

    at: float
    held_seconds: float


class WaitLimit:
    """What a client has learned about the time for which its requests may wait."""

    def __init__(self) -> None:
        # The last cut, unless a longer poll has got its response since.
        self._cut: Cut | None = None
        self._wait_seconds = 0
        self._shortened_until = -math.inf
        self._shortened_seconds = FIRST_SHORTENED_SECONDS

    def fit(self, wait_seconds: int) -> int:
        with GUARD:
            return min(self._wait_seconds, wait_seconds) if time.monotonic() < self._shortened_until else wait_seconds

    def note_response(self, began: float) -> None:
        with GUARD:
            if self._cut and time.monotonic() - began >= self._cut.held_seconds:
                self._cut = None
                self._shortened_seconds = FIRST_SHORTENED_SECONDS

    def note_cut(self, began: float, wait_seconds: int) -> None:
        with GUARD:
            earlier = self._cut
            # One restart of a server cuts off all long polls that are under way.
            if earlier and began < earlier.at:
                return
            now = time.monotonic()
            self._cut = Cut(now, min(now - began, wait_seconds))
            if earlier is None:
                return
            timeout = max(earlier.held_seconds, self._cut.held_seconds)
            self._wait_seconds = min(int(SHARE_OF_TIMEOUT * timeout), wait_seconds - 1)
            if now >= self._shortened_until:
                self._shortened_until = now + self._shortened_seconds
                self._shortened_seconds *= 2


class LongPolls:
    """Sends the reads of one client that may wait at Leat."""

    def __init__(self, silent_seconds_max: float) -> None:
        """The client itself gives a request up after `silent_seconds_max`."""
        self._silent_seconds_max = silent_seconds_max
        self._limit = WaitLimit()
        # Whether the last read has failed. A wait would then hide the end of the outage.
        self._is_failing = False

    async def attempt(
        self, wanted_seconds: int, send: Callable[[int | None], Awaitable[T]], pause: Callable[[float], Awaitable[None]]
    ) -> T:
        """`send` gets the wait, and sends the request once."""
        wait_seconds = self._limit.fit(wanted_seconds)
        if self._is_failing:
            return await self._outcome_of(send(None))
        if wait_seconds == 0:
            await pause(POLL_SECONDS)
            return await self._outcome_of(send(None))
        began = time.monotonic()
        try:
            result = await self._outcome_of(send(wait_seconds))
        except LeatError as error:
            if not may_be_from_gateway(error):
                raise
            self._limit.note_cut(began, wait_seconds)
            if time.monotonic() - began >= min(wait_seconds + LATENCY_SECONDS_MAX, self._silent_seconds_max):
                raise
        else:
            self._limit.note_response(began)
            return result
        await pause(RECONNECT_SECONDS)
        return await self._outcome_of(send(None))

    async def _outcome_of(self, request: Awaitable[T]) -> T:
        try:
            result = await request
        except LeatError as error:
            self._is_failing = may_be_from_gateway(error)
            raise
        self._is_failing = False
        return result


def may_be_from_gateway(error: LeatError) -> bool:
    """Gateways report their timeout with many statuses, such as 408, 499, 504, 524 or 599."""
    if error.status is None:
        return error.code == "no_answer"
    return error.status == 408 or (error.status >= 499 and error.code not in CODES_OF_LEAT)
