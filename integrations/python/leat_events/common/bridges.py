"""Runs the work of either client for a caller that blocks, and for one that awaits.

Only its functions import asyncio, which is slow to import.
"""

import os
import threading
from collections.abc import Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from .runtime import GUARD, Runtime, finish

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

T = TypeVar("T")

# By the id of the process, because a fork lacks the thread.
LOOPS: dict[int, "AbstractEventLoop"] = {}


def run_blocking(runtime: Runtime, work: Coroutine[Any, Any, T]) -> T:
    if not runtime.is_async:
        return finish(work)
    import asyncio

    return asyncio.run_coroutine_threadsafe(work, loop_of_process()).result()


async def run_awaiting(runtime: Runtime, work: Coroutine[Any, Any, T]) -> T:
    if runtime.is_async:
        return await work
    import asyncio

    return await asyncio.to_thread(finish, work)


def loop_of_process() -> "AbstractEventLoop":
    """One loop serves all calls, because connections, also those of reactions, belong to their loop."""
    import asyncio

    if existing := LOOPS.get(os.getpid()):
        return existing
    new = asyncio.new_event_loop()
    with GUARD:
        loop = LOOPS.setdefault(os.getpid(), new)
    if loop is new:
        threading.Thread(target=run_for_good, args=[loop], name="leat-events", daemon=True).start()
    else:
        new.close()
    return loop


def run_for_good(loop: "AbstractEventLoop") -> None:
    while True:
        # These errors of a task also stop its loop, for which other calls wait.
        with suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()
