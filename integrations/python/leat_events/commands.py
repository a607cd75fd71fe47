"""Runs commands: reads the states of models, lets the program decide, and appends on a condition."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from .errors import LeatError
from .events import (
    START,
    Appended,
    Cursor,
    Event,
    Query,
    StoredEvent,
    check_events,
    decode_event,
    is_same_event,
    matches,
)
from .folding import Folded, States
from .models import Conflict, Model
from .routes import Routes, condition_of, count_up_to, cursor_of
from .turns import Turns

Decision = Callable[..., Sequence[Event]]
Decided = Sequence[Event] | Awaitable[Sequence[Event]]
AsyncDecision = Callable[..., Decided]

# Matches that all items of a condition together may tolerate.
TOLERATED_MAX = 1_000
# Age of the stream that a command accepts after it has waited for another one, which has just read or committed.
AGE_AFTER_WAIT_MS = 1_000

# The commands whose decisions have led to the code that runs.
DECIDING: ContextVar[tuple["Command", ...]] = ContextVar("leat_deciding", default=())


class StaleReadError(Exception):
    """A decision without events rests on a read that may be old, and no condition would notice that."""


class ConflictError(Exception):
    """The stream has changed since an attempt has read it. A `LeatError` of the decision itself is no such conflict."""

    def __init__(self, error: LeatError) -> None:
        self.error = error


class Command:
    def __init__(
        self,
        routes: Routes,
        states: States,
        turns: Turns,
        models: Sequence[Model[Any]],
        decision: AsyncDecision,
        command_id: str | None,
    ) -> None:
        self._routes = routes
        self._states = states
        self._turns = turns
        self._models = models
        self._decision = decision
        self._id = command_id
        # The id of an event would not do: Leat looks for it only after the cursor, and a later call has a later cursor.
        self._tag = None if command_id is None else f"command:{command_id}"
        self._needs_current_states = False
        self._keys = set(map(states.key_of, models))
        self._is_deciding = False

    async def run(self) -> Appended | None:
        """Decides until the events are stored, or the decision has none. The time limit begins with a conflict."""
        for outer in DECIDING.get():
            if outer._is_deciding and outer._turns is self._turns and outer._keys & self._keys:
                raise RuntimeError("A decision must not call decide on one of its own models")
        with suppress(StaleReadError, ConflictError):
            return await self._attempt()
        for seconds in self._routes.api.pauses():
            await self._routes.api.pause(seconds)
            try:
                return await self._attempt()
            except ConflictError as conflict:
                last = conflict.error
        raise last

    async def _attempt(self) -> Appended | None:
        with ExitStack() as turn:
            has_waited = await self._turns.take(self._keys, turn, self._routes.api.timeout)
            # The condition catches an old state, unless it is narrower than the queries.
            is_narrowed = any(model.is_narrowed for model in self._models)
            may_be_old = has_waited and not self._needs_current_states and not is_narrowed
            max_age_ms = AGE_AFTER_WAIT_MS if may_be_old else None
            self._needs_current_states = True
            parts = [await self._states.current(model, max_age_ms) for model in self._models]
            cursors = [part.cursor for part in parts]
            if self._tag:
                # This read comes last, so that it does not lower the head of the condition.
                earlier, cursor = await self._find_earlier(self._tag, max_age_ms)
                if earlier:
                    turn.close()
                    return await self._repeat(earlier)
                cursors.append(cursor)
            try:
                events = await self._decide(parts)
            except Exception as refusal:
                if max_age_ms is None:
                    raise
                raise StaleReadError from refusal
            if events:
                return await self._append(events, parts, cursors, turn)
            if max_age_ms is not None:
                raise StaleReadError
            return None

    async def _decide(self, parts: Sequence[Folded]) -> Sequence[Event]:
        states = [model.from_json(part.json) for model, part in zip(self._models, parts, strict=True)]
        outer = DECIDING.set((*DECIDING.get(), self))
        self._is_deciding = True
        try:
            decided: Sequence[Event] = await self._routes.api.runtime.result(self._decision(*states), "The decision")
        finally:
            self._is_deciding = False
            DECIDING.reset(outer)
        events = check_events(decided, "The result of a decision")
        if self._tag is None:
            return events
        return [replace(event, tags=[self._tag, *event.tags]) for event in events]

    async def _append(
        self, events: Sequence[Event], parts: Sequence[Folded], cursors: Sequence[Cursor], turn: ExitStack
    ) -> Appended:
        if len({cursor.history for cursor in cursors}) > 1:
            raise ConflictError(
                LeatError(f"The history of {self._routes.name!r} has changed between two reads", code="other_history")
            )
        conflicts = self._conflicts(events, parts)
        # The next command waits only if these events would fail it.
        if not any(matches(item, event) for item, tolerated in conflicts if tolerated == 0 for event in events):
            turn.close()
        items: list[object] = [{**item, "tolerate": tolerated} if tolerated else item for item, tolerated in conflicts]
        if self._tag:
            items.append({"tags": [self._tag]})
        after = min(cursors, key=lambda cursor: count_up_to(cursor.position))
        try:
            return await self._routes.append(events, condition_of(items, after))
        except LeatError as error:
            if error.code in ("condition_failed", "other_history"):
                raise ConflictError(error) from None
            raise

    def _conflicts(self, events: Sequence[Event], parts: Sequence[Folded]) -> list[Conflict]:
        conflicts: list[Conflict] = []
        for model, part in zip(self._models, parts, strict=True):
            conflicts += model.conflicts_of(part.json, events)
        tolerant = sum(conflict.tolerated > 0 for conflict in conflicts)
        # Releases up to 0.1.3 have no editions, and refuse a tolerance.
        can_tolerate = all(part.edition for part in parts)
        share = TOLERATED_MAX // max(tolerant, 1) if can_tolerate else 0
        return [Conflict(item, min(tolerated, share)) for item, tolerated in conflicts]

    async def _find_earlier(self, tag: str, max_age_ms: int | None) -> tuple[list[StoredEvent], Cursor]:
        """The events of the first append with the tag. A later one can have copied it from an event."""
        query: Query = [{"tags": [tag]}]
        pages = [await self._routes.kept_page(query, START, max_age_ms=max_age_ms)]
        while pages[-1]["has_more"]:
            pages.append(await self._routes.kept_page(query, cursor_of(pages[-1]), max_age_ms=max_age_ms))
        tagged = [decode_event(found) for page in pages for found in page["events"] if tag in found["tags"]]
        earlier = []
        for index, event in enumerate(tagged):
            if event.position == tagged[0].position + index and event.timestamp == tagged[0].timestamp:
                earlier.append(event)
        return earlier, cursor_of(pages[-1])

    async def _repeat(self, earlier: Sequence[StoredEvent]) -> Appended:
        """Checks that the decision, on the states from before the earlier command, has the events of that command."""
        first = earlier[0].position
        parts = [await self._states.before(model, first) for model in self._models]
        try:
            events = await self._decide(parts)
        except Exception as refusal:
            raise self._id_in_use(first) from refusal
        if len(events) != len(earlier) or not all(map(is_same_event, events, earlier)):
            raise self._id_in_use(first)
        return Appended(first, earlier[-1].position, is_repeat=True)

    def _id_in_use(self, position: int) -> LeatError:
        message = (
            f"The command_id {self._id!r} has stored events at position {position} of {self._routes.name!r}, and this "
            "call does not decide the same. Another command needs another id. If this is a repeat, keep the time and "
            "random values out of the tags and data of its events"
        )
        return LeatError(message, answer={"position": position}, code="id_in_use")
