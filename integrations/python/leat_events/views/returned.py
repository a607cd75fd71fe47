"""Finishes the work that `apply` or `erase` has returned instead of doing it."""

from collections.abc import Awaitable, Coroutine, Iterator

from ..common.checks import is_lazy
from .database import RuleError, Transaction


async def complete(transaction: Transaction, returned: object) -> object:
    """Returns the result of a function, after the awaitables in it. Raises `RuleError` for a generator."""
    result = await transaction.result(returned)
    pending = {id(each): each for each in awaitables_in(result)}
    try:
        for awaitable in pending.values():
            await complete(transaction, awaitable)
    except BaseException:
        # Python would warn about each one that has not begun.
        for awaitable in pending.values():
            if isinstance(awaitable, Coroutine):
                awaitable.close()
        raise
    return result


def awaitables_in(value: object) -> Iterator[Awaitable[object]]:
    if isinstance(value, list | tuple):
        for item in value:
            yield from awaitables_in(item)
    elif isinstance(value, Awaitable):
        yield value
    elif is_lazy(value):
        fact = "A function of the view has returned a generator or another lazy iterator, whose code has not run"
        raise RuleError(f"{fact}. Use a loop or a list, and no yield")
