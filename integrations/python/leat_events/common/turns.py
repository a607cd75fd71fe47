"""Lets the calls of one client take turns. A turn only spares work, so no wait is without end."""

import os
import time
from collections import deque
from collections.abc import Iterable
from contextlib import ExitStack

from .runtime import GUARD, Runtime, Signal

# It has the id of the process, because a fork lacks the threads that would pass on a turn.
Key = tuple[int, str]


class Queue:
    """The first call has the turn."""

    def __init__(self) -> None:
        self.calls = deque[Signal]()
        self.held_since = time.monotonic()


class Turns:
    def __init__(self, runtime: Runtime, hold_seconds: float = float("inf")) -> None:
        """A call loses its turn to the next one after `hold_seconds`."""
        self._runtime = runtime
        self._hold_seconds = hold_seconds
        self._queues: dict[Key, Queue] = {}

    async def take(self, names: Iterable[str], held: ExitStack, seconds: float) -> bool:
        """Takes turns until `held` is closed, and goes on without them after `seconds`. Returns whether it waited."""
        deadline = time.monotonic() + seconds
        has_waited = False
        # With one order for all calls, no two can wait for each other.
        for name in sorted(set(names)):
            key = os.getpid(), name
            call = self._runtime.signal()
            with GUARD:
                queue = self._queues.setdefault(key, Queue())
                queue.calls.append(call)
                is_first = len(queue.calls) == 1
            held.callback(self._leave, key, call)
            if not is_first:
                has_waited = True
                await self._wait(key, queue, call, deadline)
        return has_waited

    async def _wait(self, key: Key, queue: Queue, call: Signal, deadline: float) -> None:
        while True:
            with GUARD:
                holder = queue.calls[0] if queue.calls else call
                expiry = queue.held_since + self._hold_seconds
            now = time.monotonic()
            if holder is call:
                return
            if now >= deadline:
                self._leave(key, call)
                return
            if now >= expiry:
                self._leave(key, holder)
            elif await call.wait(min(expiry, deadline) - now):
                return

    def _leave(self, key: Key, call: Signal) -> None:
        """Does nothing if the call has left already, or has lost its turn."""
        with GUARD:
            queue = self._queues.get(key)
            if queue is None or call not in queue.calls:
                return
            had_turn = queue.calls[0] is call
            queue.calls.remove(call)
            if not queue.calls:
                del self._queues[key]
            if not queue.calls or not had_turn:
                return
            queue.held_since = time.monotonic()
            following = queue.calls[0]
        following.set()
