"""Refuses calls of a client from the functions of a view, which would wait for themselves or be repeated."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from .database import RuleError

APPLYING = "apply or erase"

# The list is emptied when the function returns, because a task that it has started keeps the context.
RUNNING: ContextVar[list[str]] = ContextVar("leat_view_function")


@contextmanager
def running(function: str) -> Iterator[None]:
    names = [function]
    outer = RUNNING.set(names)
    try:
        yield
    finally:
        names.clear()
        RUNNING.reset(outer)


def check_outside_views(method: str) -> None:
    for function in RUNNING.get([]):
        raise RuleError(f"{method} must not be called within {function} of a view. Call it before or afterwards")


def check_outside_apply(method: str) -> None:
    if APPLYING in RUNNING.get([]):
        fact = f"{method} must not be called within {APPLYING} of a view, which run again with each build"
        raise RuleError(f"{fact}. Call it from a reaction")
