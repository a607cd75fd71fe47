"""How a follower goes on at the end of the stream."""

import math
import time
from datetime import timedelta

from ..common.checks import milliseconds
from ..http.api import Api

INTERVAL_MS_MAX = 86_400_000


class Pace:
    """With an interval, the follower pauses between its requests. Otherwise, each of them waits at Leat."""

    def __init__(self, api: Api, interval: timedelta | float | None) -> None:
        interval_ms = 0 if interval is None else milliseconds(interval, "interval")
        if interval is not None and not 1 <= interval_ms <= INTERVAL_MS_MAX:
            raise ValueError(f"interval must be from a millisecond to a day, but is {interval!r}")
        self.interval = interval_ms / 1_000
        self.wait_seconds = api.wait_seconds if interval is None else None
        self._api = api
        self._due_at = -math.inf
        self._handled_refreshes = api.refreshes

    def begin_pause(self, seconds: float) -> None:
        self._due_at = time.monotonic() + seconds

    async def finish_pause(self) -> None:
        """A call that was cancelled leaves only the rest of the pause to the next one.

        A refresh since the previous pause ends this one, because the request between them may have missed the write.
        """
        await self._api.pause_follower(self._due_at - time.monotonic(), self._handled_refreshes)
        self._handled_refreshes = self._api.refreshes
        self._due_at = -math.inf
