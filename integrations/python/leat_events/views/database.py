"""What the engine of views needs from a database."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Literal, NamedTuple, Protocol, TypeVar

T = TypeVar("T")
# A cleanup is a write that nobody needs, so it hardly waits for locks.
Mode = Literal["read", "write", "cleanup"]
Row = tuple[Any, ...]

ENDED_TRANSACTION = "The functions of a view must not end its transaction, which also stores how far the view has got"


class OutdatedError(Exception):
    """The tables are missing, or the page does not fit them any more. The transaction has had no effect."""


class Transaction(Protocol):
    async def sql(self, statement: str, *parameters: object) -> list[Row]:
        """Runs a statement on our own tables, with `?` for each parameter.

        Raises `OutdatedError` without `leat_view`.
        """

    async def has_tables(self) -> bool:
        """Whether `leat_view` exists, and has its row."""

    async def create(self, script: str) -> None:
        """Runs any number of statements that create tables."""

    async def drop(self) -> None:
        """Drops all tables of the view."""

    def lend(self) -> AbstractAsyncContextManager[Any]:
        """Yields the handle for the functions of the user, with which they cannot commit."""

    async def result(self, returned: object) -> Any:
        """The result of such a function. Raises an error if the function has broken a rule."""

    async def dump(self) -> dict[str, list[str]]:
        """The rows of each table as text."""


class Copier(Protocol):
    """Turns the tables of a view into bytes, and back."""

    def size(self, name: str) -> int:
        """The bytes of the tables before compression."""

    async def export(self, name: str, statement: str, bytes_max: int) -> tuple[bytes, Row] | None:
        """Returns the compressed tables, and the row that the statement finds in them, unless they are too large."""

    async def install(self, name: str, copy: bytes, statement: str, *parameters: object) -> None:
        """Replaces the tables with a copy, in which the statement must change one row."""


class Database(Protocol):
    """Has the tables of any number of views, each under a name."""

    @property
    def copier(self) -> Copier | None:
        """Only tables that end with their process have one."""

    async def run(self, name: str, mode: Mode, work: Callable[[Transaction], Awaitable[T]]) -> T:
        """Runs one transaction. A read sees one snapshot, and writes happen one after the other."""

    async def names(self) -> list[str]: ...

    async def scrub(self, name: str, waited_seconds: float) -> bool:
        """Removes what is left of deleted rows. Returns `False` if that has to be tried again later."""

    async def remove(self, name: str) -> None:
        """Removes what is left after the tables were dropped."""

    def throwaway(self, name: str) -> AbstractAsyncContextManager["Database"]:
        """Yields a database for tables with this name, and removes them afterwards."""

    def is_outage(self, error: Exception) -> bool:
        """Whether the database has failed, rather than a statement."""


class Folder(Protocol):
    def path(self) -> str:
        """Creates the folder if it is missing."""


class Client(NamedTuple):
    """What a database needs to know about the client that uses it."""

    is_async: bool
    timeout: float
    scratch: Folder
