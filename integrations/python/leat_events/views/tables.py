"""The transactions on the tables of one view."""

import json
import os
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Any, NamedTuple

from ..api import Json, compact
from ..events import START, Cursor, decode_event
from .database import Database, OutdatedError, Row, Transaction
from .definition import View
from .nesting import APPLYING, running

# `dirty_since` is set while the files can have erased values. `leat_erased` has the events that were seen erased.
OWN_TABLES = """
CREATE TABLE leat_view (cursor_json TEXT NOT NULL, code TEXT NOT NULL, used_at BIGINT NOT NULL, dirty_since BIGINT);
CREATE TABLE leat_erased (event_position BIGINT PRIMARY KEY);
"""
SELECT_STATUS = "SELECT cursor_json, code, used_at, dirty_since FROM leat_view"
MOVE_CURSOR = "UPDATE leat_view SET cursor_json = ?, used_at = ? WHERE cursor_json = ? RETURNING 1"
NOTE_DIRTY = "UPDATE leat_view SET dirty_since = ? WHERE dirty_since IS NULL"
NOTE_ERASED = "INSERT INTO leat_erased VALUES (?) ON CONFLICT DO NOTHING RETURNING 1"
# A transaction takes no further event after this time, so that short calls make progress, and others need not wait.
TRANSACTION_SECONDS = 1


class Checkpoint(NamedTuple):
    """The tables have the events before `end`, and all erasures up to `mark`."""

    tables_id: str
    """It is random, and changes whenever the tables are replaced."""
    end: int = 0
    history: str | None = None
    mark: str | None = None
    edition: str | None = None

    @property
    def cursor(self) -> Cursor:
        return Cursor(self.end - 1, self.history) if self.end else START

    def at(self, end: int, page: Json) -> "Checkpoint":
        return Checkpoint(self.tables_id, end, page["history"], page["mark"], page["edition"])

    def continues(self, other: "Checkpoint") -> bool:
        """Tables of an empty stream must still be empty: a slow process can have added a page of a former history."""
        return self.tables_id == other.tables_id and (other.end > 0 or self.end == 0)

    def has_erasures_of(self, other: "Checkpoint") -> bool:
        return (self.tables_id, self.mark) == (other.tables_id, other.mark)


class Status(NamedTuple):
    checkpoint: Checkpoint
    code: str
    used_at: int
    dirty_since: int | None


class Step(NamedTuple):
    """What one page changes."""

    before: Checkpoint
    after: Checkpoint
    erased: Sequence[Json]
    """Events before the checkpoint that are erased now. The tables may know some of them."""
    events: Sequence[Json]

    def cut_before(self, position: int) -> "Step":
        events = [found for found in self.events if found["position"] < position]
        return self._replace(after=self.after._replace(end=position), events=events)

    def rest_from(self, position: int) -> "Step":
        events = [found for found in self.events if found["position"] >= position]
        return Step(self.after._replace(end=position), self.after, [], events)


class FunctionError(Exception):
    """`apply` or `erase` has raised the cause of this error, or has broken a deferred constraint."""

    def __init__(self, found: Json, culprit: str | None = None) -> None:
        self.position: int = found["position"]
        self.culprit = culprit or ("erase" if found.get("erased") else "apply")


class NeedsBuildError(Exception):
    """Only a new build can remove an erased event from the tables."""


