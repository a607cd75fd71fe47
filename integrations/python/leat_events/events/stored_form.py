"""Converts events and queries between the form in the user's code and the stored form.

Stored events never change, while an application renames its types and changes their data. Inside the client, everything
has the stored form. A new event is validated and converted once on its way in, and a stored event is upcast and
validated just before the user's code gets it. A query gets all stored names of its types, or an append condition would
miss the events under a former name.

During a rolling deployment, an old process can read what a new one has written. A version that it cannot convert fails
with `unknown_version`, and data that breaks its schema with `bad_event`. See "Declared events" in
docs/design/clients.md.
"""

import logging
from collections.abc import Iterable
from dataclasses import replace

from ..common.checks import check_choice
from ..common.types import Event, Query, QueryItem, StoredEvent
from .command_tag import COMMAND_PREFIX, ends_like_command, is_from_event, with_clear_last_tag
from .declared_type import Declared, StoredName, refusal


class Declarations:
    """The declared event types of a client or a query.

    Events of other types pass in their stored form, in both directions, unless `undeclared` is "error".
    """

    def __init__(self, declared: Iterable[Declared] = (), undeclared: str = "deliver") -> None:
        self._undeclared = undeclared
        self._has_warned = False
        self.all = list(dict.fromkeys(declared))
        # Finds a type by its name in the code, or by any of its stored names.
        self._by_name: dict[str, Declared] = {}
        for one in self.all:
            for name in [one.name, *one.stored_names]:
                if self._by_name.setdefault(name, one) is not one:
                    raise ValueError(f"The type {name!r} is declared twice")

    def for_client(self, undeclared: str | None) -> "Declarations":
        """A copy with the option `undeclared` of a client, and with warnings of its own."""
        if undeclared is None:
            return Declarations(self.all, "error" if self.all else "deliver")
        if undeclared == "error" and not self.all:
            raise TypeError('undeclared="error" needs the option events')
        return Declarations(self.all, check_choice(undeclared, ("error", "deliver"), "undeclared"))

    def named(self, name: str) -> Declared | None:
        return self._by_name.get(name)

    def name_of(self, stored_name: str) -> str:
        """Returns the name that the user's code has for a stored type name."""
        declared = self.named(stored_name)
        return declared.name if declared else stored_name

    def joined(self, other: "Declarations") -> "Declarations":
        """These declarations of a client, and those of a query that it lacks."""
        if not self.all:
            return other
        further = [declared for declared in other.all if not self._has(declared)]
        return Declarations([*self.all, *further], self._undeclared) if further else self

    def expand(self, item: QueryItem) -> QueryItem:
        """Gives a query item all stored names of its types.

        They stay in one item, because each further item of a condition would get the whole tolerance again.
        """
        if not self.all or "types" not in item:
            return item
        names: set[str] = set()
        for name in item["types"]:
            declared = self.named(name)
            names.update(declared.stored_names if declared else [name])
        return {**item, "types": sorted(names)}

    def matching(self, query: Query) -> list[Declared]:
        """The types whose events a query can match, by their names."""
        if not self.all:
            return []
        is_by_tags = not all(item.get("types") for item in query)
        names = self._by_name if is_by_tags else [name for item in query for name in item["types"]]
        return sorted({self._by_name[name] for name in names if name in self._by_name}, key=lambda one: one.name)

    def may_refuse(self, query: Query) -> bool:
        """Whether a query can match an undeclared type, and fails at it."""
        if self._undeclared != "error":
            return False
        return not all(item.get("types") and all(map(self.named, item["types"])) for item in query)

    def write(self, event: Event) -> Event:
        """The stored form of a new event. Raises `TypeError` if it does not fit its declaration."""
        if self._undeclared == "error" and not self.named(event.type):
            fact = f"The new event {event.type!r} has a type that the option events does not declare"
            raise TypeError(f'{fact}. Declare it, or pass undeclared="deliver"')
        if isinstance(event.type, StoredName) and not self._has(event.type.declared):
            # `EventTypes.event` has checked it, but the program may have replaced its metadata since.
            return replace(event, metadata=event.type.declared.with_version(event.metadata))
        declared = self.named(event.type)
        if declared is None:
            return event
        if event.type != declared.name and not isinstance(event.type, StoredName):
            raise TypeError(f"{event.type!r} is a stored name. A new event must have the type {declared.name!r}")
        return with_clear_last_tag(declared.write(event))

    def read(self, stored: StoredEvent) -> StoredEvent:
        """The event as the client returns it: a declared one shows the id of its command as a field."""
        declared = self._by_name.get(stored.type)
        if declared is None:
            self._check_undeclared(stored)
            return stored
        event = read_as(declared, stored)
        if not ends_like_command(event.tags):
            return event
        if is_from_event(event.tags[-1]):
            return replace(event, tags=event.tags[:-1], command_id=event.tags[-1].removeprefix(COMMAND_PREFIX) or None)
        if not self._has_warned:
            self._has_warned = True
            fact = f"The event at position {stored.position} has a last tag that looks like that of a command"
            logging.getLogger("leat_events").warning(
                "%s. Once it is erased, it will show that tag as its command_id", fact
            )
        return event

    def _check_undeclared(self, stored: StoredEvent) -> None:
        """Applies the option `undeclared` to an event without a declaration.

        A record without a type, such as an event of a feed itself, cannot be declared, and always passes.
        """
        if self._undeclared == "deliver" or not stored.type:
            return
        fact = f"has the type {stored.type!r}, which this release does not declare"
        remedy = 'Deploy a release that declares it. If your code expects such events, pass undeclared="deliver"'
        raise refusal("unknown_version", stored, f"{fact}. {remedy}")

    def _has(self, declared: Declared) -> bool:
        """Whether this type is declared here. Raises `TypeError` if one of its names has a different declaration."""
        for name in [declared.name, *declared.stored_names]:
            if own := self.named(name):
                if (own.signature, own.kind) != (declared.signature, declared.kind):
                    remedy = "Use the declaration in its option events for all queries and new events"
                    raise TypeError(f"The client declares the type {name!r} in another way. {remedy}")
                return True
        return False


UNDECLARED = Declarations()


def read_as(declared: Declared, stored: StoredEvent) -> StoredEvent:
    """Decodes a stored event with its declaration.

    An event that is stored under a name that only the code uses is refused, because it belongs to another type.
    """
    if stored.type not in declared.stored_names:
        fact = f"has the stored type {stored.type!r}, which the declaration of that name lacks in stored_as"
        raise refusal("bad_event", stored, fact)
    return declared.read(stored)


def renaming_hint(names: Iterable[str]) -> str:
    """Explains a refusal whose cause can be a stored name that a token or a subscription lacks."""
    for name in names:
        if isinstance(name, StoredName) and name.declared.is_renamed:
            fact = f"The type {name.declared.name!r} is stored as {name.declared.stored_names}"
            return f". {fact}, so a token or a subscription for it needs all these names"
    return ""
