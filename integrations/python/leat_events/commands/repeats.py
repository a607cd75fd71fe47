"""Recognises a repeated command by its id."""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from ..common.types import START, Appended, Cursor, Event, QueryItem, StoredEvent
from ..errors import LeatError
from ..events.command_tag import COMMAND_PREFIX, INPUT_HASH, with_command_tag
from ..events.declared_type import StoredName
from ..events.event_json import decode_event, is_same_event
from ..events.routes import FirstRead, Routes, cursor_of
from ..http.api import Json


class Search(NamedTuple):
    earlier: list[StoredEvent]
    """The events of the command that has used the id, if there is one."""
    cursor: Cursor
    has_same_input: bool
    """Such a repeat needs no decision."""


class CommandId:
    """The events of a command have its id as a tag.

    The id of an event would not do: Leat looks for it only after the cursor, and a later call has a later cursor.
    """

    def __init__(self, routes: Routes, command_id: str, input_hash: str | None) -> None:
        self._routes = routes
        self._id = command_id
        self._tag = COMMAND_PREFIX + command_id
        self.item: QueryItem = {"tags": [self._tag]}
        self.first_read = FirstRead([self.item], START)
        self.input_hash = input_hash

    def tagged(self, event: Event) -> Event:
        if self.input_hash:
            event = replace(event, metadata={**event.metadata, INPUT_HASH: self.input_hash})
        return with_command_tag(event, self._tag)

    async def search(
        self, after: Cursor = START, *, waited: float, max_age_ms: int | None = None, answer: Json | None = None
    ) -> Search:
        """Each model knows whether it may miss events that are gone, so this read does not ask."""
        tagged: list[Json] = []
        has_more = True
        while has_more:
            page = answer or await self._routes.page([self.item], after, waited=waited, max_age_ms=max_age_ms)
            answer = None
            tagged += [found for found in page["events"] if self._tag in found["tags"]]
            after = cursor_of(page)
            has_more = page["has_more"]
        earlier = first_append(tagged)
        # An erasure removes the hash with the other metadata.
        hashes = {found.get("metadata", {}).get(INPUT_HASH) for found in earlier if not found.get("erased")}
        has_same_input = self.input_hash is not None and hashes == {self.input_hash}
        return Search(list(map(decode_event, earlier)), after, has_same_input)

    def confirm(self, decided: Sequence[Event], earlier: Sequence[StoredEvent]) -> Appended:
        """Returns the positions of the earlier command if the decision has the same events."""
        if len(decided) != len(earlier) or not all(map(self._is_stored_as, decided, earlier)):
            raise self.in_use(earlier)
        return repeat_of(earlier)

    def in_use(self, earlier: Sequence[StoredEvent]) -> LeatError:
        position = earlier[0].position
        hint = " Those events have no hash of this command_name, input and input_key." if self.input_hash else ""
        message = (
            f"The command_id {self._id!r} has stored events at position {position} of {self._routes.name!r}, and this "
            f"call does not decide the same.{hint} Another command needs another id. If this is a repeat, its events "
            "are stored. Keep the id, and keep the time and random values out of the tags and data of its events"
        )
        return LeatError(message, answer={"position": position}, code="id_in_use")

    def _is_stored_as(self, event: Event, stored: StoredEvent) -> bool:
        if isinstance(event.type, StoredName):
            return event.type.declared.is_stored_as(event, stored)
        # Releases up to 0.1.4 have put the tag first, and have stored the tags that a decision had copied.
        if stored.tags[0] == self._tag:
            own = [tag for tag in stored.tags if tag in event.tags or not tag.startswith(COMMAND_PREFIX)]
            stored = replace(stored, tags=own)
        return is_same_event(event, stored)


def repeat_of(earlier: Sequence[StoredEvent]) -> Appended:
    return Appended(earlier[0].position, earlier[-1].position, is_repeat=True)


def first_append(tagged: Sequence[Json]) -> list[Json]:
    """The events of the first append with a tag. A later one can have copied it from an event."""
    return [
        event
        for index, event in enumerate(tagged)
        if event["position"] == tagged[0]["position"] + index and event["timestamp"] == tagged[0]["timestamp"]
    ]
