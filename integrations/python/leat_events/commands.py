"""Runs commands: reads the states of models, lets the program decide, and appends on a condition."""

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from threading import Lock, get_ident
from typing import Any
from weakref import WeakValueDictionary

from .errors import LeatError
from .events import (
    START,
    Appended,
    Cursor,
    Event,
    StoredEvent,
    check_events,
    decode_event,
    is_same_event,
    matches,
)
from .folding import Folded, States
from .models import Conflict, Model
from .routes import Routes, condition_of, count_up_to, cursor_of

Decision = Callable[..., Sequence[Event]]

# Matches that all items of a condition together may tolerate.
TOLERATED_MAX = 1_000
# Age of the stream that a command accepts after it has waited for another one, which has just read or committed.
AGE_AFTER_WAIT_MS = 1_000


class Turn:
    """The right to decide on one model."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._thread: int | None = None

    def take(self) -> bool:
        """Returns whether the thread had to wait."""
        if self._thread == get_ident():
            raise RuntimeError("A decision must not call decide on one of its own models")
        has_waited = not self._lock.acquire(blocking=False)
        if has_waited:
            self._lock.acquire()
        self._thread = get_ident()
        return has_waited

    def release(self) -> None:
        self._thread = None
        self._lock.release()


class Turns:
    """Lets the commands of a client on one model take turns, instead of failing each other."""

    def __init__(self) -> None:
        self._lock = Lock()
        # The key has the id of the process, because a fork lacks the threads that would release a turn.
        self._turns = WeakValueDictionary[tuple[int, str], Turn]()

    def take(self, keys: Iterable[str], held: ExitStack) -> bool:
        """Takes turns until `held` is closed. Returns whether the thread had to wait."""
        has_waited = False
        # With one order for all commands, no two can wait for each other.
        for key in sorted(set(keys)):
            with self._lock:
                turn = self._turns.setdefault((os.getpid(), key), Turn())
            has_waited |= turn.take()
            held.callback(turn.release)
        return has_waited


class StaleReadError(Exception):
    """A decision without events rests on a read that may be old, and no condition would notice that."""


class ConflictError(Exception):
    """The stream has changed since an attempt has read it. A `LeatError` of the decision itself is no such conflict."""

    def __init__(self, error: LeatError) -> None:
        self.error = error


class Command:
    def __init__(
        self, routes: Routes, states: States, turns: Turns, models: Sequence[Model[Any]], decision: Decision, command_id: str | None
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

    def run(self) -> Appended | None:
        """Decides until the events are stored, or the decision has none. The time limit begins with the first conflict."""
        with suppress(StaleReadError, ConflictError):
            return self._attempt()
        for _ in self._routes.transport.attempts():
            try:
                return self._attempt()
            except ConflictError as conflict:
                last = conflict.error
        raise last

    def _attempt(self) -> Appended | None:
        with ExitStack() as turn:
            has_waited = self._turns.take(map(self._states.key_of, self._models), turn)
            # The condition catches an old state, unless it is narrower than the queries.
            is_narrowed = any(model.is_narrowed for model in self._models)
            may_be_old = has_waited and not self._needs_current_states and not is_narrowed
            max_age_ms = AGE_AFTER_WAIT_MS if may_be_old else None
            self._needs_current_states = True
            parts = [self._states.current(model, max_age_ms) for model in self._models]
            cursors = [part.cursor for part in parts]
            if self._tag:
                # This read comes last, so that it does not lower the head of the condition.
                earlier, cursor = self._find_earlier(self._tag, max_age_ms)
                if earlier:
                    turn.close()
                    return self._repeat(earlier)
                cursors.append(cursor)
            try:
                events = self._decide(parts)
            except Exception as refusal:
                if max_age_ms is None:
                    raise
                raise StaleReadError from refusal
            if events:
                return self._append(events, parts, cursors, turn)
            if max_age_ms is not None:
                raise StaleReadError
            return None

    def _decide(self, parts: Sequence[Folded]) -> Sequence[Event]:
        states = [model.from_json(part.json) for model, part in zip(self._models, parts, strict=True)]
        events = check_events(self._decision(*states), "The result of a decision")
        if self._tag is None:
            return events
        return [replace(event, tags=[self._tag, *event.tags]) for event in events]

    def _append(self, events: Sequence[Event], parts: Sequence[Folded], cursors: Sequence[Cursor], turn: ExitStack) -> Appended:
        if len({cursor.history for cursor in cursors}) > 1:
            raise ConflictError(LeatError(f"The history of {self._routes.name!r} has changed between two reads", code="other_history"))
        conflicts = self._conflicts(events, parts)
        # The next command waits only if these events would fail it.
        if not any(matches(item, event) for item, tolerated in conflicts if tolerated == 0 for event in events):
            turn.close()
        items: list[object] = [{**item, "tolerate": tolerated} if tolerated else item for item, tolerated in conflicts]
        if self._tag:
            items.append({"tags": [self._tag]})
        after = min(cursors, key=lambda cursor: count_up_to(cursor.position))
        try:
            return self._routes.append(events, condition_of(items, after))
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

    def _find_earlier(self, tag: str, max_age_ms: int | None) -> tuple[list[StoredEvent], Cursor]:
        """The events of the first append with the tag. A later one can have the tag too, if it has copied the tags of an event."""
        pages = list(self._routes.pages([{"tags": [tag]}], START, max_age_ms=max_age_ms))
        tagged = [decode_event(found) for page in pages for found in page["events"] if tag in found["tags"]]
        earlier = []
        for index, event in enumerate(tagged):
            if event.position == tagged[0].position + index and event.timestamp == tagged[0].timestamp:
                earlier.append(event)
        return earlier, cursor_of(pages[-1])

    def _repeat(self, earlier: Sequence[StoredEvent]) -> Appended:
        """Checks that the decision, on the states from before the earlier command, has the events of that command."""
        first = earlier[0].position
        parts = [self._states.before(model, first) for model in self._models]
        try:
            events = self._decide(parts)
        except Exception as refusal:
            raise self._id_in_use(first) from refusal
        if len(events) != len(earlier) or not all(map(is_same_event, events, earlier)):
            raise self._id_in_use(first)
        return Appended(first, earlier[-1].position, is_repeat=True)

    def _id_in_use(self, position: int) -> LeatError:
        message = (
            f"The command_id {self._id!r} has stored events at position {position} of {self._routes.name!r}, and this call does not "
            "decide the same. Another command needs another id. If this is a repeat, keep the time and random values out of the tags "
            "and data of its events"
        )
        return LeatError(message, answer={"position": position}, code="id_in_use")
