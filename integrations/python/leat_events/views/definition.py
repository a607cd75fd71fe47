"""The definition of a view, and the identity of its tables."""

import re
from collections.abc import Callable
from functools import cached_property
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

from ..api import compact
from ..events import AnyQuery, QueryItem, StoredEvent, check_choice, typed, without_copied_tag
from ..fingerprint import digest_of, fingerprint
from ..models import NAME_BYTES_MAX
from ..routes import Routes
from .database import Client, Database

DB = TypeVar("DB")

# Change it with our own tables, so that those of an earlier release are not used.
LAYOUT = 1
# Leat narrows a query for all events to those that a token permits, so shared tables would lack the others.
# With this redundant item, it refuses such a token instead.
ALL_EVENTS: QueryItem = {"types": ["leat-all-events"]}


class Progress(NamedTuple):
    """A view has all events up to `position`, and the stream ends at `head`."""

    position: int
    head: int


class Place(Protocol):
    """Where the tables are. Equal places have the same tables."""

    def open(self, client: Client) -> Database: ...


class View(Generic[DB]):
    """SQL tables that follow the events of a query. `DB` is the connection that its functions get."""

    def __init__(
        self,
        name: str,
        *,
        version: int | str,
        query: AnyQuery,
        schema: str,
        apply: Callable[[DB, StoredEvent[Any]], object],
        erase: Callable[[DB, StoredEvent[None]], object] | None,
        from_: str,
        on_progress: Callable[[Progress], object] | None,
        place: Place,
    ) -> None:
        """Call `view` of `leat_events.sqlite` or `leat_events.postgres` instead."""
        if not isinstance(name, str) or not 1 <= len(name.encode()) <= NAME_BYTES_MAX:
            raise ValueError(f"The name of a view must be a string of 1 to {NAME_BYTES_MAX} bytes, but is {name!r}")
        if type(version) not in (int, str):
            raise TypeError(f"The version of the view {name!r} must be an int or a string, but is {version!r}")
        if not isinstance(schema, str) or not schema.strip():
            raise TypeError(f"The schema of the view {name!r} must be a string of SQL statements, but is {schema!r}")
        for function in [apply, *filter(None, [erase, on_progress])]:
            if not callable(function):
                fact = f"apply, erase and on_progress of the view {name!r} must be functions"
                raise TypeError(f"{fact}, but one is {function!r}")
        events = typed(query)
        self.name = name
        self.version = str(version)
        self.query = [without_copied_tag(item) for item in events.items]
        if {} in self.query:
            self.query.append(ALL_EVENTS)
        self.schema = schema
        self.apply = apply
        self.erase = erase
        self.from_ = check_choice(from_, ("start", "oldest"), "from_")
        self.on_progress = on_progress
        self.place = place
        self.decode = events.decode
        self._classes = events.classes

    @cached_property
    def code(self) -> str:
        """A hash of what should come with a new version. It waits for the first use, when all functions exist."""
        return fingerprint([compact(self.query), self.schema, self.apply, self.erase, *self._classes])


class Identity(NamedTuple):
    """The name of the tables of a view, and the parts with which it begins."""

    of_stream: str
    of_version: str
    name: str


def identify(view: View[Any], routes: Routes, code_version: str) -> Identity:
    """The name is fit for a file, and within the 63 bytes of a schema in PostgreSQL."""
    readable = re.sub("[^a-z0-9]+", "_", f"{view.name}_{view.version}".lower())[:20]
    of_stream = f"leat_{hash_of(routes.basin, routes.name)[:10]}_"
    of_version = f"{of_stream}{readable}_{hash_of(view.name, view.version)[:6]}_"
    whole = hash_of(
        LAYOUT, routes.basin, routes.name, view.name, view.version, view.code, view.from_, routes.lost, code_version
    )
    return Identity(of_stream, of_version, of_version + whole[:18])


def hash_of(*parts: object) -> str:
    return digest_of([compact(parts)])
