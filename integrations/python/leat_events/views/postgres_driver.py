"""Keeps the tables of each view in a schema of PostgreSQL, with a blocking or an asynchronous pool."""

import asyncio
import os
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine
from contextlib import asynccontextmanager
from datetime import timedelta
from itertools import count
from typing import Any, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row
from psycopg_pool import AsyncConnectionPool, PoolClosed

from ..errors import LeatError
from .database import (
    ENDED_TRANSACTION,
    NEEDLESS,
    READS,
    AwaitError,
    Client,
    Database,
    Mode,
    OutdatedError,
    Overload,
    Publication,
    Publications,
    Publisher,
    Row,
    RuleError,
    Transaction,
    causes_of,
    timed_out,
)
from .definition import hash_of
from .postgres_catalog import SELECT_CREATED_OUTSIDE, SELECT_FOREIGN_STRINGS, SELECT_WRITTEN_OUTSIDE, quoted
from .postgres_connections import Pool, Watch, has_too_many_parameters, is_outage, settled, transaction_of
from .postgres_dependents import Dependents, retired_schemas
from .postgres_locks import FIRST_WAIT_MS, LockAttempts, locked_out
from .postgres_publications import PostgresPublications, checked_publication, is_published_sql
from .postgres_publications_sql import DETACHED_NAMES, NAMES_OF_VIEW

T = TypeVar("T")

# PostgreSQL takes no longer limit.
LIMIT_MS_MAX = 2**31 - 1
# A report may take this many times the timeout of its view.
READ_TIMEOUTS = 10
# PostgreSQL gives up a lock before the client gives up the connection.
LOCK_TIMEOUTS = 0.5
# A backup holds its locks for hours.
CLEANUP_WAIT_MS = 1_000
# Reports lock published tables in any order, so a change of those can lose a deadlock. It gets this many retries.
DEADLOCKS_MAX = 3
# While the user's functions run, this table breaks its constraint, so that their COMMIT fails.
GUARD_TABLE = "CREATE TABLE leat_guard (one INTEGER CONSTRAINT leat_forbids_commit UNIQUE INITIALLY DEFERRED)"
SELECT_NAMES = "SELECT nspname FROM pg_namespace WHERE starts_with(nspname, ?)"
SELECT_OWN_NAMES = f"{SELECT_NAMES} AND pg_has_role(nspowner, 'USAGE')"
SELECT_TABLES = """
SELECT relname, quote_ident(relname) FROM pg_class WHERE relnamespace = current_schema()::regnamespace AND relkind = 'r'
"""
OUTSIDE = "A view must keep everything in its own schema, because erasures and new builds reach no other"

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
        return PostgresDatabase(self.pool, client)


