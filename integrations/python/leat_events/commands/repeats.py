"""Makes commands idempotent: tells the retry of a command from another command with the same id.

A retry must succeed without storing anything, while a different command that reuses the id must fail with `id_in_use`,
or it would be dropped silently. The events of a command carry its id as a tag, by which a later call finds them. The
tag is also in the append condition, so of two concurrent attempts only one commits, and the other finds its events
after the conflict.

A call with the same hash of its input is a retry. But two callers can send the same id and input, each for an entity
that comes from their login. So if the call reads another entity than the stored events have, its decision must yield
the stored one. Without an equal hash, the decision must yield the stored events. In both cases, it runs on the states
from before the stored command. See "Repeats" in docs/design/clients.md.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Literal, NamedTuple

from ..common.types import START, Appended, Cursor, Event, Query, QueryItem, StoredEvent
from ..errors import LeatError
from ..events.command_tag import COMMAND_PREFIX, INPUT_HASH, with_command_tag
from ..events.declared_type import StoredName
from ..events.due_time import has_other_due_time, other_due_time
from ..events.event_json import decode_event, is_same_event
from ..events.routes import FirstRead, Routes, cursor_of
from ..http.api import Json

InputMatch = Literal["same", "other", "unknown"]


class Search(NamedTuple):
    earlier: list[StoredEvent]
    """The events of the command that has used the id, if there is one."""
    cursor: Cursor
    input: InputMatch
    """How the input of that command compares with the input of the call."""


class CommandId:
    """The events of a command have its id as a tag.

    The id of an event would not do: Leat looks for it only after the cursor, and a later call has a later cursor.
    """

    def __init__(self, routes: Routes, command_id: str, input_hash: str | None) -> None:
        self._routes = routes
        self.id = command_id
        self.tag = COMMAND_PREFIX + command_id
        self.item: QueryItem = {"tags": [self.tag]}
        self.first_read = FirstRead([self.item], START)
        self.input_hash = input_hash

    def tagged(self, event: Event) -> Event:
        if self.input_hash:
            event = replace(event, metadata={**event.metadata, INPUT_HASH: self.input_hash})
        return with_command_tag(event, self.tag)

    async def search(
        self, after: Cursor = START, *, waited: float, max_age_ms: int | None = None, answer: Json | None = None
    ) -> Search:
        """Looks for stored events with this command id.

        Trimmed or expired events are no error here, because each model checks for them in its own read.
        """
        tagged: list[Json] = []
        has_more = True
        while has_more:
            page = answer or await self._routes.page([self.item], after, waited=waited, max_age_ms=max_age_ms)
            answer = None
            tagged += [found for found in page["events"] if self.tag in found["tags"]]
            after = cursor_of(page)
            has_more = page["has_more"]
        earlier = first_append(tagged)
        return Search(list(map(decode_event, earlier)), after, self._compare_input(earlier))

    def _compare_input(self, earlier: Sequence[Json]) -> InputMatch:
        # An erasure removes the hash with the other metadata.
        hashes = {found.get("metadata", {}).get(INPUT_HASH) for found in earlier if not found.get("erased")}
        if not self.input_hash or not any(hashes):
            return "unknown"
        return "same" if hashes == {self.input_hash} else "other"


class EarlierCommand:
    """A command that has stored events under the id of the current call, whose models have the items of `query`."""

    def __init__(self, routes: Routes, command_id: CommandId, search: Search, query: Query) -> None:
        self._routes = routes
        self._id = command_id
        self._stored = search.earlier
        self._input = search.input
        self._positions = Appended(self._stored[0].position, self._stored[-1].position, is_repeat=True)
        # An erasure keeps the tags.
        stored = self._entities_in(event.tags for event in self._stored)
        read = self._entities_in(item.get("tags", ()) for item in query)
        # This has `account:` if the call reads `account:bob`, and the stored events have only other accounts.
        self._compared_prefixes = set(map(prefix_of, read - stored)) & set(map(prefix_of, stored))

    def recognise(self) -> Appended | None:
        """Returns the stored positions if the call is a retry that needs no decision."""
        if self._input != "same" or self._compared_prefixes:
            return None
        return self._positions

    def confirm(self, decided: Sequence[Event]) -> Appended:
        """Returns the stored positions if the decision shows a retry, and fails with `id_in_use` otherwise."""
        is_retry = self._input == "same" and self._compared_tags(decided) == self._compared_tags(self._stored)
        # Equal events count with any input, because another release may declare other tags for them.
        if not is_retry and not self._has_stored_events(decided):
            raise self.other_command()
        if self._input != "same":
            self._check_due_times(decided)
        return self._positions

    def other_command(self) -> LeatError:
        if self._input == "same":
            prefixes = " and ".join(map(repr, sorted(self._compared_prefixes)))
            return self._in_use(
                f"This call has the same input, but reads another {prefixes} tag, and does not decide the stored ones. "
                "Another caller needs another id. If this is a retry, its events are stored. Keep the id, and derive "
                "such tags from the request"
            )
        hint = " Those events have no hash of this command_name, input and input_key." if self._id.input_hash else ""
        return self._in_use(
            f"This call does not decide the same.{hint} Another command needs another id. If this is a repeat, its "
            "events are stored. Keep the id, and keep the time and random values out of the tags and data of its events"
        )

    def _check_due_times(self, decided: Sequence[Event]) -> None:
        if self._input == "other" and has_other_due_time(decided, self._stored):
            raise self._in_use("This call has another input and another due time. Another command needs another id")
        difference = other_due_time(decided, self._stored, self._routes.api.store_time_ms)
        if difference is None:
            return
        if not difference.has_fired:
            raise self._in_use(f"This call is no retry, because {difference}")
        # It is logged each time, because each concerns another request that may be dropped.
        self._routes.warn(f"{self._describe()} This call counts as a retry, although {difference}")

    def _in_use(self, reason: str) -> LeatError:
        return LeatError(f"{self._describe()} {reason}", answer={"position": self._positions.first}, code="id_in_use")

    def _describe(self) -> str:
        place = f"position {self._positions.first} of {self._routes.name!r}"
        return f"The command_id {self._id.id!r} has stored events at {place}."

    def _entities_in(self, tag_lists: Iterable[Iterable[str]]) -> set[str]:
        """The tags that have a prefix, without that of the command."""
        return {tag for tags in tag_lists for tag in tags if ":" in tag and tag != self._id.tag}

    def _compared_tags(self, events: Sequence[Event]) -> set[str]:
        entities = self._entities_in(event.tags for event in events)
        return {tag for tag in entities if prefix_of(tag) in self._compared_prefixes}

    def _has_stored_events(self, decided: Sequence[Event]) -> bool:
        return len(decided) == len(self._stored) and all(map(self._is_stored_as, decided, self._stored))

    def _is_stored_as(self, event: Event, stored: StoredEvent) -> bool:
        if isinstance(event.type, StoredName):
            return event.type.declared.is_stored_as(event, stored)
        # Events that were stored up to 0.1.4 begin with this tag, and can have others that the decision had copied.
        if stored.tags[0] == self._id.tag:
            own = [tag for tag in stored.tags if tag in event.tags or not tag.startswith(COMMAND_PREFIX)]
            stored = replace(stored, tags=own)
        return is_same_event(event, stored)


def prefix_of(tag: str) -> str:
    """Returns `account:` for `account:7`."""
    return tag[: tag.index(":") + 1]


def first_append(tagged: Sequence[Json]) -> list[Json]:
    """The events of the first append with a tag. A later one can have copied it from an event."""
    return [
        event
        for index, event in enumerate(tagged)
        if event["position"] == tagged[0]["position"] + index and event["timestamp"] == tagged[0]["timestamp"]
    ]
