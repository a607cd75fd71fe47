"""Views in PostgreSQL. This module needs the packages `psycopg` and `psycopg-pool`."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from inspect import iscoroutinefunction
from typing import Any, TypeVar, overload

from psycopg import AsyncConnection, Connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from .common.types import AnyQuery, D, Query, StoredEvent, TypedQuery
from .models.model import From
from .views.definition import BadEvents, Failure, Progress, SetAside, SetAsideEvent, View, ViewStatus
from .views.postgres_connections import Pool
from .views.postgres_driver import PostgresPlace

__all__ = ["Failure", "Progress", "SetAside", "SetAsideEvent", "View", "ViewStatus", "view"]

C = TypeVar("C", bound=Connection[Any])
A = TypeVar("A", bound=AsyncConnection[Any])


@overload
def view(
    name: str,
    *,
    version: int | str,
    query: Query | TypedQuery[D],
    schema: str,
    apply: Callable[[C, StoredEvent[D]], object] | None = None,
    apply_batch: Callable[[C, list[StoredEvent[D]]], object] | None = None,
    erase: Callable[[C, StoredEvent[None]], object] | None = None,
    pool: ConnectionPool[C],
    from_: From = "start",
    bad_events: BadEvents = "stop",
    hash_code: bool = True,
    timeout: timedelta | float | None = None,
    on_progress: Callable[[Progress], object] | None = None,
) -> View[C]: ...


@overload
def view(
    name: str,
    *,
    version: int | str,
    query: Query | TypedQuery[D],
    schema: str,
    apply: Callable[[A, StoredEvent[D]], Awaitable[object]] | None = None,
    apply_batch: Callable[[A, list[StoredEvent[D]]], Awaitable[object]] | None = None,
    erase: Callable[[A, StoredEvent[None]], Awaitable[object]] | None = None,
    pool: AsyncConnectionPool[A],
    from_: From = "start",
    bad_events: BadEvents = "stop",
    hash_code: bool = True,
    timeout: timedelta | float | None = None,
    on_progress: Callable[[Progress], object] | None = None,
) -> View[A]: ...


def view(
    name: str,
    *,
    version: int | str,
    query: AnyQuery,
    schema: str,
    apply: Callable[[Any, StoredEvent[Any]], object] | None = None,
    apply_batch: Callable[[Any, list[StoredEvent[Any]]], object] | None = None,
    erase: Callable[[Any, StoredEvent[None]], object] | None = None,
    pool: Pool,
    from_: From = "start",
    bad_events: BadEvents = "stop",
    hash_code: bool = True,
    timeout: timedelta | float | None = None,
    on_progress: Callable[[Progress], object] | None = None,
) -> View[Any]:
    """Defines tables that follow the events of a query, as `leat_events.sqlite.view` does.

    They are in a schema of their own. `EventStream` needs a `ConnectionPool` and plain functions. `AsyncEventStream`
    needs an `AsyncConnectionPool` and coroutine functions. You open and close the pool. If one of its connections is
    dead or read-only, as after a failover, the view replaces them all, which needs psycopg-pool 3.3.

    `apply_batch` can replace `apply`. It gets 1 to 10,000 events in their order, and the tables must not depend on how
    the events are divided into batches. If it fails, it is called again with smaller batches, until one event is left
    as the bad one. After a timeout, or a statement with too many parameters, the batches stay smaller until a catch-up
    succeeds.

    `timeout` limits each wait for a connection or a statement. A wait for a lock gets half of it, unless the pool sets
    `lock_timeout`, and a statement in `select` gets ten times as much. It cannot interrupt a plain function that hangs
    elsewhere. PostgreSQL then ends its transaction.

    PostgreSQL cannot store a NUL in a text, so `apply` fails at such an event. A write outside the schema of the view
    stops it even with `bad_events="set-aside"`.

    Raises `TypeError` or `ValueError` for a wrong argument. The first read raises `ValueError` if the schema fails,
    creates something in another schema, or has a column of a type such as `public.citext`.
    """
    if not isinstance(pool, ConnectionPool | AsyncConnectionPool):
        fact = f"The pool of the view {name!r} must be a ConnectionPool or AsyncConnectionPool of psycopg_pool"
        raise TypeError(f"{fact}, because its transactions need connections of their own, but is a {type(pool)}")
    if pool.max_size == 1:
        fact = f"The pool of the view {name!r} has one connection, so a caller that holds it would wait for itself"
        raise ValueError(f"{fact}. Give it a max_size of at least 2")
    function = apply or apply_batch
    if function is None or (apply and apply_batch):
        raise TypeError(f"The view {name!r} needs either apply or apply_batch")
    if isinstance(pool, ConnectionPool) and (iscoroutinefunction(function) or iscoroutinefunction(erase)):
        raise TypeError(f"The functions of the view {name!r} are asynchronous, so it needs an AsyncConnectionPool")
    place = PostgresPlace(pool)
    # A server such as Gunicorn can import the program, and thereby open the pool, before it forks.
    place.note_owner()
    return View(
        name,
        version=version,
        query=query,
        schema=schema,
        apply=function,
        erase=erase,
        from_=from_,
        bad_events=bad_events,
        hash_code=hash_code,
        timeout=timeout,
        on_progress=on_progress,
        place=place,
        takes_batches=apply is None,
    )
