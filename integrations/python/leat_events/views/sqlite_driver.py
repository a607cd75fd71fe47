"""Keeps the tables of each view in a file of SQLite.

Each transaction has a connection of its own. So threads and forks share none, a cancelled call leaves none behind, and
a function of the user cannot keep one.
"""

import os
import sqlite3
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, TypeVar

from ..common.runtime import finish
from .copy_files import COPY_BYTES_MAX, compress, expand
from .database import NEEDLESS, READS, Client, Copier, Database, Folder, Mode, OutdatedError, Row, Transaction
from .scratch import Scratch
from .sqlite_errors import Watched, is_damage, is_outage, primary_code
from .sqlite_schema import SELECT_SCHEMA, keep_rowids, quoted, search_indexes
from .sqlite_transaction import SqliteTransaction
from .tables import NOTE_DIRTY, now

T = TypeVar("T")

SUFFIX = ".sqlite"
# A larger file is rewritten only once a day, however many erasures there are, unless it can have a copy.
SCRUB_AT_ONCE_BYTES_MAX = 32 << 20
SCRUB_WAIT_SECONDS_MAX = 24 * 3_600
# A reader of an older snapshot holds up a checkpoint, which holds up writers.
CHECKPOINT_WAIT_MS = 250
CLEANUP_WAIT_SECONDS = 1
LOCK_PAUSE_SECONDS = 0.01

# The path and the process of each open connection.
OPEN: dict[object, tuple[Path, int]] = {}


class NamedFolder(NamedTuple):
    location: str

    def prefix(self) -> str:
        os.makedirs(self.location, mode=0o700, exist_ok=True)
        return os.path.join(self.location, "")


class SqlitePlace(NamedTuple):
    folder: NamedFolder | None

    def open(self, client: Client) -> Database:
        return SqliteDatabase(self.folder or client.scratch, client)


class SqliteDatabase:
    publisher = None

    def __init__(self, folder: Folder, client: Client) -> None:
        self._folder = folder
        self._client = client

    @property
    def copier(self) -> Copier | None:
        return self if self._folder is self._client.scratch else None

    async def run(self, name: str, mode: Mode, work: Callable[[Transaction], Awaitable[T]]) -> T:
        timeout = min(CLEANUP_WAIT_SECONDS, self._client.timeout) if mode in NEEDLESS else self._client.timeout

        async def transact(db: Watched) -> T:
            if mode not in READS:
                use_wal(db, timeout)
                db.execute("PRAGMA foreign_keys = ON")
                take_write_lock(db)
            else:
                db.execute("PRAGMA query_only = ON")
                db.execute("BEGIN")
            result = await work(SqliteTransaction(db, is_read=mode in READS))
            db.commit()
            return result

        # A connection would create the file.
        if mode in READS and not self._path(name).exists():
            raise OutdatedError
        return await self._connected(name, lambda db: finish(transact(db)), timeout)

    async def names(self, prefix: str) -> list[str]:
        folder, beginning = os.path.split(self._folder.prefix())
        found = [file.removeprefix(beginning) for file in os.listdir(folder) if file.startswith(beginning + prefix)]
        return [file.removesuffix(SUFFIX) for file in found if file.endswith(SUFFIX)]

    async def all_names(self, prefix: str) -> list[str]:
        return await self.names(prefix)

    def place_of(self, name: str) -> dict[str, str]:
        return {"file": str(self._path(name))}

    async def scrub(self, name: str, waited_seconds: float) -> bool:
        bytes_max = COPY_BYTES_MAX if self.copier else SCRUB_AT_ONCE_BYTES_MAX
        if waited_seconds < SCRUB_WAIT_SECONDS_MAX and await self.size_in_use(name) > bytes_max:
            return False
        return await self._connected(name, scrub)

    async def remove(self, name: str) -> None:
        def remove(db: sqlite3.Connection) -> None:
            scrub(db)
            # This fails if somebody else has the file open, which then stays. So does any removal on Windows.
            with suppress(sqlite3.OperationalError, PermissionError):
                db.execute("PRAGMA busy_timeout = 0")
                db.execute("PRAGMA journal_mode = DELETE")
                db.execute("BEGIN EXCLUSIVE")
                if not db.execute(SELECT_SCHEMA).fetchall():
                    self._path(name).unlink()

        await self._connected(name, remove)

    @asynccontextmanager
    async def throwaway(self, name: str) -> AsyncIterator[Database]:
        with closing(Scratch()) as scratch:
            yield SqliteDatabase(scratch, self._client)

    def is_outage(self, error: BaseException) -> bool:
        return is_outage(error)

    def overload_of(self, error: BaseException) -> None:
        """Views in SQLite take no batches."""

    def is_unusable(self, error: BaseException) -> bool:
        return False

    def size(self, name: str) -> int:
        with suppress(FileNotFoundError):
            return self._path(name).stat().st_size
        return 0

    async def size_in_use(self, name: str) -> int:
        return await self._connected(name, bytes_in_use)

    @contextmanager
    def spare_file(self) -> Iterator[Path]:
        path = Path(f"{self._folder.prefix()}copy_{os.urandom(8).hex()}")
        path.touch()
        try:
            yield path
        finally:
            path.unlink(missing_ok=True)

    async def export(self, name: str, statement: str, packed: Path) -> Row:
        def export(db: sqlite3.Connection) -> Row:
            with self.spare_file() as plain:
                # Unlike the file itself, this has no free pages with former content.
                db.execute("VACUUM INTO ?", [str(plain)])
                with closing(sqlite3.connect(plain)) as copy:
                    row: Row = copy.execute(statement).fetchone()
                compress(plain, packed)
                return row

        return await self._connected(name, export)

    async def install(self, name: str, packed: Path, statement: str, *parameters: object) -> None:
        def install(db: sqlite3.Connection) -> None:
            with self.spare_file() as plain:
                expand(packed, plain)
                # The log and the file itself will each need as much space again.
                packed.unlink()
                with closing(sqlite3.connect(plain)) as source:
                    check_copy(source, db)
                    source.execute("PRAGMA synchronous = OFF")
                    if source.execute(statement, parameters).rowcount != 1:
                        raise ValueError("it is from other code, or for another position")
                    source.commit()
                    source.backup(db)
            # The former tables can have had an event that was erased before the copy was made.
            if not truncate_log(db):
                db.execute(NOTE_DIRTY, [now()])
                db.commit()

        await self._connected(name, install)

    def _path(self, name: str) -> Path:
        return Path(self._folder.prefix() + name + SUFFIX)

    async def _connected(self, name: str, use: Callable[[Watched], T], timeout: float | None = None) -> T:
        """With asyncio, it takes a thread, which ends by itself after a cancellation."""

        def connect_and_use() -> T:
            try:
                with connection(self._path(name), timeout or self._client.timeout) as db:
                    # After a power failure, a view reads its last pages again, and nobody opens a temporary file.
                    db.execute(f"PRAGMA synchronous = {'OFF' if isinstance(self._folder, Scratch) else 'NORMAL'}")
                    return use(db)
            except StopIteration as error:
                # A future cannot take this error, and would never end.
                raise RuntimeError("A function of a view has raised StopIteration") from error

        if not self._client.is_async:
            return connect_and_use()
        import asyncio

        return await asyncio.to_thread(connect_and_use)