class Tables:
    def __init__(self, database: Database, name: str, view: View[Any]) -> None:
        self.database = database
        self.name = name
        self._view = view

    async def status(self) -> Status | None:
        try:
            return await self.database.run(self.name, "read", status_in)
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
        """Replaces the tables with empty ones. With a checkpoint, they must still be there."""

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

        async def work(transaction: Transaction) -> Step | None:
            nonlocal has_applied
            await move_cursor(transaction, step.before, step.after)
            if not step.erased and not step.events:
                return None
            with running(APPLYING):
                async with transaction.lend() as db:
                    await self._erase(transaction, db, step.erased)
                    first_left = await self._apply(transaction, db, step.events)
                    has_applied = True
            if first_left is None:
                return None
            rest = step.rest_from(first_left)
            await move_cursor(transaction, step.after, rest.before)
            return rest

        try:
            return await self.database.run(self.name, "write", work)
        except Exception as error:
            if not has_applied or self.database.is_outage(error):
                raise
            culprit = "the transaction of this event and those after it"
            raise FunctionError((step.events or step.erased)[0], culprit) from error

    async def select(self, reached: Checkpoint, read: Callable[[Any], object]) -> Any:
        async def work(transaction: Transaction) -> Any:
            status = await status_in(transaction)
            if not status.checkpoint.continues(reached):
                raise OutdatedError
            with running("select"):
                async with transaction.lend() as db:
                    result = await transaction.result(read(db))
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
        row = compact(new_checkpoint()), self._view.code, now(), dirty_since
        await transaction.sql("INSERT INTO leat_view VALUES (?, ?, ?, ?)", *row)
        try:
            async with transaction.lend():
                await transaction.create(self._view.schema)
        except Exception as error:
            if self.database.is_outage(error):
                raise
            raise ValueError(f"The schema of the view {self._view.name!r} has failed: {error}") from error

    async def _erase(self, transaction: Transaction, db: object, events: Sequence[Json]) -> None:
        for found in events:
            if not await transaction.sql(NOTE_ERASED, found["position"]):
                continue
            try:
                is_clean = await self._call_erase(transaction, db, found)
            except Exception as error:
                if self.database.is_outage(error):
                    raise
                raise FunctionError(found) from error
            if not is_clean:
                raise NeedsBuildError
            await transaction.sql(NOTE_DIRTY, now())

    async def _apply(self, transaction: Transaction, db: object, events: Sequence[Json]) -> int | None:
        """Returns the position of the first event for which there was no time."""
        apply, decode = self._view.apply, self._view.decode
        deadline = time.monotonic() + TRANSACTION_SECONDS
        try:
            for found in events:
                if time.monotonic() > deadline and found is not events[0]:
                    return int(found["position"])
                if found.get("lost"):
                    continue
                if found.get("erased"):
                    # The tables have never had its data, but a transaction that has failed can have left it in a log.
                    await transaction.sql(NOTE_DIRTY, now())
                    await transaction.sql(NOTE_ERASED, found["position"])
                    await self._call_erase(transaction, db, found)
                else:
                    await transaction.result(apply(db, decode(decode_event(found))))
        except Exception as error:
            if self.database.is_outage(error):
                raise
            raise FunctionError(found) from error
        return None

    async def _call_erase(self, transaction: Transaction, db: object, found: Json) -> bool:
        """Returns whether the function has removed the event from the tables."""
        if self._view.erase is None:
            return False
        outcome = await transaction.result(self._view.erase(db, decode_event(found)))
        if isinstance(outcome, str) and outcome != "rebuild":
            raise TypeError(f'erase may return "rebuild", but has returned {outcome!r}')
        return not isinstance(outcome, str)


async def move_cursor(transaction: Transaction, before: Checkpoint, after: Checkpoint) -> None:
    if not await transaction.sql(MOVE_CURSOR, compact(after), now(), compact(before)):
        raise OutdatedError


async def status_in(transaction: Transaction) -> Status:
    rows = await transaction.sql(SELECT_STATUS)
    # In PostgreSQL, a table that is newer than the snapshot looks empty.
    if not rows:
        raise OutdatedError
    return status_of(rows[0])


def status_of(row: Row) -> Status:
    return Status(Checkpoint(*json.loads(row[0])), *row[1:])


def new_checkpoint() -> Checkpoint:
    return Checkpoint(os.urandom(12).hex())


def now() -> int:
    return int(time.time())
