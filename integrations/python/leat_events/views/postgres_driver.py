"""Keeps the tables of each view in a schema of PostgreSQL, with a blocking or an asynchronous pool."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row
from psycopg_pool import AsyncConnectionPool, ConnectionPool, PoolClosed

from .database import ENDED_TRANSACTION, Client, Database, Mode, OutdatedError, Row, Transaction
from .definition import hash_of

T = TypeVar("T")
Pool = ConnectionPool[Any] | AsyncConnectionPool[Any]

IDLE_MS_MAX = 3_600_000
# A backup holds its locks for hours.
CLEANUP_WAIT_MS = 1_000
# While the user's functions run, this table breaks its constraint, so that their COMMIT fails.
GUARD_TABLE = "CREATE TABLE leat_guard (one INTEGER CONSTRAINT leat_forbids_commit UNIQUE INITIALLY DEFERRED)"
SELECT_NAMES = "SELECT nspname FROM pg_namespace WHERE starts_with(nspname, 'leat_') AND pg_has_role(nspowner, 'USAGE')"
SELECT_TABLES = """
SELECT relname, quote_ident(relname) FROM pg_class WHERE relnamespace = current_schema()::regnamespace AND relkind = 'r'
"""
# psycopg counts these as no operational errors. The second one follows a failover.
OUTAGES = (psycopg.errors.IdleInTransactionSessionTimeout, psycopg.errors.ReadOnlySqlTransaction)
# These operational errors do not pass by themselves. The first is for a row that is too large for its index.
LASTING = (psycopg.errors.ProgramLimitExceeded, PoolClosed)

# The process in which each pool was first seen open.
OWNERS: WeakKeyDictionary[Pool, int] = WeakKeyDictionary()


class PostgresPlace(NamedTuple):
    pool: Pool

    def note_owner(self) -> None:
        if not self.pool.closed:
            OWNERS.setdefault(self.pool, os.getpid())

    def open(self, client: Client) -> Database:
        if client.is_async != isinstance(self.pool, AsyncConnectionPool):
            rule = "EventStream needs a ConnectionPool, and AsyncEventStream an AsyncConnectionPool"
            raise TypeError(f"{rule}, but the view has a {type(self.pool).__name__}")
        self.note_owner()
        if OWNERS.get(self.pool, os.getpid()) != os.getpid():
            fact = "The pool of this view has the connections of the process from which this one was forked"
            raise RuntimeError(f"{fact}. Open the pool, and use the view, only after the fork")
        return PostgresDatabase(self.pool, client.timeout)


class PostgresDatabase:
    copier = None

    def __init__(self, pool: Pool, timeout: float) -> None:
        self._pool = pool
        self._timeout = timeout

    async def run(self, name: str, mode: Mode, work: Callable[[Transaction], Awaitable[T]]) -> T:
        async with AsyncExitStack() as stack:
            connection = await enter(stack, self._pool.connection())
            # A prepared statement keeps its types, although its text means another table in another schema.
            stack.callback(setattr, connection, "prepare_threshold", connection.prepare_threshold)
            connection.prepare_threshold = None
            await enter(stack, connection.transaction())
            transaction = PostgresTransaction(connection, name, mode)
            await transaction.begin(self._timeout)
            try:
                return await work(transaction)
            except psycopg.errors.InsufficientPrivilege as error:
                if mode != "read":
                    error.add_note(f"The role of the pool must own the schema {name}, or be allowed to create it")
                raise

    async def names(self) -> list[str]:
        rows = await self.run("pg_catalog", "read", lambda transaction: transaction.sql(SELECT_NAMES))
        return [name for (name,) in rows]

    async def scrub(self, name: str, waited_seconds: float) -> bool:
        """Only `VACUUM FULL` would remove old rows from the files, and that is left to the operator."""
        return True

    async def remove(self, name: str) -> None:
        """The schema was dropped with its tables."""

    @asynccontextmanager
    async def throwaway(self, name: str) -> AsyncIterator[Database]:
        try:
            yield self
        finally:
            await self.run(name, "write", lambda transaction: transaction.drop())

    def is_outage(self, error: Exception) -> bool:
        return isinstance(error, (psycopg.OperationalError, *OUTAGES)) and not isinstance(error, LASTING)


class PostgresTransaction:
    def __init__(self, connection: Any, schema: str, mode: Mode) -> None:
        self._connection = connection
        self._schema = schema
        self._mode = mode
        self._is_async = isinstance(connection, psycopg.AsyncConnection)

    async def begin(self, timeout: float) -> None:
        # With `public` in the path, a missing table would silently be the application's table of the same name.
        path = f"SET LOCAL search_path TO {self._schema}, pg_temp"
        if self._mode == "read":
            await self._execute(f"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY; {path}")
            return
        # Without the lock, two processes that create or drop the schema would fail each other.
        lock = f"SELECT pg_advisory_xact_lock({int(hash_of(self._schema)[:15], 16)})"
        # A process that is frozen or cut off must lose its locks before the others stop waiting for them.
        idle_ms = min(int(timeout * 1_000), IDLE_MS_MAX)
        wait_ms = CLEANUP_WAIT_MS if self._mode == "cleanup" else 2 * idle_ms
        limits = f"SET LOCAL idle_in_transaction_session_timeout = {idle_ms}; SET LOCAL lock_timeout = {wait_ms}"
        await self._execute(f"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {path}; {limits}; {lock}")

    async def sql(self, statement: str, *parameters: object) -> list[Row]:
        try:
            return await self._execute(statement.replace("?", "%s"), *parameters)
        except psycopg.errors.UndefinedTable:
            if "leat_view" in statement:
                raise OutdatedError from None
            raise

    async def has_tables(self) -> bool:
        if not await self.sql("SELECT 1 FROM pg_tables WHERE schemaname = ? AND tablename = 'leat_view'", self._schema):
            return False
        # The search path silently skips a schema that the role may not use. The full name makes that an error.
        return bool(await self._execute(f"SELECT 1 FROM {self._schema}.leat_view"))

    async def create(self, script: str) -> None:
        if not await self.sql("SELECT 1 FROM pg_namespace WHERE nspname = ?", self._schema):
            await self._execute(f"CREATE SCHEMA {self._schema}; {GUARD_TABLE}")
        await self._execute(script)

    async def drop(self) -> None:
        # Reads lock our table first, too. In another order, they could deadlock with this.
        await self._execute(f"DROP TABLE IF EXISTS leat_view; DROP SCHEMA IF EXISTS {self._schema} CASCADE")

    @asynccontextmanager
    async def lend(self) -> AsyncIterator["Lent"]:
        if self._mode == "write":
            await self._execute("INSERT INTO leat_guard VALUES (1), (1)")
        lent = Lent(self._connection)
        try:
            yield lent
        except Exception as error:
            for found in (error, error.__cause__):
                if isinstance(found, psycopg.Error) and found.diag.constraint_name == "leat_forbids_commit":
                    found.args = (ENDED_TRANSACTION,)
            raise
        finally:
            lent.take_back()
        if self._mode == "write" and not await self._execute(f"DELETE FROM {self._schema}.leat_guard RETURNING 1"):
            raise RuntimeError(ENDED_TRANSACTION)

    async def result(self, returned: object) -> Any:
        if isinstance(returned, Awaitable) != self._is_async:
            if isinstance(returned, Coroutine):
                returned.close()
            # A plain function cannot await its statements, which would silently do nothing.
            raise TypeError("The functions of a view must be asynchronous if its pool is, and otherwise plain")
        result = await returned if isinstance(returned, Awaitable) else returned
        status = self._connection.pgconn.transaction_status
        if status == TransactionStatus.INERROR:
            raise RuntimeError("A function of the view has caught an error of PostgreSQL outside `db.transaction()`")
        if status != TransactionStatus.INTRANS:
            raise RuntimeError(ENDED_TRANSACTION)
        return result

    async def dump(self) -> dict[str, list[str]]:
        tables = {}
        for name, quoted in await self._execute(SELECT_TABLES):
            rows = await self._execute(f"SELECT ROW(leat_row.*)::text FROM {quoted} leat_row")
            tables[name] = [text for (text,) in rows]
        return tables

    async def _execute(self, statement: str, *parameters: object) -> list[Row]:
        """The pool can have other kinds of cursors and rows."""
        kind: Any = psycopg.AsyncCursor if self._is_async else psycopg.Cursor
        cursor = kind(self._connection, row_factory=tuple_row)
        await settled(cursor.execute(statement, parameters or None))
        return list(await settled(cursor.fetchall())) if cursor.description else []


class Lent:
    """Stands in for a connection until that goes back to its pool."""

    def __init__(self, connection: object) -> None:
        vars(self)["_connection"] = connection

    def take_back(self) -> None:
        vars(self)["_connection"] = None

    def __getattr__(self, name: str) -> Any:
        if self._connection is None:
            raise RuntimeError("db was used after the function that got it has returned. Fetch all rows within it")
        return getattr(self._connection, name)

    def __setattr__(self, name: str, value: object) -> None:
        raise AttributeError(f"Setting db.{name} would change a connection of the pool. Use db.cursor(...) instead")


async def enter(stack: AsyncExitStack, manager: Any) -> Any:
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


async def settled(returned: Any) -> Any:
    return await returned if isinstance(returned, Awaitable) else returned
