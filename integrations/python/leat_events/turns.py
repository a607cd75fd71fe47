"""Lets the calls of one client take turns."""

import os
import time
from collections import deque
from collections.abc import Iterable
from contextlib import ExitStack

from .runtime import GUARD, Runtime, Signal

# It has the id of the process, because a fork lacks the threads that would pass on a turn.
Key = tuple[int, str]


class Turns:
    """A turn is a hint, not a lock: a call that has waited for too long goes on without it."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        # The first call in a queue has the turn.
        self._queues: dict[Key, deque[Signal]] = {}

    async def take(self, names: Iterable[str], held: ExitStack, seconds: float) -> bool:
        """Takes turns until `held` is closed, and waits up to `seconds` for them. Returns whether it had to wait."""
        deadline = time.monotonic() + seconds
        has_waited = False
        # With one order for all calls, no two can wait for each other.
        for name in sorted(set(names)):
            key = os.getpid(), name
            signal = self._runtime.signal()
            with GUARD:
                queue = self._queues.setdefault(key, deque())
                queue.append(signal)
                is_first = len(queue) == 1
            held.callback(self._leave, key, signal)
            if not is_first:
                has_waited = True
                await signal.wait(max(0, deadline - time.monotonic()))
        return has_waited

    def _leave(self, key: Key, signal: Signal) -> None:
        with GUARD:
            queue = self._queues[key]
            had_turn = queue[0] is signal
            queue.remove(signal)
            following = queue[0] if queue else None
            if following is None:
                del self._queues[key]
        if had_turn and following:
            following.set()
