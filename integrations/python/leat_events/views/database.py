"""What the engine of views needs from a database."""

from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal, NamedTuple, Protocol, TypeVar

from ..errors import LeatError
from ..reactions.answers import UnavailableError

T = TypeVar("T")
# A glance is a read and a cleanup a write that nobody needs, so they hardly wait for locks.
# A transaction that publishes can wait long for a report, so it holds no write up. A brief one serves
# publications while a read waits, so it hardly waits for locks, and then fails with `timed_out`.
Mode = Literal["read", "glance", "write", "cleanup", "publish", "brief"]
# The database has refused a batch for its size or duration, or the client has given up on it.
Overload = Literal["refused", "abandoned"]
Row = tuple[Any, ...]

READS = ("read", "glance")
NEEDLESS = ("glance", "cleanup")
ENDED_TRANSACTION = "The functions of a view must not end its transaction, which also stores how far the view has got"


class OutdatedError(Exception):
    """The tables are missing, or the page does not fit them any more. The transaction has had no effect."""


class RuleError(RuntimeError):
    """A function has broken a rule for views. That is no fault of its event, which is therefore never set aside."""


class AwaitError(RuleError, TypeError):
    """A function is asynchronous although it must be plain, or the reverse."""


class Transaction(Protocol):
    async def sql(self, statement: str, *parameters: object) -> list[Row]:
        """Runs a statement on our own tables, with `?` for each parameter.

        Raises `OutdatedError` without `leat_view`.
        """

    async def has_tables(self) -> bool:
        """Whether `leat_view` exists, and has its row."""

    async def create(self, script: str) -> None:
        """Runs any number of statements that create tables."""

    async def finish_schema(self) -> None:
        """Follows the script of the user. Raises `RuleError` if that has created something that would go wrong."""

    async def drop(self) -> None:
        """Drops all that the view has created."""

    def lend(self) -> AbstractAsyncContextManager[Any]:
        """Yields the handle for the functions of the user, with which they cannot commit."""

    async def result(self, returned: object) -> Any:
        """The result of such a function. Raises an error if the function has broken a rule, or has hidden an outage."""

    def diagnose(self, error: Exception) -> Exception:
        """What is behind the error of such a function: an outage, a broken rule, or else that error."""

    async def dump(self) -> dict[str, list[str]]:
        """The rows of each table as text."""


class Copier(Protocol):
    """Turns the tables of a view into a compressed file, and back."""

    def size(self, name: str) -> int:
        """A cheap estimate of `size_in_use`."""

    async def size_in_use(self, name: str) -> int:
        """The bytes of the tables before compression."""

    def spare_file(self) -> AbstractContextManager[Path]:
        """Yields an empty file, and removes it afterwards."""

    async def export(self, name: str, statement: str, packed: Path) -> Row:
        """Writes the compressed tables to a spare file, and returns the row that the statement finds in them."""

    async def install(self, name: str, packed: Path, statement: str, *parameters: object) -> None:
        """Replaces the tables with a copy, in which the statement must change one row."""


class Publication(NamedTuple):
    """The name of a published schema, and how long its queries succeed without a catch-up."""

    name: str
    max_age_ms: str
    """A whole number, or `Infinity`."""


class VersionKey(NamedTuple):
    """What all tables with the same stream, name and version have in common."""

    view_id: str
    version_id: str
    prefix: str
    """How their names begin."""


class Takeovers(NamedTuple):
    due: list[str]
    """The names that the tables should take over now."""
    are_expected: bool
    """Whether any publication of their version reads other tables."""


class Publications(Protocol):
    """The schemas in which the tables of a transaction are published."""

    async def names(self) -> list[str]: ...

    async def check_role(self, name: str) -> None:
        """Refuses a role that would leave objects beside the tables which their owner cannot drop."""

    async def lock(self, name: str) -> None:
        """Keeps the tables from being dropped. It must be the first statement of a transaction that publishes."""

    async def publish(self, publication: Publication, key: VersionKey) -> None:
        """Points a schema at the tables, which must be complete."""

    async def take_over(self, name: str, key: VersionKey) -> None:
        """Like `publish`, for a name that `note_catch_up` has returned. The publication keeps its maximum age."""

    async def note_catch_up(self, key: VersionKey) -> Takeovers:
        """Stores the time of a catch-up, if the tables are published."""


