"""Limits the batches of `apply_batch` after one was too large or too slow."""

import math

from ..events.routes import Routes


class BatchSize:
    """The limit outlives a failed catch-up, or each read would fail at the same batch."""

    def __init__(self, events_max: int | None = None) -> None:
        self.events_max = events_max
        self._cause: BaseException | None = None

    def halve(self, events: int, cause: BaseException) -> None:
        """Follows the failure of a batch with this many events."""
        self.events_max = math.ceil(events / 2)
        self._cause = self._cause or cause

    def reset(self) -> BaseException | None:
        """Follows a catch-up that has succeeded. Returns the error that has led to smaller batches, if any."""
        cause, self._cause, self.events_max = self._cause, None, None
        return cause


def warn_about_split(routes: Routes, view_name: str, cause: BaseException) -> None:
    """The tables are right, but the view does much of its work in vain."""
    fact = f"The view {view_name!r} is slow, because apply_batch has failed for a batch whose parts have all succeeded"
    routes.warn_once(f"batches of {view_name}", f"{fact}: {type(cause).__name__}: {cause}")
