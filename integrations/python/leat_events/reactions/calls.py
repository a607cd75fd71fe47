"""The lifetime of a handler's call, and the order of overlapping calls."""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from ..common.runtime import GUARD, Background, Runtime
from ..events.routes import log
from .signatures import SIGNATURE_AGE_SECONDS_MAX

# Later calls wait this long for a reaction whose call has ended. One that hangs must not block them for good.
OVERRUN_SECONDS_MAX = 30
# After the end, a reaction has this long to report its own error, or a twentieth of the call if that is less.
GRACE_SECONDS = 0.2
POLL_SECONDS = 0.01


class CallEndedError(Exception):
    """Nobody waits for the answer any more."""


class BusyError(Exception):
    """Another call of the subscription, or a lack of threads, keeps this one from reacting."""


class Call:
    """A call ends when its connection closes, or when only the time for its answer is left."""

    def __init__(self, seconds: float, is_closed: Callable[[], bool] = lambda: False) -> None:
        self.ends_at = time.monotonic() + seconds
        self.is_watched = False
        """Whether a reaction has asked for the end of the call."""
        self._half_over_at = time.monotonic() + seconds / 2
        self._answer_at = self.ends_at + min(GRACE_SECONDS, seconds / 20)
        self._is_closed = is_closed
        self._work: Background[None] | None = None

    @property
    def seconds_left(self) -> float:
        # After the answer, the connection belongs to other requests.
        if time.monotonic() < self.ends_at and self._is_closed():
            self.end()
        return max(0, self.ends_at - time.monotonic())

    @property
    def has_ended(self) -> bool:
        return self.seconds_left == 0

    @property
    def is_half_over(self) -> bool:
        return time.monotonic() >= self._half_over_at

    async def wait_for(self, work: Background[None]) -> None:
        """Returns at the end of the work, or when the answer can wait no longer. The work then goes on."""
        # An event loop does not keep its tasks alive, but `CallOrder` keeps this call.
        self._work = work
        try:
            await work.wait(max(0, self._answer_at - time.monotonic()))
        except BaseException:
            self.end()
            raise
        work.result()

    def end(self) -> None:
        self.ends_at = min(self.ends_at, time.monotonic())

    def raise_if_ended(self) -> None:
        if self.has_ended:
            raise CallEndedError("The time limit of the call has passed, or its connection has closed")


class Sending(NamedTuple):
    """When Leat has signed a call, by its own clock, and how many seconds it has waited from then."""

    signed_at: int
    timeout: float


class CallOrder:
    """Lets the webhook calls of one subscription react one after the other.

    Leat makes one call at a time. Calls overlap when it has given one up, whose reaction may still be running.
    """

    def __init__(self, subscription: str, runtime: Runtime) -> None:
        self._subscription = subscription
        self._runtime = runtime
        # In the order of their arrival.
        self._calls: list[Call] = []
        self._newest_signed_at = -math.inf

    @contextmanager
    def place_of(self, call: Call, sending: Sending) -> Iterator[None]:
        """Keeps later calls behind this one."""
        with GUARD:
            # No signature of that time is valid now, for example because a clock was set back.
            if abs(time.time() - self._newest_signed_at) > SIGNATURE_AGE_SECONDS_MAX:
                self._newest_signed_at = -math.inf
            # A proxy or a cold start can hold a call back until its repeat has come.
            if self._newest_signed_at - sending.signed_at >= sending.timeout:
                raise BusyError("A later call has overtaken this one")
            self._newest_signed_at = max(self._newest_signed_at, sending.signed_at)
            self._calls.append(call)
        try:
            yield
        finally:
            self._remove(call)

    async def wait_for_earlier(self, call: Call) -> None:
        # The answer must reach Leat in time. Without one, Leat would blame the events of this call.
        deadline = time.monotonic() + call.seconds_left / 2
        while not call.has_ended and not self._is_first(call):
            if time.monotonic() >= deadline:
                raise BusyError("A reaction of an earlier call is still running")
            await self._runtime.sleep(POLL_SECONDS)

    def _is_first(self, call: Call) -> bool:
        for earlier in self._calls.copy():
            if earlier is call:
                break
            if not earlier.has_ended or time.monotonic() < earlier.ends_at + OVERRUN_SECONDS_MAX:
                return False
            self._remove(earlier)
            fact = f"A reaction to {self._subscription!r} has not returned after the end of its call"
            log.warning("%s. Later events no longer wait for it. Limit it to the seconds_left of its context", fact)
        return True

    def _remove(self, call: Call) -> None:
        with GUARD:
            self._calls = [other for other in self._calls if other is not call]
