"""The definition of a view, its status, and the identity of its tables."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import cached_property
from hashlib import blake2b, sha256
from typing import Any, Generic, Literal, NamedTuple, Protocol, TypeVar, get_args

from ..common.checks import check_choice, milliseconds
from ..common.code_hash import fingerprint
from ..common.types import AnyQuery, Query, QueryItem, StoredEvent
from ..events.queries import checked_query, normal_query, without_copied_tag
from ..events.routes import Routes
from ..http.api import compact
from ..models.model import NAME_BYTES_MAX
from .database import Client, Database, VersionKey

DB = TypeVar("DB")
BadEvents = Literal["stop", "set-aside"]

# Change it with our own tables, so that stored tables with another layout are not used.
LAYOUT = 2
# Leat narrows a query for all events to those that a token permits, so shared tables would lack the others.
# With this redundant item, it refuses such a token instead.
ALL_EVENTS: QueryItem = {"types": ["leat-all-events"]}
# A long name of a view leaves no room for its version in the name of its tables.
TRIED_VERSIONS = range(100)


class Progress(NamedTuple):
    """A view has all events up to `position`, and the stream ends at `head`."""

    position: int
    head: int


@dataclass(frozen=True)
class SetAsideEvent:
    """An event that a view has gone on without."""

    position: int
    type: str


@dataclass(frozen=True)
class SetAside:
    """The events of which nothing has reached the tables, because `apply` has failed."""

    count: int
    events: Sequence[SetAsideEvent]
    """The first 100 of them."""


@dataclass(frozen=True)
class CopyStatus:
    """How far the copy of temporary tables in the stream is."""

    position: int | None = None
    """That of the copy which this client has last loaded, found or saved. It is `None` if there is none."""
    problem: str | None = None
    """Why the last save or load has not succeeded."""


@dataclass(frozen=True)
class Failure:
    """The error at which a view has stopped. `code` and `position` are those of a `LeatError`."""

    message: str
    code: str | None = None
    position: int | None = None


@dataclass(frozen=True)
class ViewStatus:
    """How far the tables of a view are."""

    position: int | None
    """The tables have all events up to here. It is `None` if they are missing, empty, or from another history."""
    head: int | None
    """The last position of the stream, unless that has no events."""
    is_building: bool
    """Whether the stream has events, and these tables have never reached its end."""
    set_aside: SetAside
    place: Mapping[str, str]
    """`{"file": path}` for SQLite, and `{"schema": name}` for PostgreSQL.

    It changes with each version, so give reporting tools a schema from `publish_view`.
    """
    copy: CopyStatus | None = None
    """Only temporary tables have it."""
    failure: Failure | None = None
    """The error at which this client has seen the view stop, until the view gets past it. An outage does not count."""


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
        apply: Callable[[DB, Any], object],
        erase: Callable[[DB, StoredEvent[None]], object] | None,
        from_: str,
        bad_events: str,
        hash_code: bool,
        timeout: timedelta | float | None,
        on_progress: Callable[[Progress], object] | None,
        place: Place,
        takes_batches: bool = False,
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
        if not isinstance(hash_code, bool):
            raise TypeError(f"hash_code of the view {name!r} must be True or False, but is {hash_code!r}")
        self.timeout = None if timeout is None else milliseconds(timeout, "timeout") / 1_000
        if self.timeout == 0:
            raise ValueError(f"The timeout of the view {name!r} must be at least a millisecond, but is {timeout!r}")
        self.name = name
        self.version = str(version)
        self.given_query = checked_query(query)
        self.query = sent_query(normal_query(query))
        self.schema = schema
        self.apply = apply
        self.takes_batches = takes_batches
        """Whether `apply` is the user's `apply_batch`, which gets a list of events."""
        self.erase = erase
        self.from_ = check_choice(from_, ("start", "oldest"), "from_")
        self.bad_events = check_choice(bad_events, get_args(BadEvents), "bad_events")
        self.hash_code = hash_code
        self.on_progress = on_progress
        self.place = place

    @cached_property
    def functions_hash(self) -> str:
        """It waits for the first use, when all functions exist."""
        return fingerprint([self.apply, self.erase])


class Identity(NamedTuple):
    """The name of the tables of a view is fit for a file, and within the 63 bytes of a schema in PostgreSQL."""

    basin: str
    stream: str
    view: str
    version: str
    code: str
    """A hash of what should come with a new version."""
    settings: str
    namespace: str = ""
    """It stands for the prefix that a token gives the stream."""

    @property
    def of_stream(self) -> str:
        """The beginning of the names of all tables. It must never change, or nobody would drop the stored ones."""
        return f"leat_{hash_of(self.basin, self.stream, *filter(None, [self.namespace]))[:10]}_"

    @property
    def of_view(self) -> str:
        """How the names of all versions begin. Those of other views can begin in the same way."""
        return self.of_stream + readable(f"{self.view}_")

    @property
    def of_version(self) -> str:
        return f"{self.of_stream}{readable(f'{self.view}_{self.version}')}_{hash_of(self.view, self.version)[:6]}_"

    @property
    def name(self) -> str:
        return self.of_version + hash_of(*self)[:18]

    @property
    def owner(self) -> str:
        """It stands for the name of the view in the id of each build."""
        return hash_of(self.view)[:12]

    @property
    def view_id(self) -> str:
        """It stands for the real stream and the name of the view, and is the same in the client for TypeScript."""
        return sha256(f"{self.basin}\0{self.stream}\0{self.namespace}\0{self.view}".encode()).hexdigest()

    @property
    def version_key(self) -> VersionKey:
        """The ids of the view and of its version are the same in the client for TypeScript."""
        version_id = sha256(self.version.encode(errors="backslashreplace")).hexdigest()
        return VersionKey(self.view_id, version_id, self.of_version)

    def has_version_named(self, name: str) -> bool:
        """Whether the name of some tables shows that they are of this view. Tables from 0.1.15 lack an owner.

        The name has a hash of the view and its version, so this tries the versions that it can be from.
        """
        shown = name.rsplit("_", 2)[0].removeprefix(self.of_view)
        spellings = [shown.replace("_", separator) for separator in "_.-"]
        versions = [self.version, *spellings, *map(str, TRIED_VERSIONS)]
        return any(name.startswith(self._replace(version=version).of_version) for version in versions)

    def shows_other_view(self, name: str) -> bool:
        """Whether the name of some tables shows that they are of a view whose name only begins like this one."""
        words = name.rsplit("_", 2)[0].removeprefix(self.of_stream).split("_")
        views = {separator.join(words[:count]) for count in range(1, len(words) + 1) for separator in "_-.: "}
        return any(self._replace(view=view).has_version_named(name) for view in views - {self.view})


def identify(view: View[Any], routes: Routes, code_version: str) -> Identity:
    events = routes.bind(view.given_query)
    functions = [view.functions_hash, fingerprint(events.code())] if view.hash_code else []
    code = hash_of(sent_query(events.items), view.schema, events.types(), *functions)
    settings = hash_of(LAYOUT, view.from_, view.bad_events, routes.lost, code_version)
    return Identity(routes.basin, routes.name, view.name, view.version, code, settings)


def readable(text: str) -> str:
    return re.sub("[^a-z0-9]+", "_", text.lower())[:20]


def hash_of(*parts: object) -> str:
    return blake2b(compact(parts).encode(errors="backslashreplace"), digest_size=12).hexdigest()


def sent_query(items: Query) -> list[QueryItem]:
    sent = [without_copied_tag(item) for item in items]
    return [*sent, ALL_EVENTS] if {} in sent else sent
