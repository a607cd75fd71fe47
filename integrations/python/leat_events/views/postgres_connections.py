"""Borrows connections of psycopg, limits their waits, and tells their outages from the mistakes in statements."""

import asyncio
import re
import time
from collections.abc import AsyncIterator, Awaitable, Generator
from concurrent.futures import Future
from contextlib import AsyncExitStack, asynccontextmanager
from threading import Thread
from typing import Any

import psycopg
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from ..errors import LeatError
from .database import timed_out

Pool = ConnectionPool[Any] | AsyncConnectionPool[Any]

# The same statement would get these again. That excludes a missing privilege, and the statement of a pooler's other
# client. PgBouncer reports its own errors, such as its timeouts, as 08P01.
LASTING_STATES = re.compile("0A|2[0-4]|25001|25P02|27|2B|2D|2F|34|38|39|3B|3F|42(?!501|P05)|44|54|P0")
# psycopg raises these by itself for the values or the form of a statement. The last one follows another error.
LASTING_CLASSES = (
    psycopg.DataError,
    psycopg.ProgrammingError,
    psycopg.NotSupportedError,
    psycopg.InterfaceError,
    psycopg.errors.PipelineAborted,
)
# A pool that has no connection reports that by itself before this further time has passed.
CHECK_SECONDS = 1


def is_outage(error: BaseException) -> bool:
    if not isinstance(error, psycopg.Error):
        return False
    if error.sqlstate:
        return not LASTING_STATES.match(error.sqlstate)
    return not isinstance(error, LASTING_CLASSES) and not has_too_many_parameters(error)


def has_too_many_parameters(error: BaseException) -> bool:
    """libpq counts them before it sends a statement."""
    is_from_libpq = isinstance(error, psycopg.Error) and not error.sqlstate
    return is_from_libpq and "number of parameters must be between" in str(error)


class Watch:
    """Limits the wait for each answer, and remembers its first outage, which a function of the user could hide.

    psycopg runs each exchange as a generator in `wait`, which resumes it ten times a second while nothing arrives.
    """

    def __init__(self, connection: Any, seconds: float) -> None:
        self.connection = connection
        self.seconds = seconds
        self.outage: Exception | None = None
        self.is_read_only = False
        """Whether the server has refused a write, as the former primary does after a failover."""
        self._wait = connection.wait

    def wait(self, exchange: Generator[Any, Any, Any], *arguments: Any, **options: Any) -> Any:
        return self._wait(self._watched(exchange), *arguments, **options)

    def _watched(self, exchange: Generator[Any, Any, Any]) -> Generator[Any, Any, Any]:
        try:
            began = time.monotonic()
            wanted = next(exchange)
            while True:
                wanted = exchange.send((yield wanted))
                if time.monotonic() - began > self.seconds:
                    # Its pool replaces a connection that is closed.
                    self.connection.pgconn.finish()
                    raise timed_out("an answer of PostgreSQL", self.seconds)
        except StopIteration as end:
            return end.value
        except (psycopg.Error, LeatError) as error:
            if self.outage is None and (isinstance(error, LeatError) or is_outage(error)):
                self.outage = error
            self.is_read_only |= isinstance(error, psycopg.errors.ReadOnlySqlTransaction)
            raise


@asynccontextmanager
async def transaction_of(pool: Pool, timeout: float) -> AsyncIterator[Watch]:
    """Begins a transaction. If the connection turns out to be dead, it tries one other."""
    for is_last in (False, True):
        async with AsyncExitStack() as stack:
            connection = await borrow(pool, timeout)
            stack.push_async_callback(give_back, pool, connection)
            # A prepared statement keeps its types, although its text means another table in another schema or build.
            # Behind a pooler, it would also be missing in the next transaction.
            stack.callback(setattr, connection, "prepare_threshold", connection.prepare_threshold)
            connection.prepare_threshold = None
            watch = Watch(connection, timeout / 2)
            stack.push_async_callback(discard_if_read_only, pool, watch)
            connection.wait = watch.wait
            stack.callback(delattr, connection, "wait")
            try:
                await enter(stack, connection.transaction())
            except (psycopg.Error, LeatError):
                if is_last or not connection.closed:
                    raise
                await drain(pool)
                continue
            yield watch
            return


async def borrow(pool: Pool, timeout: float) -> Any:
    seconds = min(pool.timeout, timeout)
    # The option `check` of a pool sends a statement, and waits for its answer without a limit.
    if getattr(pool, "_check", None) is None:
        return await settled(pool.getconn(seconds))
    try:
        if isinstance(pool, AsyncConnectionPool):
            async with asyncio.timeout(seconds + CHECK_SECONDS):
                return await pool.getconn(seconds)
        return borrow_in_thread(pool, seconds)
    except TimeoutError:
        await drain(pool)
        raise timed_out("the check of a connection", seconds) from None


def borrow_in_thread(pool: ConnectionPool[Any], seconds: float) -> Any:
    future: Future[Any] = Future()

    def run() -> None:
        try:
            future.set_result(pool.getconn(seconds))
        except Exception as error:  # noqa: BLE001 (the caller raises it)
            future.set_exception(error)

    def return_unused(_: object) -> None:
        if future.exception() is None:
            pool.putconn(future.result())

    Thread(target=run, name="leat-events", daemon=True).start()
    try:
        return future.result(seconds + CHECK_SECONDS)
    except BaseException:
        future.add_done_callback(return_unused)
        raise


async def give_back(pool: Pool, connection: Any) -> None:
    await settled(pool.putconn(connection))


async def discard_if_read_only(pool: Pool, watch: Watch) -> None:
    if watch.is_read_only:
        # Its pool replaces a connection that is closed.
        watch.connection.pgconn.finish()
        await drain(pool)


async def drain(pool: Pool) -> None:
    """After a failover, the other idle connections lead to the same server, and each would fail or take a timeout."""
    # psycopg-pool has this method from 3.3 on.
    if hasattr(pool, "drain"):
        await settled(pool.drain())


async def enter(stack: AsyncExitStack, manager: Any) -> Any:
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


async def settled(returned: Any) -> Any:
    return await returned if isinstance(returned, Awaitable) else returned