@contextmanager
def connection(path: Path, timeout: float) -> Iterator[Watched]:
    # SQLite would believe that this process holds the locks of its parent.
    if any(other == path and process != os.getpid() for other, process in OPEN.copy().values()):
        fact = f"This process was forked while another thread was using {path}, and could damage that file"
        raise RuntimeError(f"{fact}. Start such threads, as for follow_view, after the fork")
    key = object()
    OPEN[key] = path, os.getpid()
    try:
        with closing(sqlite3.connect(path, timeout=timeout, check_same_thread=False, factory=Watched)) as db:
            try:
                yield db
            finally:
                # A cursor that somebody has kept would keep the transaction open beyond `close`.
                with suppress(sqlite3.Error):
                    db.rollback()
    except sqlite3.DatabaseError as error:
        if is_damage(error):
            error.add_note(f"Stop the processes that use {path}, and delete it. The view is then built again")
        raise
    finally:
        del OPEN[key]


def use_wal(db: sqlite3.Connection, timeout: float) -> None:
    deadline = time.monotonic() + timeout
    while True:
        try:
            db.execute("PRAGMA journal_mode = WAL")
            return
        except sqlite3.OperationalError as error:
            # Of two processes that create the file, one fails without waiting.
            if primary_code(error) != sqlite3.SQLITE_BUSY or time.monotonic() > deadline:
                raise
        time.sleep(LOCK_PAUSE_SECONDS)


def take_write_lock(db: sqlite3.Connection) -> None:
    version = db.execute("PRAGMA data_version").fetchone()
    try:
        db.execute("BEGIN IMMEDIATE")
    except sqlite3.OperationalError as error:
        # The lock has no queue, so a long build of another process can keep it for longer than the timeout.
        if primary_code(error) == sqlite3.SQLITE_BUSY and db.execute("PRAGMA data_version").fetchone() != version:
            raise OutdatedError from error
        raise


def scrub(db: sqlite3.Connection) -> bool:
    """`secure_delete` leaves some values, and an index for full text keeps deleted words until it is merged."""
    # Behind a reader that stays, each attempt would add the whole file to the log.
    if not truncate_log(db):
        return False
    for name in search_indexes(db):
        db.execute(f"INSERT INTO {quoted(name)} ({quoted(name)}) VALUES ('optimize')")
    # `apply` can have created further tables.
    keep_rowids(db)
    db.commit()
    db.execute("VACUUM")
    return truncate_log(db)


def truncate_log(db: sqlite3.Connection) -> bool:
    """Returns whether the write-ahead log is empty, which readers can prevent."""
    (usual_wait_ms,) = db.execute("PRAGMA busy_timeout").fetchone()
    db.execute(f"PRAGMA busy_timeout = {CHECKPOINT_WAIT_MS}")
    is_busy, _, _ = db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    db.execute(f"PRAGMA busy_timeout = {usual_wait_ms}")
    return not is_busy


def bytes_in_use(db: sqlite3.Connection) -> int:
    tables = "pragma_page_count, pragma_freelist_count, pragma_page_size"
    (size,) = db.execute(f"SELECT (page_count - freelist_count) * page_size FROM {tables}").fetchone()
    return int(size)


def check_copy(copy: sqlite3.Connection, db: sqlite3.Connection) -> None:
    copy.execute("PRAGMA trusted_schema = OFF")
    # A copy with the schema of the view has no trigger that somebody else has written.
    if copy.execute(SELECT_SCHEMA).fetchall() != db.execute(SELECT_SCHEMA).fetchall():
        raise ValueError("it has other tables, indexes or triggers than the schema creates")
    copy.execute("PRAGMA trusted_schema = ON")
    if copy.execute("PRAGMA quick_check").fetchall() != [("ok",)]:
        raise ValueError("it is damaged")
