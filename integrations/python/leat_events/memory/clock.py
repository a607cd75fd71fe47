"""The clock of a store in memory."""

import time
from collections.abc import Iterator
from contextlib import contextmanager


class Clock:
    def __init__(self) -> None:
        self.now_ms = int(time.time() * 1_000)
        """The time up to which events are due."""
        # The time at which Leat would have made the call that is running.
        self._call_ms: int | None = None
        self._last_arrival_ms = 0
        self._last_timestamp = 0

    @property
    def request_ms(self) -> int:
        """The time at which a request arrives. During a call, that is the time of the call."""
        return self._call_ms or self.now_ms

    def stamp(self) -> tuple[int, int]:
        """Dates an append. Returns the time from which its delays count, and its timestamp."""
        self._last_arrival_ms = max(self._last_arrival_ms, self.request_ms)
        # The clock stands still, but the events of two appends must not look like those of one.
        self._last_timestamp = max(self._last_arrival_ms, self._last_timestamp + 1)
        return self._last_arrival_ms, self._last_timestamp

    def reserve_timestamp(self) -> int:
        """Returns a timestamp that no append so far exceeds, and that all later ones will exceed."""
        self._last_timestamp = max(self._last_timestamp, self.request_ms)
        return self._last_timestamp

    @contextmanager
    def during(self, call_ms: int) -> Iterator[None]:
        """Dates the appends of a call to a time that `advance` has passed over."""
        self._call_ms = call_ms
        try:
            yield
        finally:
            self._call_ms = None
