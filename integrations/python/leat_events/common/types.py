"""The public types: events, queries, cursors and results."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypedDict, cast

from .checks import check_names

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
    """An event to append."""

    type: str
    tags: Sequence[str] = ()
    """The entities that the event concerns."""
    data: Any = None
    """What `json.dumps` accepts, or bytes. If the client declares the type, it can be an instance of its class."""
    _: KW_ONLY
    id: str | None = None
    """Leat recognises a repeated append by the id of its first event, which is random by default."""
    metadata: Mapping[str, str] = field(default_factory=dict)
    due_at: datetime | None = None
    """Makes the event a timer, which a subscription with `when="due"` sends at this time. It needs a time zone.

    A stored event has it in UTC, rounded up to a second.
    """

    def __post_init__(self) -> None:
        check_names(self.tags, "The tags of an event")


@dataclass(frozen=True)
class StoredEvent(Event, Generic[D]):
    """An event that was read from a stream.

    If it comes from a command with an id, its last tag is `command:{command_id}`, also after an erasure. An event of a
    declared type has the field `command_id` instead. If you copy that tag into a new event, a condition or a model, the
    client leaves it out, unless an item of a query has no other tag. A read leaves it out only if you pass `event.tags`
    itself. An erasure keeps it in its query, and logs a warning.

    If another writer has stored an unpaired surrogate, such as half of an emoji, the data has U+FFFD in its place.
    """

    data: D = field(default=cast(Any, None))
    _: KW_ONLY
    position: int
    timestamp: int
    """Milliseconds since 1970. In a feed, it is the time that the event has in its own stream."""
    erased: bool = False
    """Whether the data and metadata were erased."""
    stream: str | None = None
    """In a feed, the stream from which the event comes."""
    stream_position: int | None = None
    """In a feed, the position of the event in its own stream."""
    command_id: str | None = None
    """If the client declares the type, the id of the command that has stored the event. It is then no tag."""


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


class Batch(NamedTuple, Generic[D]):
    """The events of a read, and the cursor from which to continue."""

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


class Decided(Appended):
    """The result of a command that has stored events.

    The events are no field of the dataclass, so a program that logs the result or sends it to its caller reveals no
    data. It equals an `Appended` with the same positions.
    """

    def __init__(
        self, first: int, last: int, is_repeat: bool = False, *, events: Sequence[StoredEvent] | Exception = ()
    ) -> None:
        super().__init__(first, last, is_repeat)
        self._events = events

    @property
    def events(self) -> Sequence[StoredEvent]:
        """The stored events, as a read returns them. A retry gets those of the first call, which may be `erased`.

        It raises an error if the events could not be fetched or decoded, as when a later release has stored them. The
        command has still succeeded.
        """
        if isinstance(self._events, Exception):
            raise self._events
        return self._events

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Appended) and (self.first, self.last) == (other.first, other.last)

    def __hash__(self) -> int:
        return super().__hash__()


@dataclass(frozen=True, kw_only=True)
class AppendedBatch(Appended):
    """The result of `append_skipping_stored`. Its `first` and `last` are the lowest and the highest position."""

    positions: Sequence[int]
    """The position of each event. A skipped event has that of the earlier event with its id."""
    skipped: Sequence[int]
    """The indexes of the skipped events. After a retry, they include those that an earlier attempt has stored."""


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
    """Lets a browser read the events of a query. As JSON, it has the options of the client for TypeScript."""

    url: str
    basin: str
    stream: str
    link: str
    expires_at: str
    """A time in the form of RFC 3339."""
    events_url: str
    """The whole address, for `fetch` or `EventSource`."""
    start: str | None = field(default=None, repr=False)
    """In the link for a model, its state."""
