"""Runs one command on a query: reads the events that match, calls the user's decision, and appends its events.

Unlike a command on models, it keeps no state, so each call reads all matches. The append condition fails if another
match has come meanwhile, and the command then reads that match and decides again. The tag of a command id is part of
the read and of the condition, so one read also finds an earlier command with that id.
"""

from collections.abc import Mapping, Sequence
from copy import deepcopy
from typing import Any, cast

from ..common.types import START, Decided, Event, Query, TypedQuery
from ..errors import LeatError
from ..events.append import check_events, prepared, with_first_id
from ..events.queries import without_copied_tag
from ..events.read import Span
from ..events.routes import Routes, condition_of
from ..http.api import Json
from .command import AsyncDecision, find_by_id, is_lost_race
from .repeats import CommandId, EarlierCommand
from .results import Results


def as_query(subject: object) -> Query | TypedQuery[Any] | None:
    """The first argument of `decide`, if it is a query. An empty list is none, because it may lack its models."""
    if isinstance(subject, TypedQuery):
        return subject
    if isinstance(subject, list | tuple) and subject and all(isinstance(item, Mapping) for item in subject):
        return cast(Query, subject)
    return None


class QueryCommand:
    def __init__(
        self,
        routes: Routes,
        query: Query | TypedQuery[Any],
        decision: AsyncDecision,
        command_id: CommandId | None,
        metadata: Mapping[str, str],
    ) -> None:
        self._routes = routes
        self._bound = routes.bind(query)
        self._query = [without_copied_tag(item) for item in self._bound.items]
        self._results = Results(routes, [self._bound])
        self._decision = decision
        self._id = command_id
        self._metadata = metadata
        # An empty query matches all events, and so includes those of an earlier command.
        boundary = [*self._query, command_id.item] if command_id and self._query else self._query
        self._unread = Span(boundary, START)
        self._found: list[Json] = []

    async def run(self) -> Decided | None:
        """Decides until the events are stored, or the decision has none."""
        for seconds in self._routes.api.pauses_after_first(lambda: 0):
            await self._routes.api.pause(seconds)
            await self._read()
            if self._id and any(self._id.tag in event["tags"] for event in self._found):
                return await self._repeat(self._id)
            decided = await self._decide(self._found)
            if not decided:
                return None
            condition = condition_of(list(self._unread.query), self._unread.after)
            has_own_id = decided[0].id is not None
            events = with_first_id(decided)
            try:
                earlier = await find_by_id(self._routes, events, 0, self._unread.after) if has_own_id else None
                receipt = earlier or await self._routes.append_with_receipt(events, condition, has_own_id=has_own_id)
            except LeatError as error:
                if not is_lost_race(error, self._id):
                    raise
                last = error
            else:
                return await self._results.of_receipt(receipt, events, self._unread.after.history)
        raise last

    async def _read(self) -> None:
        has_more = True
        while has_more:
            page, self._unread = await self._unread.next_page(self._routes)
            self._found += page["events"]
            has_more = page["has_more"]

    async def _decide(self, found: Sequence[Json]) -> list[Event]:
        # A decision that changes its argument must not change that of the next attempt.
        events = list(map(self._bound.decode, self._routes.accepted(deepcopy(list(found)))))
        decided: Sequence[Event] = await self._routes.api.runtime.result(self._decision(events), "The decision")
        checked = check_events(decided, "The result of a decision")
        complete = prepared(checked, self._query, self._routes.declarations, self._metadata)
        return [self._id.tagged(event) for event in complete] if self._id else complete

    async def _repeat(self, command_id: CommandId) -> Decided:
        """Returns the stored events for a duplicate, and fails with `id_in_use` for another command."""
        search = await command_id.search(waited=0)
        if not search.earlier:
            raise self._routes.other_edition()
        earlier = EarlierCommand(self._routes, command_id, search, self._query)
        if recognised := earlier.recognise():
            return self._results.of_stored(recognised, search.earlier)
        # The condition of the earlier command has ensured that it has seen exactly these events.
        first = search.earlier[0].position
        try:
            decided = await self._decide([event for event in self._found if event["position"] < first])
        except Exception as refusal:
            raise earlier.other_command() from refusal
        return self._results.of_stored(earlier.confirm(decided), search.earlier)