class PostgresDatabase:
    copier = None

    def __init__(self, pool: Pool, client: Client) -> None:
        self._pool = pool
        self._timeout = client.timeout
        self._warn = client.warn

    @property
    def publisher(self) -> Publisher:
        return self

    async def run(self, name: str, mode: Mode, work: Callable[["PostgresTransaction"], Awaitable[T]]) -> T:
        """Unless it has run code of the user, a transaction begins again after a lock or a missing replica identity."""
        attempts = LockAttempts()
        deadlocks = count()
        has_set_identity = False
        while True:
            transaction = None
            try:
                async with transaction_of(self._pool, self._timeout) as watch:
                    transaction = PostgresTransaction(watch, name, mode, self._timeout, attempts)
                    await transaction.begin()
                    result = await work(transaction)
            except psycopg.errors.InsufficientPrivilege as error:
                if transaction and mode not in READS and not transaction.has_lent:
                    error.add_note(f"The role of the pool must own the schema {name}, or be allowed to create it")
                raise
            except psycopg.errors.DeadlockDetected:
                if not transaction or transaction.has_lent or next(deadlocks) == DEADLOCKS_MAX:
                    raise
            except psycopg.errors.ObjectNotInPrerequisiteState as error:
                if not transaction or has_set_identity or not lacks_replica_identity(error):
                    raise
                has_set_identity = True
                await self.run(
                    name, "brief" if mode == "brief" else "publish", PostgresTransaction.set_replica_identity
                )
                if transaction.has_lent:
                    raise
            except (psycopg.errors.LockNotAvailable, psycopg.errors.QueryCanceled) as error:
                if mode == "brief":
                    raise locked_out() from error
                if not transaction or transaction.has_lent or not attempts.has_begun:
                    raise
                await self._pause_or_give_up(attempts, error)
            else:
                if transaction.warning:
                    self._warn(transaction.warning)
                return result

    async def _pause_or_give_up(self, attempts: LockAttempts, cause: Exception) -> None:
        seconds = attempts.next_pause()
        if seconds is None:
            raise await self.run("pg_catalog", "read", lambda other: attempts.failure(other.texts)) from cause
        sleep = asyncio.sleep if isinstance(self._pool, AsyncConnectionPool) else time.sleep
        await settled(sleep(seconds))

    def is_published_sql(self, view_id: str) -> str:
        return is_published_sql(view_id)

    def checked(self, name: str, max_age: timedelta | float | None) -> Publication:
        return checked_publication(name, max_age)

    async def run_publishing(
        self, name: str, mode: Mode, work: Callable[[Transaction, Publications], Awaitable[T]]
    ) -> T:
        return await self.run(name, mode, lambda transaction: work(transaction, transaction.publications))

    async def check_dependents(
        self, name: str, *, prefix: str, owner: str, view_id: str, listed: Collection[str]
    ) -> list[str]:
        retired = await self.run(name, "read", lambda transaction: retired_schemas(transaction.texts, prefix, owner))
        for schema in retired:
            await self.run(schema, "write", lambda transaction: transaction.dependents.clear_retired())
        published = await self.run(name, "read", lambda transaction: transaction.texts(NAMES_OF_VIEW, view_id))
        copies = []
        for schema in [name, *retired, *published]:
            copies += await self.run(schema, "read", lambda transaction: transaction.dependents.unlisted_copies(listed))
        if copies:
            fact = f"These materialized views can keep its former rows: {', '.join(dict.fromkeys(copies))}"
            raise RuntimeError(f"{fact}. List them in materialized_views, and refresh them after each erasure")
        detached = await self.run(name, "read", lambda transaction: transaction.texts(DETACHED_NAMES, view_id))
        return [f"the schema {schema} fails all queries until its version is read or published" for schema in detached]

    async def names(self, prefix: str) -> list[str]:
        return await self._select_names(SELECT_OWN_NAMES, prefix)

    async def all_names(self, prefix: str) -> list[str]:
        return await self._select_names(SELECT_NAMES, prefix)

    async def _select_names(self, statement: str, prefix: str) -> list[str]:
        rows = await self.run("pg_catalog", "glance", lambda transaction: transaction.sql(statement, prefix))
        return [name for (name,) in rows]

    def place_of(self, name: str) -> dict[str, str]:
        return {"schema": name}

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

    def is_outage(self, error: BaseException) -> bool:
        return is_outage(error)

    def overload_of(self, error: BaseException) -> Overload | None:
        for cause in causes_of(error):
            if isinstance(cause, psycopg.errors.QueryCanceled) or has_too_many_parameters(cause):
                return "refused"
            is_timeout = isinstance(cause, LeatError) and cause.code == "timed_out"
            if is_timeout or isinstance(cause, psycopg.errors.IdleInTransactionSessionTimeout):
                return "abandoned"
        return None

    def is_unusable(self, error: BaseException) -> bool:
        # `run` adds the note.
        lacks_schema = isinstance(error, psycopg.errors.InsufficientPrivilege) and hasattr(error, "__notes__")
        return lacks_schema or isinstance(error, PoolClosed)


