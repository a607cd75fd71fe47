"""The transactions on the tables of one view, for SQLite and PostgreSQL.

Several processes can apply the same page at once, and any of them can crash. So the checkpoint lies in the table
`leat_view` beside the user's tables, and changes in the same transaction. That transaction begins with a
compare-and-swap of the checkpoint. The loser of a race gets `OutdatedError` before the user's code runs, and a crash
rolls back both the rows and the checkpoint.

Leat can report an erasure more than once, so `leat_erased` lists the events for which `erase` has run. Deleted values
can stay in the database's files. `dirty_since` is committed with the erasure, so that `scrub` removes them even after a
crash. See docs/design/views.md.
"""

import json
import os
import time
from bisect import bisect_left
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from copy import deepcopy
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, NamedTuple

from ..common.types import START, Cursor
from ..errors import LeatError
from ..http.api import Json, compact
from .batch_size import BatchSize
from .binding import BoundView
from .database import (
    Database,
    Mode,
    OutdatedError,
    Publication,
    Publications,
    Publisher,
    Row,
    Takeovers,
    Transaction,
    VersionKey,
    is_passing,
)
from .definition import SetAside, SetAsideEvent
from .nesting import APPLYING, running
from .returned import complete

# `dirty_since` is set while the files can have erased values. `leat_erased` has the events that were seen erased.
OWN_TABLES = """
CREATE TABLE leat_view (
    cursor_json TEXT NOT NULL, code TEXT NOT NULL, used_at BIGINT NOT NULL, dirty_since BIGINT, is_built INTEGER
);
CREATE TABLE leat_set_aside (event_position BIGINT PRIMARY KEY, type_json TEXT NOT NULL);
CREATE TABLE leat_erased (event_position BIGINT PRIMARY KEY);
"""
# This names no columns, because tables from 0.1.5 lack `is_built`.
SELECT_STATUS = "SELECT * FROM leat_view"
MOVE_CURSOR = "UPDATE leat_view SET cursor_json = ?, used_at = ? WHERE cursor_json = ? RETURNING 1"
NOTE_DIRTY = "UPDATE leat_view SET dirty_since = ? WHERE dirty_since IS NULL"
NOTE_ERASED = "INSERT INTO leat_erased VALUES (?) ON CONFLICT DO NOTHING RETURNING 1"
FORGET_SET_ASIDE = "DELETE FROM leat_set_aside WHERE event_position = ? RETURNING 1"
SELECT_SET_ASIDE = "SELECT event_position, type_json FROM leat_set_aside ORDER BY event_position LIMIT 100"
# A transaction takes no further event after this time, so that short calls make progress, and others need not wait.
TRANSACTION_SECONDS = 1


class Checkpoint(NamedTuple):
    """The tables have the events before `end`, and all erasures up to `mark`."""

    tables_id: str
    """The owner of the tables, and a random id of this build, which changes whenever they are replaced."""
    end: int = 0
    history: str | None = None
    mark: str | None = None
    edition: str | None = None

    @property
    def cursor(self) -> Cursor:
        return Cursor(self.end - 1, self.history) if self.end else START

    @property
    def owner(self) -> str:
        """The `Identity.owner` of the view. It is empty in tables that were built up to 0.1.15."""
        return self.tables_id.rpartition("-")[0]

    def at(self, end: int, page: Json) -> "Checkpoint":
        return Checkpoint(self.tables_id, end, page["history"], page["mark"], page["edition"])

    def continues(self, other: "Checkpoint") -> bool:
        """Whether a read that has caught up to `other` may use tables at this checkpoint.

        They must be of the same build. If the stream was empty, they must still be empty, because a slow process can
        have added a page of a former history.
        """
        return self.tables_id == other.tables_id and (other.end > 0 or self.end == 0)

    def has_erasures_of(self, other: "Checkpoint") -> bool:
        return (self.tables_id, self.mark) == (other.tables_id, other.mark)


class Status(NamedTuple):
    checkpoint: Checkpoint
    code: str
    used_at: int
    dirty_since: int | None
    is_built: int = 0
    """It is 1 if the tables have ever reached the end of the stream."""


class Step(NamedTuple):
    """What one page changes."""

    before: Checkpoint
    after: Checkpoint
    erased: Sequence[Json]
    """Events before the checkpoint that are erased now. The tables may know some of them."""
    events: Sequence[Json]
    ends_build: bool = False
    is_repeatable: bool = False
    """Whether `apply` gets copies of the events, so that the step can be retried even if it changes them."""
    set_aside: Json | None = None

    def cut_before(self, position: int) -> "Step":
        events = self.events[: self._index_of(position)]
        return self._replace(after=self.after._replace(end=position), events=events, ends_build=False)

    def rest_from(self, position: int) -> "Step":
        events = self.events[self._index_of(position) :]
        return self._replace(before=self.after._replace(end=position), erased=[], events=events)

    def _index_of(self, position: int) -> int:
        return bisect_left(self.events, position, key=itemgetter("position"))


