"""Events whose data are dataclasses or Pydantic models."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Generic, NamedTuple, TypeVar

from .conversion import Conversion, changed_path, conversion_of
from .errors import LeatError
from .events import Event, QueryItem, StoredEvent, TypedQuery, check_names

E = TypeVar("E")
F = TypeVar("F")


class Declared(NamedTuple):
    name: str
    kind: type
    tags: Callable[[Any], Sequence[str]]
    conversion: Conversion


class EventTypes(Generic[E]):
    """Types of events, each with the class of its data. `event_type` makes one, and `|` joins them."""

    def __init__(self, declared: Sequence[Declared]) -> None:
        self._by_name = {one.name: one for one in declared}
        self._by_class = {one.kind: one for one in declared}
        for one in declared:
            if self._by_name[one.name] is not one or self._by_class[one.kind] is not one:
                raise ValueError(f"The type {one.name!r} or its class {one.kind.__name__} is declared twice")

    def __or__(self, other: "EventTypes[F]") -> "EventTypes[E | F]":
        if not isinstance(other, EventTypes):
            return NotImplemented
        return EventTypes([*self._by_name.values(), *other._by_name.values()])

    def event(
        self, data: E, tags: Sequence[str] = (), *, id: str | None = None, metadata: Mapping[str, str] | None = None
    ) -> Event:
        """Makes the event for an append or a decision. It has the tags of its type, and then `tags`."""
        declared = self._by_class.get(type(data))
        if declared is None:
            known = ", ".join(kind.__name__ for kind in self._by_class)
            raise TypeError(f"The data must be an instance of {known}, but is a {type(data).__name__}")
        own = check_names(declared.tags(data), f"The tags of the type {declared.name!r}")
        all_tags = [*own, *check_names(tags, "The tags of an event")]
        return Event(declared.name, all_tags, to_json(declared, data), id=id, metadata=metadata or {})

    def item(self, *tags: str) -> QueryItem:
        """The item of a query for the events of these types that have all these tags."""
        return {"types": list(self._by_name), "tags": tags}

    def query(self, *tags: str) -> TypedQuery[E]:
        """A query with that one item. Reads and models with it get instances as the data of their events."""
        return TypedQuery([self.item(*tags)], self.decode, list(self._by_class))

    def decode(self, event: StoredEvent) -> StoredEvent[E]:
        """Gives an event of another query, or of a delivery, an instance as its data. An erased one keeps `None`."""
        declared = self._by_name.get(event.type)
        if declared is None:
            raise bad_event(event, f"has the type {event.type!r}, and not one of {list(self._by_name)}")
        if event.erased or type(event.data) is declared.kind:
            return event
        try:
            return replace(event, data=declared.conversion.load({} if event.data is None else event.data, "data"))
        except (TypeError, ValueError) as error:
            raise bad_event(event, f"does not fit the class {declared.kind.__name__}: {error}") from error


def event_type(name: str, kind: type[E], tags: Callable[[E], Sequence[str]] = lambda _: ()) -> EventTypes[E]:
    """Declares that events of the type `name` have a dataclass or Pydantic model as data, and which tags they get."""
    if not isinstance(name, str) or not name:
        raise ValueError(f"The name of a type of events must be a string that is not empty, but is {name!r}")
    if not callable(tags):
        raise TypeError(f"tags must be a function that returns the tags for an instance, but is {tags!r}")
    return EventTypes([Declared(name, kind, tags, conversion_of(kind))])


def to_json(declared: Declared, data: Any) -> Any:
    """Refuses data that readers would get back changed, or not at all."""
    name = declared.kind.__name__
    try:
        dumped = json.loads(json.dumps(declared.conversion.dump(data, name), allow_nan=False))
        loaded = declared.conversion.load(dumped, name)
    except (TypeError, ValueError) as error:
        raise TypeError(f"This {name} does not survive the way through JSON: {error}") from error
    # The values can be personal data, which must not get into logs.
    if changed := changed_path(data, loaded, name):
        raise TypeError(f"This {name} does not survive the way through JSON: {changed} would come back changed")
    return dumped


def bad_event(event: StoredEvent, fact: str) -> LeatError:
    message = f"The event at position {event.position} {fact}"
    return LeatError(message, answer={"position": event.position}, code="bad_event")