class PostgresTransaction:
    def __init__(self, watch: Watch, schema: str, mode: Mode, timeout: float, attempts: LockAttempts) -> None:
        self._watch = watch
        self._connection = watch.connection
        self._schema = schema
        self._mode = mode
        self._timeout = timeout
        self._attempts = attempts
        self._is_read = mode in READS
        self._is_async = isinstance(watch.connection, psycopg.AsyncConnection)
        self._time_limit: asyncio.Timeout | None = None
        # Dropping the schema also changes its published SQL views, and the tables of others that refer to it.
        self._changed_by_drop: list[Row] = []
        self.has_lent = False
        self.warning: str | None = None
        """What to tell the user if the transaction commits."""
        self.publications = PostgresPublications(self.texts, schema, attempts)
        self.dependents = Dependents(self.texts, schema)

    async def begin(self) -> None:
        seconds = self._timeout * READ_TIMEOUTS if self._mode == "read" else self._timeout
        statements = [
            f"SET TRANSACTION ISOLATION LEVEL {'REPEATABLE READ, READ ONLY' if self._is_read else 'READ COMMITTED'}",
            # With `public` in the path, a missing table would silently be the application's table of the same name.
            f"SET LOCAL search_path TO {quoted(self._schema)}, pg_temp",
            # A process that is frozen or cut off must lose its locks, also in a statement that it has given up.
            f"SET LOCAL idle_in_transaction_session_timeout = {limit_ms(seconds)}",
            unless_set("statement_timeout", seconds + 1),
            self._lock_timeout(),
        ]
        if self._mode in ("write", "cleanup"):
            # Without the lock, two processes that create or drop the schema would fail each other.
            statements.append(f"SELECT pg_advisory_xact_lock({int(hash_of(self._schema)[:15], 16)})")
        self._watch.seconds = self._timeout
        await self._execute("; ".join(statements))

    async def set_replica_identity(self) -> None:
        """Tables from 0.3.0 lack it. They get it only when they need it, because that waits for reports."""
        await self._attempts.begin(self.texts, [self._schema])
        await self.dependents.set_replica_identity()

    async def sql(self, statement: str, *parameters: object) -> list[Row]:
        try:
            return await self._execute(statement.replace("?", "%s"), *parameters)
        except psycopg.errors.UndefinedTable:
            if "leat_view" in statement:
                raise OutdatedError from None
            raise

    async def texts(self, statement: str, *values: str) -> list[str]:
        parameters = [values[int(number) - 1] for number in re.findall(r"\$(\d)\b", statement)] if values else []
        if values:
            statement = re.sub(r"\$\d\b", "%s::text", statement.replace("%", "%%"))
        return [str(text) for (text,) in await self._execute(statement, *parameters)]

    async def has_tables(self) -> bool:
        if not await self.sql("SELECT 1 FROM pg_tables WHERE schemaname = ? AND tablename = 'leat_view'", self._schema):
            return False
        # The search path silently skips a schema that the role may not use. The full name makes that an error.
        return bool(await self._execute(f"SELECT 1 FROM {quoted(self._schema)}.leat_view"))

    async def create(self, script: str) -> None:
        if await self.sql("SELECT 1 FROM pg_namespace WHERE nspname = ?", self._schema):
            await self._execute(script)
            return
        await self._execute(f"CREATE SCHEMA {quoted(self._schema)}; {GUARD_TABLE}; {script}")
        await self.dependents.set_replica_identity()
        await self.publications.prepare()

    async def finish_schema(self) -> None:
        for (name,) in await self.sql(SELECT_CREATED_OUTSIDE, self._schema):
            raise RuleError(f"{OUTSIDE}, but it creates the {name}. Leave out that schema")
        for column, kind in await self.sql(SELECT_FOREIGN_STRINGS, self._schema):
            fact = f"The column {column} has the type {kind}, whose operators are not in the search path of a view"
            remedy = "Use text with lower(), or create the extension with SCHEMA pg_catalog"
            raise RuleError(f"{fact}, so PostgreSQL would compare it as text. {remedy}")
        await self.dependents.list_own()

    async def drop(self) -> None:
        await self.publications.detach()
        self.warning = await self.dependents.drop_or_retire()
        self._changed_by_drop = await self.sql(SELECT_WRITTEN_OUTSIDE, self._schema)

    @asynccontextmanager
    async def lend(self) -> AsyncIterator["Lent"]:
        self.has_lent = True
        lent = Lent(self._connection)
        try:
            if self._is_read:
                self._watch.seconds = self._timeout * READ_TIMEOUTS
                yield lent
                return
            await self._execute("INSERT INTO leat_guard VALUES (1), (1)")
            async with self._limiting_functions():
                yield lent
        finally:
            lent.take_back()
        if not await self._execute(f"DELETE FROM {quoted(self._schema)}.leat_guard RETURNING 1"):
            raise RuleError(ENDED_TRANSACTION)
        for row in await self.sql(SELECT_WRITTEN_OUTSIDE, self._schema):
            if row not in self._changed_by_drop:
                raise RuleError(f"{OUTSIDE}, but it creates, changes or refers to {row[0]}. Leave out that schema")
        await self.dependents.extend_list()

    async def result(self, returned: object) -> Any:
        # As from `[db.execute(…) for event in events]`, whose items the caller awaits.
        is_list = isinstance(returned, list) and all(isinstance(item, Awaitable) for item in returned)
        if isinstance(returned, Awaitable) != self._is_async and (self._is_read or not is_list):
            if isinstance(returned, Coroutine):
                returned.close()
            # A plain function cannot await its statements, which would silently do nothing.
            raise AwaitError("The functions of a view must be asynchronous if its pool is, and otherwise plain")
        self._extend_time_limit()
        result = await returned if isinstance(returned, Awaitable) else returned
        if self._watch.outage and not self._is_read:
            raise self._watch.outage
        status = self._connection.pgconn.transaction_status
        if status == TransactionStatus.INERROR:
            raise RuntimeError("A function of the view has caught an error of PostgreSQL outside `db.transaction()`")
        if status != TransactionStatus.INTRANS:
            raise self._watch.outage or RuleError(ENDED_TRANSACTION)
        return result

    def diagnose(self, error: Exception) -> Exception:
        if self._watch.outage and not self._is_read:
            return self._watch.outage
        return RuleError(ENDED_TRANSACTION) if any(map(is_refused_end, causes_of(error))) else error

    async def dump(self) -> dict[str, list[str]]:
        self._watch.seconds = self._timeout * READ_TIMEOUTS
        tables = {}
        for name, table in await self._execute(SELECT_TABLES):
            rows = await self._execute(f"SELECT ROW(leat_row.*)::text FROM {table} leat_row")
            tables[name] = [text for (text,) in rows]
        return tables

    def _lock_timeout(self) -> str:
        if self._mode == "brief":
            return f"SET LOCAL lock_timeout = {FIRST_WAIT_MS}"
        if self._mode in NEEDLESS:
            return f"SET LOCAL lock_timeout = {CLEANUP_WAIT_MS}"
        return unless_set("lock_timeout", self._timeout * LOCK_TIMEOUTS)

    @asynccontextmanager
    async def _limiting_functions(self) -> AsyncIterator[None]:
        """Nothing can interrupt a plain function."""
        if not self._is_async:
            yield
            return
        limit = self._time_limit = asyncio.timeout(None)
        try:
            async with limit:
                yield
        except TimeoutError:
            if limit.expired():
                raise timed_out("apply or erase", self._timeout) from None
            raise

    def _extend_time_limit(self) -> None:
        """Gives the next function the whole timeout. A new timer for each event would slow a build down."""
        if self._time_limit:
            deadline = asyncio.get_running_loop().time() + self._timeout
            if (self._time_limit.when() or 0) < deadline:
                self._time_limit.reschedule(deadline + self._timeout / 10)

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


def limit_ms(seconds: float) -> int:
    return max(1, min(round(seconds * 1_000), LIMIT_MS_MAX))


def unless_set(setting: str, seconds: float) -> str:
    return f"SELECT set_config('{setting}', '{limit_ms(seconds)}', true) WHERE current_setting('{setting}') = '0'"


def lacks_replica_identity(error: psycopg.Error) -> bool:
    """The message is in the language of the server, so only the name of the table can be recognised."""
    return bool(re.search(r"\bleat_(view|caught_up|guard)\b", error.diag.message_primary or ""))


def is_refused_end(error: BaseException) -> bool:
    """The guard fails a COMMIT, and psycopg refuses its own methods."""
    if not isinstance(error, psycopg.Error):
        return False
    is_method = error.sqlstate is None and "forbidden within a Transaction" in str(error)
    return is_method or error.diag.constraint_name == "leat_forbids_commit"