class FunctionError(Exception):
    """`apply` or `erase` has raised the cause of this error, and would do so again."""

    def __init__(self, found: Json, *, is_vague: bool = False) -> None:
        self.found = found
        self.is_vague = is_vague
        """Whether the event is only the first of several, any of which can be the bad one."""
        self.position: int = found["position"]
        self.culprit = "erase" if found.get("erased") else "apply"


class CommitError(FunctionError):
    """The commit has failed, as at a deferred constraint. The event is only the first one of the transaction."""

    def __init__(self, found: Json) -> None:
        super().__init__(found, is_vague=True)
        self.culprit = f"the commit after {self.culprit}"


class NeedsBuildError(Exception):
    """Only a new build can remove an erased event from the tables."""


class Tables:
    def __init__(self, database: Database, name: str, view: BoundView, view_id: str = "") -> None:
        self.database = database
        self.name = name
        self.is_published = False
        """Whether the last call of `status` has found that the view with `view_id` has or had a publication."""
        self.batch_size = BatchSize()
        self._view = view
        self._view_id = view_id or view.identity.view_id

    async def status(self, mode: Mode = "read") -> Status | None:
        publisher = self.database.publisher
        statement = f"SELECT {publisher.is_published_sql(self._view_id) if publisher else 0}, * FROM leat_view"
        try:
            row = await self.database.run(self.name, mode, lambda transaction: row_in(transaction, statement))
        except OutdatedError:
            return None
        self.is_published = bool(row[0])
        return status_of(row[1:])

    async def check_role(self, publisher: Publisher, name: str) -> None:
        """It must precede the catch-up, in which another role could rebuild the tables, and so become their owner."""
        await publisher.run_publishing(self.name, "read", lambda _, publications: publications.check_role(name))

    async def publish(
        self, publisher: Publisher, reached: Checkpoint, publication: Publication, key: VersionKey
    ) -> None:
        """Points a published schema at the tables. Raises `OutdatedError` unless they continue the checkpoint."""

        async def work(transaction: Transaction, publications: Publications) -> None:
            await publications.lock(publication.name)
            await check_continues(transaction, reached)
            await publications.publish(publication, key)

        await publisher.run_publishing(self.name, "publish", work)

    async def note_catch_up(self, publisher: Publisher, reached: Checkpoint, key: VersionKey) -> Takeovers:
        """Stores its time for the readers of published tables."""

        async def work(transaction: Transaction, publications: Publications) -> Takeovers:
            await check_continues(transaction, reached)
            return await publications.note_catch_up(key)

        return await publisher.run_publishing(self.name, "brief", work)

    async def take_over(self, publisher: Publisher, reached: Checkpoint, name: str, key: VersionKey) -> None:
        async def work(transaction: Transaction, publications: Publications) -> None:
            await publications.lock(name)
            await check_continues(transaction, reached)
            await publications.take_over(name, key)

        await publisher.run_publishing(self.name, "brief", work)

    async def published_names(self) -> list[str]:
        publisher = self.database.publisher
        if not publisher or not self.is_published:
            return []
        return await publisher.run_publishing(self.name, "read", lambda _, publications: publications.names())

    async def report(self) -> tuple[Status, SetAside] | None:
        async def work(transaction: Transaction) -> tuple[Status, SetAside]:
            status = await status_in(transaction)
            [(count,)] = await transaction.sql("SELECT count(*) FROM leat_set_aside")
            rows = await transaction.sql(SELECT_SET_ASIDE)
            return status, SetAside(count, [SetAsideEvent(position, json.loads(name)) for position, name in rows])

        try:
            return await self.database.run(self.name, "read", work)
        except OutdatedError:
            return None

    async def create(self) -> None:
        async def work(transaction: Transaction) -> None:
            if await transaction.has_tables():
                raise OutdatedError
            # Somebody may have removed our table or its row. Then nothing says what the others hold.
            await transaction.drop()
            await self._create_in(transaction, dirty_since=None)

        await self.database.run(self.name, "write", work)

    async def reset(self, checkpoint: Checkpoint | None) -> None:
        """Replaces the tables with empty ones. Raises `OutdatedError` if they have left the given checkpoint."""

        async def work(transaction: Transaction) -> None:
            if checkpoint:
                await move_cursor(transaction, checkpoint, checkpoint)
            await transaction.drop()
            await self._create_in(transaction, dirty_since=now())

        await self.database.run(self.name, "write", work)

    async def drop_if_unchanged(self, status: Status) -> None:
        async def work(transaction: Transaction) -> None:
            if await status_in(transaction) != status:
                raise OutdatedError
            await transaction.drop()

        await self.database.run(self.name, "cleanup", work)
        await self.database.remove(self.name)

    async def take(self, step: Step) -> Step | None:
        """Commits the erasures and the first events, and returns what is left of the step."""
        has_applied = False
        running_batch: list[Json] = []

        async def work(transaction: Transaction) -> Step | None:
            nonlocal has_applied
            await move_cursor(transaction, step.before, step.after)
            first_left = None
            if step.erased or step.events:
                with running(APPLYING):
                    async with transaction.lend() as db:
                        await self._erase(transaction, db, step.erased)
                        events = map(deepcopy, step.events) if step.is_repeatable else step.events
                        first_left = await self._apply(transaction, db, events, running_batch)
                        has_applied = True
            if first_left is not None:
                rest = step.rest_from(first_left)
                await move_cursor(transaction, step.after, rest.before)
                return rest
            if found := step.set_aside:
                # A type can contain a NUL, which PostgreSQL refuses.
                row = found["position"], json.dumps(self._view.type_of(found))
                await transaction.sql("INSERT INTO leat_set_aside VALUES (?, ?)", *row)
            if step.ends_build:
                await transaction.sql("UPDATE leat_view SET is_built = 1")
            return None

        try:
            return await self.database.run(self.name, "write", work)
        except Exception as error:
            self._halve_if_overloaded(len(running_batch), error)
            if not has_applied or is_passing(error, self.database):
                raise
            raise CommitError((step.events or step.erased)[0]) from error

    async def select(self, reached: Checkpoint, read: Callable[[Any], object]) -> Any:
        async def work(transaction: Transaction) -> Any:
            await check_continues(transaction, reached)
            with running("select"):
                async with transaction.lend() as db:
                    try:
                        result = await transaction.result(read(db))
                    except Exception as error:
                        cause = transaction.diagnose(error)
                        if cause is error:
                            raise
                        raise cause from error
            if isinstance(result, Iterator | AsyncIterator):
                fact = f"The function of select has returned a {type(result).__name__}, which would be read too late"
                raise TypeError(f"{fact}. Return the rows, as from fetchall()")
            return result

        return await self.database.run(self.name, "read", work)

    async def dump(self) -> tuple[Checkpoint, dict[str, list[str]]]:
        async def work(transaction: Transaction) -> tuple[Checkpoint, dict[str, list[str]]]:
            status = await status_in(transaction)
            tables = await transaction.dump()
            return status.checkpoint, {name: rows for name, rows in tables.items() if not name.startswith("leat_")}

        return await self.database.run(self.name, "read", work)

    async def scrub(self, status: Status) -> None:
        """Removes erased values from the files, if the status asks for that and it is due."""

        async def clear_flag(transaction: Transaction) -> None:
            # Another process may have erased more meanwhile.
            current = await status_in(transaction)
            if current.checkpoint.has_erasures_of(status.checkpoint):
                await transaction.sql("UPDATE leat_view SET dirty_since = NULL")

        if status.dirty_since is not None and await self.database.scrub(self.name, now() - status.dirty_since):
            await self.database.run(self.name, "write", clear_flag)

    async def _create_in(self, transaction: Transaction, dirty_since: int | None) -> None:
        await transaction.create(OWN_TABLES)
        row = compact(new_checkpoint(self._view)), self._view.code, now(), dirty_since
        await transaction.sql("INSERT INTO leat_view VALUES (?, ?, ?, ?, 0)", *row)
        try:
            async with transaction.lend():
                await transaction.create(self._view.definition.schema)
            await transaction.finish_schema()
        except Exception as error:  # noqa: BLE001 (it is raised again)
            cause = self._lasting_cause(transaction, error)
            raise ValueError(f"The schema of the view {self._view.name!r} has failed: {cause}") from cause

    async def _erase(self, transaction: Transaction, db: object, events: Sequence[Json]) -> None:
        for found in events:
            if not await transaction.sql(NOTE_ERASED, found["position"]):
                continue
            # An event that was set aside has not reached the tables, but its transaction can have left it in a log.
            if not await transaction.sql(FORGET_SET_ASIDE, found["position"]):
                try:
                    is_clean = await self._call_erase(transaction, db, found)
                except Exception as error:  # noqa: BLE001 (it is raised again)
                    raise FunctionError(found) from self._lasting_cause(transaction, error)
                if not is_clean:
                    raise NeedsBuildError
            await transaction.sql(NOTE_DIRTY, now())

    async def _apply(
        self, transaction: Transaction, db: object, events: Iterable[Json], running_batch: list[Json]
    ) -> int | None:
        """Applies events for up to `TRANSACTION_SECONDS`, and returns the position of the first one that is left.

        After a failure, `running_batch` has the events of that call. A timeout cancels it, so no error can tell them.
        """
        definition, decode = self._view.definition, self._view.decode
        apply, takes_batches = definition.apply, definition.takes_batches
        batches = batches_of(events, self.batch_size.events_max) if takes_batches else ([found] for found in events)
        deadline = time.monotonic() + TRANSACTION_SECONDS
        is_vague = False
        try:
            for index, batch in enumerate(batches):
                found = batch[0]
                is_vague = len(batch) > 1
                if time.monotonic() > deadline and index > 0:
                    return int(found["position"])
                if found.get("lost"):
                    continue
                if found.get("erased"):
                    # The tables have never had its data, but a transaction that has failed can have left it in a log.
                    await transaction.sql(NOTE_DIRTY, now())
                    await transaction.sql(NOTE_ERASED, found["position"])
                    await self._call_erase(transaction, db, found)
                else:
                    running_batch += batch
                    await complete(transaction, apply(db, list(map(decode, batch)) if takes_batches else decode(found)))
                    running_batch.clear()
        except Exception as error:  # noqa: BLE001 (it is raised again)
            raise FunctionError(found, is_vague=is_vague) from self._lasting_cause(transaction, error)
        return None

    async def _call_erase(self, transaction: Transaction, db: object, found: Json) -> bool:
        """Calls the user's `erase`, and returns whether the tables are free of the event without a rebuild."""
        erase = self._view.definition.erase
        if erase is None:
            return False
        try:
            event = self._view.decode_without_data(found)
        except LeatError as error:
            if error.code == "unknown_version":
                raise
            # The declarations refuse its type, so `apply` has never got it.
            return True
        outcome = await complete(transaction, erase(db, event))
        if isinstance(outcome, str) and outcome != "rebuild":
            raise TypeError(f'erase may return "rebuild", but has returned {outcome!r}')
        return not isinstance(outcome, str)

    def _halve_if_overloaded(self, events: int, error: Exception) -> None:
        """After a timeout of the client, the read has waited long enough, so only the next takes smaller batches."""
        cause = error.__cause__ if isinstance(error, FunctionError) and error.__cause__ else error
        overload = self.database.overload_of(cause) if events > 1 else None
        if overload:
            self.batch_size.halve(events, cause)
        if overload == "refused":
            raise OutdatedError from error

    def _lasting_cause(self, transaction: Transaction, error: Exception) -> Exception:
        """Returns the cause of a permanent failure. A temporary one is raised, because it must not stop the view."""
        cause = transaction.diagnose(error)
        if is_passing(cause, self.database):
            raise cause
        if cause is not error:
            cause.__cause__ = error
        return cause


