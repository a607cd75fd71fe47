"""A program with views in PostgreSQL, whose types `.ci/lint` checks. Nothing runs it."""

from typing import Any, assert_type

from psycopg import AsyncConnection, Connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from leat_events import AsyncEventStream, EventStream, StoredEvent
from leat_events.postgres import view


def insert(db: Connection, event: StoredEvent) -> None:
    db.execute("INSERT INTO seats VALUES (%s)", [event.data])


async def insert_async(db: AsyncConnection, event: StoredEvent) -> None:
    await db.execute("INSERT INTO seats VALUES (%s)", [event.data])


def insert_all(db: Connection, events: list[StoredEvent]) -> None:
    db.execute("INSERT INTO seats SELECT unnest(%s)", [[event.data for event in events]])


async def count(db: AsyncConnection) -> int:
    return (await db.execute("TABLE seats")).rowcount


def blocking(stream: EventStream, pool: ConnectionPool) -> None:
    seats = view("seats", version=1, query=[], schema="", apply=insert, pool=pool)
    assert_type(stream.select(seats, lambda db: db.execute("TABLE seats").fetchall()), list[tuple[Any, ...]])
    assert_type(stream.view_status(seats).set_aside.events[0].position, int)
    view("seats", version=1, query=[], schema="", apply=insert, pool=pool, bad_events="skip")  # type: ignore[call-overload]
    stream.publish_view(view("seats", version=1, query=[], schema="", apply_batch=insert_all, pool=pool), "reports")
    stream.select(seats, count)  # type: ignore[arg-type, unused-coroutine]


async def with_asyncio(stream: AsyncEventStream, pool: AsyncConnectionPool) -> None:
    seats = view("seats", version=1, query=[], schema="", apply=insert_async, pool=pool)
    assert_type(await stream.select(seats, count), int)
