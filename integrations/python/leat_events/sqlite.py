"""Views in SQLite."""

import os
import sqlite3
from collections.abc import Callable
from datetime import timedelta
from inspect import iscoroutinefunction

from .common.types import D, Query, StoredEvent, TypedQuery
from .models.model import From
from .views.definition import BadEvents, CopyStatus, Failure, Progress, SetAside, SetAsideEvent, View, ViewStatus
from .views.sqlite_driver import NamedFolder, SqlitePlace

__all__ = ["CopyStatus", "Failure", "Progress", "SetAside", "SetAsideEvent", "View", "ViewStatus", "view"]

SQLITE_VERSION_MIN = (3, 38)


def view(
    name: str,
    *,
    version: int | str,
    query: Query | TypedQuery[D],
    schema: str,
    apply: Callable[[sqlite3.Connection, StoredEvent[D]], object],
    erase: Callable[[sqlite3.Connection, StoredEvent[None]], object] | None = None,
    folder: str | os.PathLike[str] | None = None,
    from_: From = "start",
    bad_events: BadEvents = "stop",
    hash_code: bool = True,
    timeout: timedelta | float | None = None,
    on_progress: Callable[[Progress], object] | None = None,
) -> View[sqlite3.Connection]:
    """Defines tables that follow the events of a query, for `EventStream.select`.

    `schema` creates the tables, and `apply` changes them for one event. Change `version` whenever you change either.

    `erase` gets each erased event once, and must leave the tables as a build would that has never seen its data. If it
    returns "rebuild", or if there is no such function, an erasure causes a new build. Data that `erase` leaves behind
    stays in the tables and their copies until you call `rebuild`.

    Without a `folder`, the tables are temporary, and a new process begins with a copy that Leat keeps.

    With `from_="oldest"`, the view does without events that are gone. It keeps their rows, which no erasure reaches
    any more, and saves no more copies.

    An event at which `apply` fails stops the view. With `bad_events="set-aside"`, or if `apply` raises `BadEventError`,
    the view goes on without it, and `view_status` lists it. An outage of the database never does either. If such
    an event is erased, it leaves that list, and `erase` is not called. A commit in `apply` stops any view. A deferred
    constraint must hold after each event.

    Other code of the functions or the declared types builds new tables, unless `hash_code` is `False`.

    `timeout` limits each wait for the database. By default it is 30 seconds, or that of the client if that is longer.

    Raises `TypeError` or `ValueError` for a wrong argument, and `RuntimeError` if SQLite is older than 3.38. The first
    read raises `ValueError` if the schema fails.

    Example:
        def add(db: Connection, event: StoredEvent) -> None:
            db.execute("INSERT INTO members VALUES (?)", [event.data["name"]])

        members = view("members", version=1, query=[], schema="CREATE TABLE members (name TEXT)", apply=add)
        names = club.select(members, lambda db: db.execute("SELECT name FROM members").fetchall())
    """
    if sqlite3.sqlite_version_info < SQLITE_VERSION_MIN:
        fact = f"Views need SQLite 3.38 or later, but this Python has {sqlite3.sqlite_version}"
        raise RuntimeError(f"{fact}. On Lambda, choose Python 3.12 or later")
    if iscoroutinefunction(apply) or iscoroutinefunction(erase):
        raise TypeError(f"The functions of the view {name!r} must not be asynchronous, also with AsyncEventStream")
    if folder == "":
        raise ValueError(f"The folder of the view {name!r} is empty. Pass a path, or None for a temporary folder")
    place = SqlitePlace(None if folder is None else NamedFolder(os.path.abspath(folder)))
    return View(
        name,
        version=version,
        query=query,
        schema=schema,
        apply=apply,
        erase=erase,
        from_=from_,
        bad_events=bad_events,
        hash_code=hash_code,
        timeout=timeout,
        on_progress=on_progress,
        place=place,
    )
