"""Events, queries and cursors, and their form in JSON."""

import json
import math
import os
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypedDict, cast

from .tags import is_of_command, unmarked

# The type of the data of events. Python has defaults for type variables from 3.13 on, and only checkers need them.
if TYPE_CHECKING:
    from typing_extensions import TypeVar

    D = TypeVar("D", default=Any)
else:
    from typing import TypeVar

    D = TypeVar("D")


class QueryItem(TypedDict, total=False):
    """Matches an event that has one of the `types` and all `tags`. A missing or empty list does not restrict."""

    types: Sequence[str]
    tags: Sequence[str]
    stream: str
    """In a feed, the stream from which the event comes."""


Query = Sequence[QueryItem]
"""An event must match one of the items. A query without items matches every event."""


@dataclass(frozen=True)
class Event:
    type: str
    tags: Sequence[str] = ()
    """The entities that the event concerns."""
    data: Any = None
    """What `json.dumps` accepts, or bytes."""
    _: KW_ONLY
    id: str | None = None
    """Leat recognises a repeated append by the id of its first event, which is random by default."""
    metadata: Mapping[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        check_names(self.tags, "The tags of an event")


@dataclass(frozen=True)
class StoredEvent(Event, Generic[D]):
    data: D = field(default=cast(Any, None))
    _: KW_ONLY
    position: int
    timestamp: int
    """Milliseconds since 1970."""
    erased: bool = False
    """Whether the data and metadata were erased."""
    stream: str | None = None
    """In a feed, the stream from which the event comes."""


@dataclass(frozen=True)
class TypedQuery(Generic[D]):
    """A query whose events have instances of classes as their data. `EventTypes.query` makes one."""

    items: Query
    decode: Callable[[StoredEvent], StoredEvent[D]]
    classes: Sequence[type] = ()


AnyQuery = Query | TypedQuery[Any]


class Cursor(NamedTuple):
    """How far a read has got. In an empty stream, `position` is `None`."""

    position: int | None
    history: str | None


START = Cursor(None, None)
# Leat takes no data that is nested more deeply.
DEPTH_MAX = 100


class Batch(NamedTuple, Generic[D]):
    events: list[StoredEvent[D]]
    cursor: Cursor


class Condition(NamedTuple):
    """No event after the cursor may match. Without a cursor, no event at all may match."""

    fail_if_events_match: AnyQuery
    after: Cursor | None = None


@dataclass(frozen=True)
class Appended:
    """The positions of the events of an append."""

    first: int
    last: int
    is_repeat: bool = field(default=False, compare=False)
    """Whether Leat had these events already, under the `id` or `command_id` that the caller gave."""


@dataclass(frozen=True)
class Erasure:
    """What an erasure has removed, or what a dry run would remove."""

    events: int
    """Those that were erased before do not count."""
    copies: int
    """Their copies in feeds and among parked events."""
    is_complete: bool
    """Only a dry run can be incomplete. Its numbers are then lower bounds, or its lists are cut."""
    types: Mapping[str, int]
    """In a dry run by a token that may read, the number of events of each type."""
    other_tags: Mapping[str, int]
    """In such a dry run, the number of events for each tag that the query does not name. They would lose data, too."""


@dataclass(frozen=True)
class Link:
    """Lets a browser read the events of a query. The first four fields are options of the client for TypeScript."""

    url: str
    basin: str
    stream: str
    link: str
    expires_at: str
    """A time in the form of RFC 3339."""
    events_url: str
    """The whole address, for `fetch` or `EventSource`."""


def encode_event(event: Event) -> dict[str, Any]:
    encoded: dict[str, Any] = {"type": event.type, "tags": list(event.tags)}
    if isinstance(event.data, bytes):
        encoded["data_base64"] = b64encode(event.data).decode()
    elif event.data is not None:
        encoded["data"] = event.data
    if event.id is not None:
        encoded["id"] = event.id
    if event.metadata:
        encoded["metadata"] = dict(event.metadata)
    return encoded


def decode_event(found: dict[str, Any]) -> StoredEvent:
    # A long read would spend most of its time in the `__init__` of the frozen class.
    event: StoredEvent = object.__new__(StoredEvent)
    vars(event).update(
        type=found["type"] or "",
        tags=found["tags"],
        data=b64decode(found["data_base64"]) if "data_base64" in found else found.get("data"),
        id=found.get("id"),
        metadata=unmarked(found["metadata"], found["tags"]) if "metadata" in found else {},
        position=found["position"],
        timestamp=found["timestamp"],
        erased=found.get("erased", False),
        stream=found.get("stream"),
    )
    return event


def with_first_id(events: Sequence[Event]) -> Sequence[Event]:
    """Leat recognises a repeated append by the id of its first event."""
    return events if events[0].id is not None else [replace(events[0], id=os.urandom(16).hex()), *events[1:]]


def without_copied_tags(event: Event, query: Query) -> Event:
    """The event without the tags of other commands. It keeps those by which `query` would find it the next time."""
    tags = [tag for tag in event.tags if not is_of_command(tag) or any(tag in item.get("tags", ()) for item in query)]
    return event if len(tags) == len(event.tags) else replace(event, tags=tags)


def without_copied_tag(item: QueryItem, is_copied: Callable[[str], bool] = is_of_command) -> QueryItem:
    """Leaves out the tag of a command beside other tags. An item that has it alone asks for that command."""
    tags = [tag for tag in item.get("tags", ()) if not is_copied(tag)]
    return {**item, "tags": tags} if tags else item


def data_of(body: bytes) -> Any:
    """Leat returns a body as JSON if it is JSON without white space around it."""
    if body == body.strip():
        with suppress(ValueError, RecursionError):
            # `int` refuses the constants that JSON lacks, such as NaN.
            data = json.loads(body.decode() or "null", parse_constant=int)
            if depth_of(data) <= DEPTH_MAX:
                return data
    return body


def depth_of(data: Any) -> int:
    depth = 0
    level = [data]
    while containers := [value for value in level if isinstance(value, list | dict)]:
        depth += 1
        level = [
            value
            for container in containers
            for value in (container.values() if isinstance(container, dict) else container)
        ]
    return depth


def matches(item: QueryItem, event: Event) -> bool:
    types = item.get("types")
    has_type = not types or event.type in types
    return has_type and all(tag in event.tags for tag in item.get("tags", ()))


def comparable(data: Any) -> str | bytes:
    """A value that is equal for equal data. Leat returns bytes that are JSON as JSON, and no data for empty bytes."""
    if isinstance(data, bytes):
        try:
            data = json.loads(data.decode() or "null")
        except ValueError:
            return bytes(data)
    # Keys can be sorted only after they have become strings.
    return json.dumps(json.loads(json.dumps(data)), sort_keys=True)


def is_same_event(sent: Event, stored: StoredEvent) -> bool:
    """Ids and metadata can differ between attempts, and an erased event has no data to compare."""
    if sent.type != stored.type or set(sent.tags) != set(stored.tags):
        return False
    return stored.erased or comparable(sent.data) == comparable(stored.data)


def typed(query: Query | TypedQuery[D]) -> TypedQuery[D]:
    """A checked copy of either kind of query."""
    if isinstance(query, TypedQuery):
        return replace(query, items=normal_query(query))
    return TypedQuery(normal_query(query), unchanged)


def unchanged(event: StoredEvent) -> StoredEvent:
    return event


def normal_query(query: AnyQuery) -> list[QueryItem]:
    """A checked copy with at least one item, in which items with the same meaning are equal."""
    if isinstance(query, TypedQuery):
        query = query.items
    if not isinstance(query, list | tuple):
        raise TypeError(f'A query must be a list such as [{{"tags": ["a"]}}], but is {query!r}')
    return [normal_item(item) for item in query] or [{}]


def normal_item(item: QueryItem) -> QueryItem:
    if not isinstance(item, dict) or not item.keys() <= {"types", "tags", "stream"}:
        raise TypeError(f"An item of a query must be a dict with 'types', 'tags' or 'stream', but is {item!r}")
    normal: QueryItem = {}
    if types := check_names(item.get("types", ()), "The types of a query"):
        normal["types"] = sorted(set(types))
    if tags := check_names(item.get("tags", ()), "The tags of a query"):
        normal["tags"] = sorted(set(tags))
    if "stream" in item:
        normal["stream"] = item["stream"]
    return normal


def check_names(names: Sequence[str], what: str) -> Sequence[str]:
    """A single string would count as a list of its characters."""
    if not isinstance(names, list | tuple) or not all(isinstance(name, str) for name in names):
        raise TypeError(f"{what} must be a list of strings, but are {names!r}")
    return names


def check_events(events: Sequence[Event], what: str) -> Sequence[Event]:
    if not isinstance(events, list | tuple) or not all(isinstance(event, Event) for event in events):
        raise TypeError(f"{what} must be a list of Event, not {events!r:.200}")
    return events


def check_cursor(after: Cursor | None) -> Cursor:
    if after is not None and not isinstance(after, Cursor):
        raise TypeError(f"after must be the Cursor of a read, but is {after!r}")
    return after or START


def check_whole_number(number: int, what: str) -> int:
    if type(number) is not int or number < 0:
        raise ValueError(f"{what} must be an int of at least 0, but is {number!r}")
    return number


def milliseconds(duration: timedelta | float, what: str) -> int:
    """Takes a `timedelta` or a number of seconds."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"{what} must be a timedelta or a number of seconds, but is {duration!r}")
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{what} must be finite and not negative, but is {duration!r}")
    return round(seconds * 1_000)


def check_choice(value: str, choices: Sequence[str], what: str) -> str:
    if value not in choices:
        raise ValueError(f"{what} must be {' or '.join(map(repr, choices))}, but is {value!r}")
    return value
