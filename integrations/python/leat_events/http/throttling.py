"""Remembers that Leat or its platform has refused a request of this process for lack of capacity."""

import math
import time

THROTTLED_SECONDS = 60


class Throttling:
    def __init__(self) -> None:
        self._noted_at = -math.inf

    def note(self) -> None:
        self._noted_at = time.monotonic()

    @property
    def is_recent(self) -> bool:
        """Whether a request has got a 429 in the last minute."""
        return 0 <= time.monotonic() - self._noted_at < THROTTLED_SECONDS


THROTTLING = Throttling()
