"""Runs one command on models: reads their states, calls the user's decision, and appends its events.

Other writers can append between the read and the append. So a command uses optimistic concurrency control: its append
condition fails if a conflicting event follows the lowest position up to which the models were read. The command then
reads and decides again, until the client's timeout. Commands of one client on the same model queue for a *turn*, which
only avoids conflicts; correctness rests on the condition.

A decision that refuses appends nothing, so no condition checks the states that it saw. Before a refusal counts, the
states are therefore *aligned*: brought to one position, so that they existed at the same moment.

The events are stored by one atomic append, so a crash leaves all of them or none. `repeats` recognises the retry of a
command with an id. See docs/design/clients.md.
"""

import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from contextvars import ContextVar
from typing import Any, NamedTuple

from ..common.turns import Turns
from ..common.types import Cursor, Decided, Event
from ..errors import LeatError, is_id_of_erased
from ..events.append import check_events, prepared, with_first_id
from ..events.queries import matches
from ..events.routes import Receipt, Routes, condition_of, count_up_to
from ..models.fold import Folded
from ..models.model import Model
from ..models.states import Bounds, Planned, States
from .repeats import CommandId, EarlierCommand, Search
from .results import Results
from .trial import Conflict, try_events

Decision = Callable[..., Sequence[Event]]
DecisionResult = Sequence[Event] | Awaitable[Sequence[Event]]
AsyncDecision = Callable[..., DecisionResult]

# The share of the timeout for which a command may hold its turn. A waiter stops waiting when this share is left.
HOLD_SHARE = 1 / 6
# How stale a read may be after the command has waited for another one, which has just read or committed.
AGE_AFTER_WAIT_MS = 1_000

# The commands inside whose decisions the current code runs, to detect a nested `decide` on the same model.
DECIDING: ContextVar[tuple["Command", ...]] = ContextVar("leat_deciding", default=())


class ConflictError(Exception):
    """The stream has changed during an attempt. A `LeatError` of the decision itself is no such conflict."""

    def __init__(self, error: LeatError) -> None:
        self.error = error


class Approval(NamedTuple):
    """Decided events that each model could apply in a trial run, and the items of their append condition."""

    events: Sequence[Event]
    has_own_id: bool
    conflicts: list[Conflict]


class Refusal(NamedTuple):
    error: Exception | None
    """The error of the decision or its trial run. It is `None` if the decision has returned no events."""


