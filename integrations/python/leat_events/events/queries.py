"""Checks queries, and gives them the names and classes of declared types."""

from collections.abc import Callable
from dataclasses import replace
from typing import Generic

from ..common.checks import check_names
from ..common.types import START, AnyQuery, Cursor, D, Event, Query, QueryItem, StoredEvent, TypedQuery
from .command_tag import is_of_command
from .define import EventTypes
from .reference import guarded
from .stored_form import Declarations


class BoundQuery(Generic[D]):
    """A query as one client sends it, with the declarations of both."""

    def __init__(self, query: Query | TypedQuery[D], of_client: Declarations) -> None:
        self._typed = query if isinstance(query, TypedQuery) else None
        self._of_client = of_client
        owner = getattr(self._typed and self._typed.decode, "__self__", None)
        self._types = owner if isinstance(owner, EventTypes) else None
        self.declarations = of_client.joined(self._types.declarations) if self._types else of_client
        self.items = [self.declarations.expand(item) for item in normal_query(query)]
        """They have all stored names of their types."""

    def decode(self, stored: StoredEvent) -> StoredEvent[D]:
        """The event as the code of a user gets it. Raises `LeatError` with `unknown_version` or `bad_event`."""
        event = self.decode_for_client(stored)
        return self._typed.decode(event) if self._typed else event

    def has_class_for(self, stored_type: str) -> bool:
        """Whether the query itself declares this type."""
        return bool(self._types and self._types.declarations.named(stored_type))

    def decode_for_model(self, stored: StoredEvent) -> StoredEvent[D]:
        """Like `decode`, but the data of a feed's reference fails when it is read."""
        event = guarded(self.decode_for_client(stored))
        return self._typed.decode(event) if self._typed else event

    def decode_for_client(self, stored: StoredEvent) -> StoredEvent:
        """Applies only the declarations of the client. A type that the query declares is not undeclared."""
        is_of_query = self._types and self.declarations.named(stored.type) and not self._of_client.named(stored.type)
        return stored if is_of_query else self._of_client.read(stored)

    def types(self) -> str:
        """The names and versions of the declared types that can match. They belong to the identity of each state."""
        types = [repr(declared.signature) for declared in self.declarations.matching(self.items)]
        # The result of a client that delivers undeclared events can contain some.
        return " ".join([*types, "no others"] if self.declarations.may_refuse(self.items) else types)

    def code(self) -> list[object]:
        """The classes and functions that decode the events, for the hash of the code."""
        code: list[object] = []
        for declared in self.declarations.matching(self.items):
            # Only the declarations of a client hide the tag of a command.
            code += [*declared.code, "hides tag" if self._of_client.named(declared.name) else False]
        if self._typed and not self._types:
            code += [self._typed.decode, *self._typed.classes]
        return code


def checked_query(query: Query | TypedQuery[D]) -> Query | TypedQuery[D]:
    """A copy of either kind of query, which later changes of its lists do not reach."""
    return replace(query, items=normal_query(query)) if isinstance(query, TypedQuery) else normal_query(query)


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


def matches(item: QueryItem, event: Event) -> bool:
    types = item.get("types")
    has_type = not types or event.type in types
    return has_type and all(tag in event.tags for tag in item.get("tags", ()))


def without_copied_tag(item: QueryItem, is_copied: Callable[[str], bool] = is_of_command) -> QueryItem:
    """Leaves out the tag of a command beside other tags. An item that has it alone asks for that command."""
    tags = [tag for tag in item.get("tags", ()) if not is_copied(tag)]
    return {**item, "tags": tags} if tags else item


def check_cursor(after: Cursor | None) -> Cursor:
    if after is not None and not isinstance(after, Cursor):
        raise TypeError(f"after must be the Cursor of a read, but is {after!r}")
    return after or START
