"""Lets any thread or task close an iterator, also while another one waits for its next item.

Python refuses to close a generator that is running, and on a quiet stream, a follower always runs. So each public
iterator of the client is one of these classes. Closing it ends its requests and pauses, as closing the client would.
"""

import threading
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from typing import Any, NoReturn, TypeVar

from ..common.runtime import finish
from ..errors import LeatError
from ..http.api import Api, stopped_by

T = TypeVar("T")


class AsyncIteration(AsyncGenerator[T, None]):
    """Unlike a generator, it needs no cleanup, and goes on at the same place after a cancellation."""

    def __init__(self, api: Api, items: AsyncIterator[T]) -> None:
        self._api = api
        self._items = items
        self._stop = threading.Event()

    async def asend(self, value: None) -> T:
        if self._stop.is_set():
            raise StopAsyncIteration
        try:
            with stopped_by(self._stop):
                item = await anext(self._items)
        except LeatError:
            if not self._stop.is_set():
                raise
            raise StopAsyncIteration from None
        if self._stop.is_set():
            raise StopAsyncIteration
        return item

    async def athrow(self, *error: Any) -> NoReturn:
        await self.aclose()
        raise error_of(*error)

    async def aclose(self) -> None:
        await self._api.stop(self._stop)


class Iteration(Generator[T, None, None]):
    """The blocking form of an `AsyncIteration`. Like a generator, it ends with its first error."""

    def __init__(self, items: AsyncGenerator[T, None]) -> None:
        self._items = items
        self._each = each_of(items)

    def send(self, value: None) -> T:
        return next(self._each)

    def throw(self, *error: Any) -> NoReturn:
        self.close()
        raise error_of(*error)

    def close(self) -> None:
        finish(self._items.aclose())


def each_of(items: AsyncIterator[T]) -> Iterator[T]:
    async def next_item() -> T:
        return await anext(items)

    while True:
        try:
            item = finish(next_item())
        except StopAsyncIteration:
            return
        yield item


def error_of(error: Any, instance: Any = None, _traceback: object = None) -> Any:
    """`throw` takes an error, or its class, the error and a traceback."""
    return instance if isinstance(instance, BaseException) else error
