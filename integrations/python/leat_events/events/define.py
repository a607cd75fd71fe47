"""Declares events whose data are dataclasses or Pydantic models."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Generic, TypeVar

from ..common.types import Event, QueryItem, StoredEvent, TypedQuery
from .declared_type import Casts, Declared, refusal
from .event_json import has_data
from .reference import Reference, guarded
from .stored_form import Declarations, read_as

C = TypeVar("C")
E = TypeVar("E")
F = TypeVar("F")


@dataclass(frozen=True)
class DeclaredQuery(TypedQuery[E]):
    """A query for declared types. `|` joins two into one that has the items of both."""

    types: "EventTypes[Any]" = field(kw_only=True)

    def __or__(self, other: "DeclaredQuery[F]") -> "DeclaredQuery[E | F]":
        if not isinstance(other, DeclaredQuery):
            return NotImplemented
        types = self.types | other.types
        return DeclaredQuery([*self.items, *other.items], types.decode, [*self.classes, *other.classes], types=types)


@dataclass(frozen=True)
class TypedReaction(Generic[C]):
    """A reaction that takes only some types. `C` is the type of its context.

    Another release or an operator can change the query of a subscription. An event of another type is then not at
    fault, and skipping it would lose it. So the reaction fails with `unknown_version`, at which Leat parks nothing.
    """

    types: "EventTypes[Any]"
    react: Callable[[StoredEvent, C], object]

    def __call__(self, event: StoredEvent, context: C) -> object:
        if self.types.declarations.named(event.type) is None:
            names = [one.name for one in self.types.declarations.all]
            fact = f"has the type {event.type!r}, but its reaction takes only {names}"
            remedy = "Deploy a reaction for that type, or change the query of the subscription"
            raise refusal("unknown_version", event, f"{fact}. {remedy}")
        return self.react(self.types.decode(event), context)


class EventTypes(Generic[E]):
    """Types of events, each with the class of its data. `event_type` makes one, and `|` joins them."""

    def __init__(self, declared: Sequence[Declared]) -> None:
        self.declarations = Declarations(declared)
        self._by_class = {one.kind: one for one in declared}
        for one in declared:
            if self._by_class[one.kind] is not one:
                raise ValueError(f"The class {one.kind.__name__} is declared twice")

    @property
    def hashed_code(self) -> list[object]:
        """What the hash of a function covers if that function names these types."""
        return [part for one in self.declarations.all for part in (repr(one.signature), *one.code)]

    def __or__(self, other: "EventTypes[F]") -> "EventTypes[E | F]":
        if not isinstance(other, EventTypes):
            return NotImplemented
        return EventTypes([*self.declarations.all, *other.declarations.all])

    def event(
        self,
        data: E,
        tags: Sequence[str] = (),
        *,
        id: str | None = None,
        metadata: Mapping[str, str] | None = None,
        due_at: datetime | None = None,
    ) -> Event:
        """Makes the event for an append or a decision, in its stored form. It has the tags of its type, then `tags`.

        Raises `TypeError` for data of another class, or data that would not come back from JSON unchanged.
        """
        declared = self._by_class.get(type(data))
        if declared is None:
            known = ", ".join(kind.__name__ for kind in self._by_class)
            raise TypeError(f"The data must be an instance of {known}, but is a {type(data).__name__}")
        return declared.write(Event(declared.name, tags, data, id=id, metadata=metadata or {}, due_at=due_at))

    def item(self, *tags: str) -> QueryItem:
        """The item of a plain query for the events of these types that have all these tags, as `uses` takes it.

        A plain query gives instances only in a client with the option `events`.
        """
        return {"types": [name for one in self.declarations.all for name in one.stored_names], "tags": tags}

    def query(self, *tags: str) -> DeclaredQuery[E]:
        """A query with that one item. Reads, models and views with it get instances as the data of their events.

        Example:
            ENROLLED.query("course:art") | ENROLLED.query("student:ann")
        """
        return DeclaredQuery([self.item(*tags)], self.decode, list(self._by_class), types=self)

    def reaction(self, react: Callable[[StoredEvent[E], C], object]) -> Callable[[StoredEvent, C], object]:
        """A reaction for a handler, whose function gets only events of these types, with instances as their data.

        If the subscription sends another type, it fails with `unknown_version`, so Leat retries and parks nothing.

        Example:
            shop.wsgi_handler({"welcomes": REGISTERED.reaction(lambda event, _: send_mail(event.data.email))})
        """
        return TypedReaction(self, react)

    def decode(self, event: StoredEvent) -> StoredEvent[E]:
        """Gives an event in its stored form an instance as its data. An erased one keeps `None`.

        Raises `LeatError` with `unknown_version`, or with `bad_event` if it has another type or does not fit.
        """
        if isinstance(event, Reference):
            return guarded(self.decode(event.unguarded()))
        declared = self.declarations.named(event.type)
        if declared is None:
            names = [one.name for one in self.declarations.all]
            raise refusal("bad_event", event, f"has the type {event.type!r}, and not one of {names}")
        is_decoded = type(event.data) is declared.kind or (event.type == declared.name and not has_data(event))
        return event if is_decoded else read_as(declared, event)


def event_type(
    name: str,
    kind: type[E],
    tags: Callable[[E], Sequence[str]] = lambda _: (),
    *,
    version: int = 1,
    upcast: Casts | None = None,
    downcast: Casts | None = None,
    stored_as: Sequence[str] | None = None,
    due_at: Callable[[E], datetime | None] = lambda _: None,
) -> EventTypes[E]:
    """Declares that events of the type `name` have a dataclass or Pydantic model as data, and which tags they get.

    The fields of a dataclass can be JSON's scalars, `list`, `tuple`, `set`, `dict` with `str` keys, unions, `Literal`,
    enums, `datetime`, `date`, `time`, `UUID`, `Decimal`, `Any`, and further dataclasses and models.

    New events have the `version`. `upcast[n]` turns the stored JSON of version n into that of n + 1, and `downcast[n]`
    into that of n - 1. `stored_as` are the names in the stream, of which the first is written. `due_at` returns the
    time at which a new event is due, unless it has its own.

    Raises `TypeError` for a class that JSON cannot hold, and `ValueError` for a gap between the versions.

    Example:
        PAID = event_type("paid", Paid, tags_of, version=2, upcast={1: lambda old: {"cents": old["euros"] * 100}})
    """
    declared = Declared(
        name,
        kind,
        tags,
        version=version,
        upcast={} if upcast is None else upcast,
        downcast={} if downcast is None else downcast,
        stored_as=[name] if stored_as is None else stored_as,
        due_at=due_at,
    )
    return EventTypes([declared])
