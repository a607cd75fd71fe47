"""Tells the outages of SQLite from the mistakes in statements, and notices those that a function hides."""

import sqlite3
from collections.abc import Callable
from typing import Any

# The same statement would get these again. LOCKED is a conflict within one connection.
LASTING = (
    sqlite3.SQLITE_ERROR,
    sqlite3.SQLITE_ABORT,
    sqlite3.SQLITE_LOCKED,
    sqlite3.SQLITE_TOOBIG,
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_MISMATCH,
    sqlite3.SQLITE_MISUSE,
    sqlite3.SQLITE_AUTH,
    sqlite3.SQLITE_RANGE,
)
# SQLITE_CORRUPT_VTAB is missing, because wrong statements on a table for full text cause it.
DAMAGES = ("SQLITE_CORRUPT", "SQLITE_CORRUPT_INDEX", "SQLITE_NOTADB")


def primary_code(error: BaseException) -> int:
    """It is 0 for an error of Python's module, such as one about a value that it cannot bind."""
    return (getattr(error, "sqlite_errorcode", None) or 0) & 0xFF


def is_damage(error: BaseException) -> bool:
    return getattr(error, "sqlite_errorname", None) in DAMAGES


def is_outage(error: BaseException) -> bool:
    code = primary_code(error)
    return is_damage(error) or code not in (0, sqlite3.SQLITE_CORRUPT, *LASTING)


def noting_outages(method: Callable[..., Any]) -> Any:
    def call(self: Any, statement: str, parameters: object = (), /) -> Any:
        try:
            return method(self, statement, parameters)
        except sqlite3.Error as error:
            db = getattr(self, "connection", self)
            if db.outage is None and is_outage(error):
                db.outage = error
            raise

    return call


class WatchedCursor(sqlite3.Cursor):
    execute = noting_outages(sqlite3.Cursor.execute)
    executemany = noting_outages(sqlite3.Cursor.executemany)


class Watched(sqlite3.Connection):
    """Remembers its first outage. A function that has caught it would leave tables that lack a change."""

    outage: sqlite3.Error | None = None
    execute = noting_outages(sqlite3.Connection.execute)
    executemany = noting_outages(sqlite3.Connection.executemany)

    def cursor(self, factory: Any = WatchedCursor) -> Any:
        return super().cursor(factory)