class Command:
    def __init__(
        self,
        routes: Routes,
        states: States,
        turns: Turns,
        models: Sequence[Model[Any]],
        decision: AsyncDecision,
        command_id: CommandId | None,
        metadata: Mapping[str, str],
    ) -> None:
        self._routes = routes
        self._states = states
        self._turns = turns
        self._identities = [states.identify(model) for model in models]
        self._query = [item for identity in self._identities for item in identity.model.query]
        self._results = Results(routes, [identity.model.bound_query for identity in self._identities])
        self._turn_names = {repr(routes.name) + one.query_json + one.model.name for one in self._identities}
        # Whether the condition can miss events that change a state.
        self._is_narrowed = any(model.is_narrowed for model in models)
        self._decision = decision
        self._metadata = metadata
        self._id = command_id
        self._waits_until = time.monotonic() + (1 - HOLD_SHARE) * routes.api.timeout
        self._waited = 0.0
        self._unsaved: list[Folded] = []
        self._is_first_attempt = True
        self._is_deciding = False

    async def run(self) -> Decided | None:
        """Decides until the events are stored, or the decision has none."""
        for outer in DECIDING.get():
            if outer._is_deciding and outer._turns is self._turns and outer._turn_names & self._turn_names:
                raise RuntimeError("A decision must not call decide on one of its own models")
        for seconds in self._routes.api.pauses_after_first(lambda: self._waited):
            await self._routes.api.pause(seconds)
            try:
                return await self._attempt()
            except ConflictError as conflict:
                last = conflict.error
        raise last

    async def _attempt(self) -> Decided | None:
        with ExitStack() as turn:
            arrived_at = time.monotonic()
            has_waited = await self._turns.take(self._turn_names, turn, self._waits_until - arrived_at)
            if has_waited:
                self._waited += time.monotonic() - arrived_at
            if self._waited > self._routes.api.timeout:
                raise timed_out(self._routes.api.timeout)
            # The condition catches an old state, unless it is narrower than the queries.
            may_be_old = has_waited and self._is_first_attempt and not self._is_narrowed
            self._is_first_attempt = False
            return await self._decide(turn, AGE_AFTER_WAIT_MS if may_be_old else None)

    async def _decide(self, turn: ExitStack, max_age_ms: int | None) -> Decided | None:
        states, search = await self._read(max_age_ms)
        if search and search.earlier:
            turn.close()
            return await self._repeat(search)
        searched = [search.cursor] if search else []
        self._check_one_history(states, searched)
        self._unsaved += filter(self._states.cache, states)

        # A condition catches appends between the reads, unless it is narrower. It misses erasures.
        aligns_first = self._is_narrowed or not have_one_edition(states)
        if aligns_first:
            states = await self._align(states)
        verdict = await self._judge(states)
        if isinstance(verdict, Refusal):
            # This command will hardly fail the next one, which therefore need not wait for further reads.
            turn.close()
        # No condition checks a refusal, so it must rest on current states of one moment.
        if isinstance(verdict, Refusal) and max_age_ms is not None:
            return await self._decide(turn, None)
        if isinstance(verdict, Refusal) and not aligns_first:
            aligned = await self._align(states)
            if not are_equal(aligned, states):
                verdict = await self._judge(aligned)
            states = aligned
        if isinstance(verdict, Approval):
            return await self._append(turn, verdict, states, lowest([*cursors_of(states), *searched]))
        await self._save()
        return await self._refuse(verdict, states, search)

    async def _read(self, max_age_ms: int | None) -> tuple[list[Folded], Search | None]:
        bounds = Bounds(self._waited, max_age_ms)
        plans = [self._states.plan(identity, bounds) for identity in self._identities]
        reads = [self._id.first_read] if self._id else []
        reads += map(self._states.first_read, plans)
        answers = await self._routes.first_pages(reads, self._waited, max_age_ms)
        searched = answers.pop(0) if self._id else None
        plans = [plan._replace(answer=answer) for plan, answer in zip(plans, answers, strict=True)]
        if self._id and (searched or self._id.input_hash):
            search = await self._id.search(waited=self._waited, max_age_ms=max_age_ms, answer=searched)
            states = [] if search.earlier else [await self._states.run(plan) for plan in plans]
            return states, search
        return await self._fold_and_search(plans, max_age_ms)

    async def _fold_and_search(
        self, plans: list[Planned], max_age_ms: int | None
    ) -> tuple[list[Folded], Search | None]:
        """Folds the models, and then searches for the command id.

        In the other order, the search would have the lowest head, and widen the range of the append condition.
        """
        try:
            states = [await self._states.run(plan) for plan in plans]
        except Exception as error:
            # A duplicate does not need the current states, which may be slow to fold, or fail at a later erased event.
            is_outage = isinstance(error, LeatError) and error.is_temporary()
            search = None if is_outage else await self._search(max_age_ms)
            if search and search.earlier:
                return [], search
            raise
        return states, await self._search(max_age_ms)

    async def _search(self, max_age_ms: int | None) -> Search | None:
        return await self._id.search(waited=self._waited, max_age_ms=max_age_ms) if self._id else None

    async def _align(self, states: list[Folded]) -> list[Folded]:
        """Brings states to the highest of their heads, so that they have existed at the same moment."""
        end = max(folded.end for folded in states)
        has_one_edition = have_one_edition(states)
        bounds = Bounds(self._waited, before=end)
        aligned = [
            folded if folded.end == end and has_one_edition else await self._states.advance(folded, bounds)
            for folded in states
        ]
        self._check_one_history([*states, *aligned])
        # An erasure that has changed none of the states does not matter.
        if have_one_edition([*states, *aligned]) or are_equal(aligned, states):
            return aligned
        raise ConflictError(self._routes.other_edition())

    async def _judge(self, states: list[Folded]) -> Approval | Refusal:
        """Calls the user's decision, and checks on copies of the states that each model can apply its events."""
        try:
            decided = await self._call_decision(states)
            if not decided:
                return Refusal(None)
            events = with_first_id(decided)
            return Approval(events, decided[0].id is not None, try_events(states, events))
        except Exception as error:  # noqa: BLE001 (it is raised if the states prove to be current)
            return Refusal(error)

    async def _call_decision(self, states: list[Folded]) -> list[Event]:
        outer = DECIDING.set((*DECIDING.get(), self))
        self._is_deciding = True
        try:
            returned = self._decision(*[folded.state() for folded in states])
            decided: Sequence[Event] = await self._routes.api.runtime.result(returned, "The decision")
        finally:
            self._is_deciding = False
            DECIDING.reset(outer)
        events = prepared(
            check_events(decided, "The result of a decision"), self._query, self._routes.declarations, self._metadata
        )
        return [self._id.tagged(event) for event in events] if self._id else events

    async def _refuse(self, refusal: Refusal, states: list[Folded], search: Search | None) -> Decided | None:
        # A concurrent attempt with the same id may have committed after the search, and have caused this refusal.
        if self._id and search and any(folded.end > count_up_to(search.cursor.position) for folded in states):
            later = await self._id.search(search.cursor, waited=self._waited)
            if later.earlier:
                return await self._repeat(later)
        if refusal.error:
            raise refusal.error
        return None

    async def _repeat(self, search: Search) -> Decided:
        """Handles a command whose id is already stored.

        It returns the stored events for a duplicate, and fails with `id_in_use` otherwise. If the input does not
        settle that, the decision runs on the states from before the stored command.
        """
        assert self._id, "only a command with an id searches"
        earlier = EarlierCommand(self._routes, self._id, search, self._query)
        if recognised := earlier.recognise():
            return self._results.of_stored(recognised, search.earlier)
        bounds = Bounds(self._waited, before=search.earlier[0].position)
        states = [await self._states.read(identity, bounds) for identity in self._identities]
        self._check_one_history(states, [search.cursor])
        try:
            decided = await self._call_decision(states)
        except Exception as refusal:
            raise earlier.other_command() from refusal
        return self._results.of_stored(earlier.confirm(decided), search.earlier)

    async def _append(self, turn: ExitStack, approval: Approval, states: list[Folded], after: Cursor) -> Decided:
        events, has_own_id, conflicts = approval
        strict = approval._replace(conflicts=[Conflict(conflict.item) for conflict in conflicts])
        # A stream without an index has no edition, and gets a strict condition.
        if approval != strict and not all(folded.snapshot.edition for folded in states):
            return await self._append(turn, strict, states, after)
        # The next command waits only if these events would fail it.
        if not any(matches(item, event) for item, tolerated in conflicts if tolerated == 0 for event in events):
            turn.close()
        await self._save()
        items: list[object] = [{**item, "tolerate": tolerated} if tolerated else item for item, tolerated in conflicts]
        if self._id:
            items.append(self._id.item)
        oldest = max(folded.oldest for folded in states)
        try:
            earlier = await find_by_id(self._routes, events, oldest, after, self._waited) if has_own_id else None
            receipt = earlier or await self._routes.append_with_receipt(
                events, condition_of(items, after), has_own_id=has_own_id, waited=self._waited
            )
        except LeatError as error:
            if is_lost_race(error, self._id) or error.code == "other_history":
                raise ConflictError(error) from None
            raise
        return await self._results.of_receipt(receipt, events, after.history)

    async def _save(self) -> None:
        """Saves the states that are due for a snapshot.

        This runs before the append, so that a cancellation during a save cannot hide a successful append.
        """
        while self._unsaved:
            await self._states.save(self._unsaved.pop())

    def _check_one_history(self, states: list[Folded], searched: Iterable[Cursor] = ()) -> None:
        if len({cursor.history for cursor in [*cursors_of(states), *searched]}) > 1:
            message = f"The history of {self._routes.name!r} has changed between two reads"
            raise ConflictError(LeatError(message, code="other_history"))