class Publisher(Protocol):
    """Serves the programs that read the tables without Leat."""

    def is_published_sql(self, view_id: str) -> str:
        """An expression for whether catch-ups must look after publications, because the view has or had one."""

    def checked(self, name: str, max_age: timedelta | float | None) -> Publication: ...

    async def run_publishing(
        self, name: str, mode: Mode, work: Callable[[Transaction, Publications], Awaitable[T]]
    ) -> T:
        """Runs one transaction."""

    async def check_dependents(
        self, name: str, *, prefix: str, owner: str, view_id: str, listed: Collection[str]
    ) -> list[str]:
        """Looks at other people's objects after an erasure.

        It fails if one that is not listed can keep erased data, and returns warnings about published schemas that have
        lost their tables.
        """


class Database(Protocol):
    """Has the tables of any number of views, each under a name."""

    @property
    def copier(self) -> Copier | None:
        """Only tables that end with their process have one."""

    @property
    def publisher(self) -> Publisher | None:
        """The publisher of views, or `None` in a database other than PostgreSQL."""

    async def run(self, name: str, mode: Mode, work: Callable[[Transaction], Awaitable[T]]) -> T:
        """Runs one transaction. A read sees one snapshot, and writes happen one after the other."""

    async def names(self, prefix: str) -> list[str]:
        """The names with this prefix, without those of tables that belong to another role of the database."""

    async def all_names(self, prefix: str) -> list[str]: ...

    def place_of(self, name: str) -> dict[str, str]: ...

    async def scrub(self, name: str, waited_seconds: float) -> bool:
        """Removes what is left of deleted rows. Returns `False` if that has to be tried again later."""

    async def remove(self, name: str) -> None:
        """Removes what is left after the tables were dropped."""

    def throwaway(self, name: str) -> AbstractAsyncContextManager["Database"]:
        """Yields a database for tables with this name, and removes them afterwards."""

    def is_outage(self, error: BaseException) -> bool:
        """Whether this is an error of the driver that the same statement may not get again."""

    def overload_of(self, error: BaseException) -> Overload | None:
        """What the error of a batch says about its size."""

    def is_unusable(self, error: BaseException) -> bool:
        """Whether an outage lasts until somebody changes the setup, so that a follower should report it."""


class Folder(Protocol):
    def prefix(self) -> str:
        """How the paths of the files begin. Creates the folder if it is missing."""


class Client(NamedTuple):
    """What a database needs to know about the client that uses it."""

    is_async: bool
    timeout: float
    """That of the view, in seconds."""
    scratch: Folder
    warn: Callable[[str], None]


def is_passing(error: BaseException, database: Database) -> bool:
    """Only an error that the same code would get again may stop a view, set an event aside, or drop tables."""
    if isinstance(error, LeatError) and error.code == "view_stopped":
        return False
    return any(
        cause.is_temporary()
        if isinstance(cause, LeatError)
        else isinstance(cause, UnavailableError | OSError | MemoryError) or database.is_outage(cause)
        for cause in causes_of(error)
    )


def causes_of(error: BaseException) -> Iterator[BaseException]:
    """The error itself, and those that it wraps."""
    found = [error]
    # The list grows during the loop.
    for current in found:
        yield current
        members = current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        found += [cause for cause in (current.__cause__, *members) if cause is not None and cause not in found]


def timed_out(what: str, seconds: float) -> LeatError:
    fact = f"A view has waited {seconds:g} seconds for {what}"
    return LeatError(f"{fact}. If that is too short, raise the timeout of the view", code="timed_out")