async def move_cursor(transaction: Transaction, before: Checkpoint, after: Checkpoint) -> None:
    if not await transaction.sql(MOVE_CURSOR, compact(after), now(), compact(before)):
        raise OutdatedError


def batches_of(events: Iterable[Json], events_max: int | None) -> Iterator[list[Json]]:
    """An erased or lost event stands alone, so that `apply_batch` and `erase` see the order of the stream."""
    for has_no_data, group in groupby(events, lambda found: bool(found.get("erased") or found.get("lost"))):
        while batch := list(islice(group, 1 if has_no_data else events_max)):
            yield batch


async def check_continues(transaction: Transaction, reached: Checkpoint) -> None:
    status = await status_in(transaction)
    if not status.checkpoint.continues(reached):
        raise OutdatedError


async def status_in(transaction: Transaction) -> Status:
    return status_of(await row_in(transaction, SELECT_STATUS))


async def row_in(transaction: Transaction, statement: str) -> Row:
    rows = await transaction.sql(statement)
    # In PostgreSQL, a table that is newer than the snapshot looks empty.
    if not rows:
        raise OutdatedError
    return rows[0]


def status_of(row: Row) -> Status:
    """Parses the row of `leat_view`. It ignores further columns, which a later release of the client may add."""
    return Status(Checkpoint(*json.loads(row[0])), *row[1:5])


def new_checkpoint(view: BoundView) -> Checkpoint:
    return Checkpoint(f"{view.identity.owner}-{os.urandom(12).hex()}")


def now() -> int:
    return int(time.time())
