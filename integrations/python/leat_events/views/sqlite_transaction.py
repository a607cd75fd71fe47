"""One transaction on a file of SQLite."""

import sqlite3
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from .database import ENDED_TRANSACTION, AwaitError, OutdatedError, Row, RuleError, causes_of
from .sqlite_errors import Watched, primary_code
from .sqlite_schema import SELECT_SCHEMA, keep_rowids, quoted, search_indexes, words_in

SELECT_TABLES = "SELECT type, name FROM pragma_table_list WHERE schema = 'main' AND name NOT GLOB 'sqlite_*'"
COMMITTING = f"{ENDED_TRANSACTION}. That excludes commit, rollback, executescript and `with db:`"
OUTSIDE = "A view must keep all its tables in its own file, because erasures and new builds reach no other"


class SqliteTransaction:
    def __init__(self, db: Watched, *, is_read: bool) -> None:
        self._db = db
        self._is_read = is_read
        self._refusal = ""

    async def sql(self, statement: str, *parameters: object) -> list[Row]:
        cursor: sqlite3.Cursor = self._db.cursor()
        cursor.row_factory = None
        try:
            return cursor.execute(statement, parameters).fetchall()
        except sqlite3.OperationalError as error:
            if str(error) == "no such table: leat_view":
                raise OutdatedError from None
            raise

    async def has_tables(self) -> bool:
        with suppress(OutdatedError):
            return bool(await self.sql("SELECT 1 FROM leat_view"))
        return False

    async def create(self, script: str) -> None:
        """`executescript` would commit."""
        statement = ""
        for part in script.split(";"):
            statement += f"{part};"
            if sqlite3.complete_statement(statement):
                self._db.execute(statement)
                statement = ""
        self._db.execute(statement)

    async def finish_schema(self) -> None:
        if temporary := await self.sql("SELECT name FROM sqlite_temp_schema"):
            raise RuleError(f"{OUTSIDE}, but {temporary[0][0]} is temporary")
        keep_rowids(self._db)

    async def drop(self) -> None:
        self._db.execute("PRAGMA defer_foreign_keys = ON")
        # Dropping a table can delete rows of others, and thus run their triggers.
        for kind, name, _ in await self.sql(SELECT_SCHEMA):
            if kind in ("trigger", "view"):
                self._db.execute(f"DROP {kind} IF EXISTS {quoted(name)}")
        # A virtual table comes before the tables that have its content, and drops them.
        for (name,) in await self.sql("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY rootpage > 0"):
            if not name.startswith("sqlite_"):
                self._db.execute(f"DROP TABLE IF EXISTS {quoted(name)}")

    @asynccontextmanager
    async def lend(self) -> AsyncIterator[sqlite3.Connection]:
        self._db.set_authorizer(self._authorize)
        try:
            yield self._db
        finally:
            with suppress(sqlite3.ProgrammingError):
                self._db.set_authorizer(None)

    async def result(self, returned: object) -> Any:
        if self._db.outage and not self._is_read:
            raise self._db.outage
        if not self._db.in_transaction:
            raise RuleError(ENDED_TRANSACTION)
        if returned is not None and isinstance(returned, Awaitable):
            if isinstance(returned, Coroutine):
                returned.close()
            raise AwaitError("The functions of a view in SQLite must not be asynchronous, also with AsyncEventStream")
        return returned

    def diagnose(self, error: Exception) -> Exception:
        if self._db.outage and not self._is_read:
            return self._db.outage
        # SQLite only says "not authorized".
        if self._refusal and any(primary_code(cause) == sqlite3.SQLITE_AUTH for cause in causes_of(error)):
            return RuleError(self._refusal)
        return error

    async def dump(self) -> dict[str, list[str]]:
        names = [name for kind, name in await self.sql(SELECT_TABLES) if kind in ("table", "virtual")]
        tables = {name: list(map(repr, await self.sql(f"SELECT * FROM {quoted(name)}"))) for name in names}
        for name, version in search_indexes(self._db).items():
            tables[f"{name} (its words)"] = words_in(self._db, name, version)
        return tables

    def _authorize(self, action: int, *_: str | None) -> int:
        if action == sqlite3.SQLITE_TRANSACTION:
            self._refusal = COMMITTING
        elif action == sqlite3.SQLITE_ATTACH and not self._is_read:
            self._refusal = f"{OUTSIDE}. That excludes ATTACH"
        else:
            return sqlite3.SQLITE_OK
        return sqlite3.SQLITE_DENY
