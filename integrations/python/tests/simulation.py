"""Simulated time for both clients, so that a seed repeats a run exactly."""

import asyncio
import math
import random
import selectors
import threading
from contextlib import suppress
from queue import SimpleQueue
from unittest.mock import patch

from leat_events.common.runtime import CANCEL_SECONDS_MAX
from leat_events.http.throttling import THROTTLING

# In a thread of `in_lockstep`, the queues that lead to the loop and back.
bridge = threading.local()


class Clock(selectors.DefaultSelector):
    """Moves the time forward instead of waiting."""

    now = 0.0

    def select(self, timeout=None):
        assert timeout is not None, "all calls wait for ever"
        # The loop ends a very short wait at once, so a caller that waits for the rest would spin without this step.
        self.now += timeout + 1e-6
        return []


def simulate(main, seed):
    clock = Clock()
    with (
        patch("time.monotonic", lambda: clock.now),
        patch("leat_events.http.api.random", random.Random(seed)),
        patch("leat_events.common.runtime.ThreadSignal", LockstepSignal),
        patch("leat_events.common.runtime.InThread", lambda work, _: LockstepWork(runner.get_loop(), work)),
        patch.object(THROTTLING, "_noted_at", -math.inf),
        asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(clock)) as runner,
    ):
        runner.run(main)


async def in_lockstep(function):
    """Runs a blocking function in a thread. The loop stands still, except while that thread is in `wait_for`.

    A cancellation reaches the thread as an exception, as a `KeyboardInterrupt` or the timeout of gevent would.
    """
    to_loop = SimpleQueue()
    to_thread = SimpleQueue()

    def run():
        bridge.queues = to_loop, to_thread
        try:
            to_loop.put((None, function(), None))
        except BaseException as error:  # noqa: BLE001 (the task raises it)
            to_loop.put((None, None, error))

    threading.Thread(target=run, daemon=True).start()
    while True:
        awaitable, result, error = to_loop.get()
        if error:
            raise error
        if awaitable is None:
            return result
        try:
            to_thread.put((await awaitable, None))
        except BaseException as error:  # noqa: BLE001 (the thread raises it)
            to_thread.put((None, error))


async def wait_for(awaitable):
    """Awaits in the loop, and blocks in a thread of `in_lockstep`."""
    if not hasattr(bridge, "queues"):
        return await awaitable
    to_loop, to_thread = bridge.queues
    to_loop.put((awaitable, None, None))
    result, error = to_thread.get()
    if error:
        raise error
    return result


class LockstepWork:
    """Runs the work of a further thread as a task. Like a thread, it cannot be interrupted."""

    def __init__(self, loop, work):
        self._task = loop.create_task(work)
        self._seconds_max = None
        self.result = self._task.result

    async def wait(self, seconds):
        await wait_for(asyncio.wait([self._task], timeout=self._seconds_max or seconds))

    def cancel(self):
        self._seconds_max = CANCEL_SECONDS_MAX


class LockstepSignal:
    def __init__(self):
        self._event = asyncio.Event()
        self.set = self._event.set

    async def wait(self, seconds):
        return await wait_for(self._wait(seconds))

    async def _wait(self, seconds):
        with suppress(TimeoutError):
            await asyncio.wait_for(self._event.wait(), seconds)
        return self._event.is_set()