async def find_by_id(
    routes: Routes, events: Sequence[Event], oldest: int, after: Cursor, waited: float = 0
) -> Receipt | None:
    """Looks for an earlier append with the id of the first event. `oldest` is the first position that the stream has.

    Leat looks for an id only after the cursor of a condition, and a later command has a later cursor. So the events
    first go with a condition that covers the whole stream. It fails, unless Leat finds the id.
    """
    while count_up_to(after.position) > oldest:
        any_event = condition_of([{}], Cursor(oldest - 1 if oldest else None, after.history))
        try:
            return await routes.append_with_receipt(
                events, any_event, has_own_id=True, only_searches=True, waited=waited
            )
        except LeatError as error:
            if error.code == "condition_failed":
                break
            if error.code != "events_gone" or error.oldest is None or error.oldest <= oldest:
                raise
            oldest = error.oldest
    return None


def is_lost_race(error: LeatError, command_id: CommandId | None) -> bool:
    """Whether another append came first, so that the next attempt must read again.

    Erased events that equal those of a command with an id have its tag, by which that attempt finds them.
    """
    return error.code == "condition_failed" or (command_id is not None and is_id_of_erased(error))


def timed_out(seconds: float) -> LeatError:
    fact = f"The command has waited for others on its model for more than {seconds} seconds, and has stored nothing"
    return LeatError(f"{fact}. Repeat it, or raise the timeout", code="timed_out")


def have_one_edition(states: list[Folded]) -> bool:
    return len({folded.snapshot.edition for folded in states}) == 1


def are_equal(states: list[Folded], earlier: list[Folded]) -> bool:
    return all(map(Folded.has_state_of, states, earlier))


def cursors_of(states: list[Folded]) -> list[Cursor]:
    return [folded.snapshot.cursor for folded in states]


def lowest(cursors: list[Cursor]) -> Cursor:
    return min(cursors, key=lambda cursor: count_up_to(cursor.position))
