"""Waits with asyncio. That module is slow to import, so only programs that need it import this one."""

import asyncio
from collections.abc import Awaitable, Coroutine, Hashable
from contextlib import suppress
from typing import Any, Generic, TypeVar, cast

from .runtime import Background, Signal

T = TypeVar("T")


def running_loop() -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        fact = "AsyncEventStream and asgi_handler need the event loop of asyncio"
        raise RuntimeError(f"{fact}. With trio, call an EventStream in trio.to_thread.run_sync") from None


class TaskSignal:
    def __init__(self) -> None:
        self._loop = running_loop()
        self._future: asyncio.Future[None] = self._loop.create_future()

    def set(self) -> None:
        # A loop that is closed has nobody who waits.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._set_in_loop)

    async def wait(self, seconds: float | None) -> bool:
        await asyncio.wait([self._future], timeout=seconds)
        return self._future.done()

    def _set_in_loop(self) -> None:
        if not self._future.done():
            self._future.set_result(None)


class InTask(Generic[T]):
    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._loop = running_loop()
        self._task = self._loop.create_task(work)
        self._task.add_done_callback(self._take_error)

    async def wait(self, seconds: float | None) -> None:
        if self._loop is running_loop():
            await asyncio.wait([self._task], timeout=seconds)

    def result(self) -> T | None:
        return self._task.result() if self._task.done() and not self._task.cancelled() else None

    def cancel(self) -> None:
        # A loop that is closed runs no task.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._cancel_in_loop)

    def _cancel_in_loop(self) -> None:
        # A second cancellation would interrupt the closing of the connection.
        if not self._task.cancelling():
            self._task.cancel()

    def _take_error(self, task: "asyncio.Task[T]") -> None:
        """Otherwise, asyncio logs an error that nobody needs."""
        if not task.cancelled():
            task.exception()


class Asyncio:
    """Suspends the task, in whichever loop it runs."""

    is_async = True

    def signal(self) -> Signal:
        return TaskSignal()

    async def sleep(self, seconds: float) -> None:
        running_loop()
        await asyncio.sleep(seconds)

    async def result(self, returned: T | Awaitable[T], what: str) -> T:
        return cast(T, await returned) if isinstance(returned, Awaitable) else returned

    async def race(self, work: Coroutine[Any, Any, T], signal: Signal) -> T | None:
        task = asyncio.create_task(work)
        task.add_done_callback(lambda _: signal.set())
        try:
            await signal.wait(None)
            if task.done():
                return task.result()
        finally:
            task.cancel()
            # No task may outlast its call. This also takes an error that nobody needs any more.
            await asyncio.gather(task, return_exceptions=True)
        return None

    async def beside(self, request: Coroutine[Any, Any, T], work: Awaitable[None]) -> T:
        task = asyncio.create_task(request)
        try:
            await work
            return await task
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def start(self, work: Coroutine[Any, Any, T]) -> Background[T]:
        return InTask(work)

    def scope(self) -> Hashable:
        return running_loop()

    def has_ended(self, scope: Hashable) -> bool:
        return cast(asyncio.AbstractEventLoop, scope).is_closed()
