"""Runs the same tests on each place of a view. PostgreSQL is the one that the variables `PG…` name."""

import asyncio
import atexit
import gzip
import math
import os
import tempfile
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from unittest.mock import patch

from network import pooler
from psycopg.rows import dict_row
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from support import WAIT_SECONDS, ClientCase, InMemory, OnLoop, add_variant, in_loop

from leat_events import Event, postgres, sqlite
from leat_events.common.runtime import finish
from leat_events.common.types import START
from leat_events.events.routes import Routes
from leat_events.views.copy_slots import hash_of
from leat_events.views.definition import identify

SCHEMA = """
-- A comment; and a string with a semicolon.
CREATE TABLE people (at BIGINT PRIMARY KEY, name TEXT NOT NULL DEFAULT ';');
CREATE TABLE counts (applied BIGINT, erased BIGINT);
INSERT INTO counts VALUES (0, 0)
"""
QUERY = [{"types": ["joined"]}]
DAY = 24 * 3_600
# The nightly job also runs the variants whose client, store and database each meet a test in another variant.
WITH_REPEATS = bool(os.environ.get("LEAT_TEST_REPEATS"))


def join(db, event):
    db.execute("UPDATE counts SET applied = applied + 1")
    if event.data == "poison":
        raise KeyError("poison")
    db.execute(f"INSERT INTO people VALUES ({event.position}, '{event.data}')")


def forget(db, event):
    db.execute(f"DELETE FROM people WHERE at = {event.position}")
    db.execute("UPDATE counts SET erased = erased + 1")


def rows(db, statement):
    return [tuple(row.values()) if isinstance(row, dict) else row for row in db.execute(statement).fetchall()]


def joined(*names, tag=None):
    return [Event("joined", [tag or f"name:{index}"], name) for index, name in enumerate(names)]


def new_pool(is_async, address, **options):
    """Returns a pool with two idle connections, and the function that closes it."""
    options = {"min_size": 2, "max_size": 8, "open": False, **options}
    if not is_async:
        pool = ConnectionPool(kwargs=address, **options)
        pool.open(wait=True, timeout=WAIT_SECONDS)
        return pool, pool.close
    # A view must not rely on the default settings.
    pool = AsyncConnectionPool(kwargs={"autocommit": True, "row_factory": dict_row, **address}, **options)
    in_loop(pool.open(wait=True, timeout=WAIT_SECONDS))
    return pool, lambda: in_loop(pool.close())


@cache
def blocking_pool():
    pool, close = new_pool(False, {})
    atexit.register(close)
    return pool


@cache
def async_pool():
    """All tests of the client for asyncio go through PgBouncer."""
    pool, close = new_pool(True, pooler())
    atexit.register(close)
    return pool


class Awaited:
    """Lets a plain function in a thread use an asynchronous connection or cursor."""

    def __init__(self, target):
        self._target = target

    def __getattr__(self, name):
        method = getattr(self._target, name)

        def call(*arguments, **options):
            result = in_loop(method(*arguments, **options))
            return Awaited(result) if name == "execute" else result

        return call


def as_coroutine(function):
    return function and (lambda db, *rest: asyncio.to_thread(function, Awaited(db), *rest))


class ViewCase(ClientCase):
    place = "temporary"

    def setUp(self):
        # Otherwise, the number of transactions and requests would depend on the speed of the machine.
        self.enterContext(patch("leat_events.views.tables.TRANSACTION_SECONDS", math.inf))
        self.enterContext(patch("leat_events.views.copies.SAVE_AFTER_SECONDS", math.inf))
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(patch("tempfile.tempdir", str(self.folder)))
        super().setUp()

    def adapted(self, function):
        return as_coroutine(function) if self.place == "postgres" and self.client is OnLoop else function

    def view(self, name="people", *, apply=join, erase=forget, **options):
        functions = {"apply": self.adapted(apply), "erase": self.adapted(erase)}
        options = {"version": 1, "query": QUERY, "schema": SCHEMA, **functions, **options}
        if self.place == "postgres":
            return postgres.view(name, pool=self.pool(), **options)
        return sqlite.view(name, folder=self.folder / "views" if self.place == "folder" else None, **options)

    def pool(self):
        return async_pool() if self.client is OnLoop else blocking_pool()

    def select(self, view, read, stream=None, **options):
        return (stream or self.stream).select(view, self.adapted(read), **options)

    def names(self, view, stream=None, **options):
        found = self.select(view, lambda db: rows(db, "SELECT name FROM people ORDER BY at"), stream, **options)
        return [name for (name,) in found]

    def counts(self, view, stream=None):
        return self.select(view, lambda db: rows(db, "SELECT * FROM counts")[0], stream)

    def stored_names(self, view, stream=None):
        """What the tables have, without a catch-up. It is `None` if they are missing."""
        tables = self.opened(view, stream)._tables
        run = in_loop if self.client is OnLoop else finish
        return run(tables.status()) and " ".join(run(tables.dump())[1]["people"])

    def tamper(self, view, statement):
        tables = self.opened(view)._tables
        run = in_loop if self.client is OnLoop else finish
        run(tables.database.run(tables.name, "write", lambda transaction: transaction.sql(statement)))

    def opened(self, view, stream=None):
        return core_of(stream or self.stream)._views().open(view, "a test")

    def blocking(self, function):
        return asyncio.to_thread(function) if self.client is OnLoop else function()

    def in_thread(self, function):
        """A function of a view may not call a client in its own thread."""
        with ThreadPoolExecutor() as threads:
            return threads.submit(function).result()

    def small_pages(self, events=2):
        self.enterContext(patch("leat_events.views.pages.LARGE_PAGE_EVENTS", events))

    def later(self, seconds):
        real = time.time
        return patch("time.time", lambda: real() + seconds)

    def change_pages(self, change):
        """Lets a function change each page that a view gets."""
        real = Routes.page

        async def page(routes, query, after, **options):
            return change(await real(routes, query, after, **options))

        return patch.object(Routes, "page", page)

    def held_page(self, view, stream):
        """The page that a read gets, which it does not apply. `change_pages` can deliver it late."""
        pages = []
        # The first request of a client can be another one.
        stream.last([{"types": ["none"]}])
        with self.change_pages(lambda page: pages.append(page) or 1 / 0):
            self.assertRaises(ZeroDivisionError, self.names, view, stream)
        return pages[0]


def core_of(stream):
    return stream.client if isinstance(stream, OnLoop) else stream._core


def saved_state(stream, query, name):
    reading = core_of(stream)._routes.page(query, START, state=name)
    page = in_loop(reading) if isinstance(stream, OnLoop) else finish(reading)
    return page.get("state", {}).get("data")


def copy_in_slot(stream, query, slot_name):
    """The file in a slot, or `None` unless that has a whole copy."""
    root = saved_state(stream, query, f"{slot_name}/0") or {}
    hashes = root.get("hashes", [])
    parts = [saved_state(stream, query, f"{slot_name}/{1 + index}") or "" for index in range(len(hashes))]
    if "first" not in root or list(map(hash_of, parts)) != hashes:
        return None
    return gzip.decompress(b"".join(map(b64decode, [root["first"], *parts])))


def saved_copy(stream, view):
    """The file in the first slot of a view, or `None`."""
    return copy_in_slot(stream, view.query, f"{identify(view, core_of(stream)._routes, '').name}/0")


def bytes_in(folder):
    return b"".join(Path(parent, name).read_bytes() for parent, _, names in os.walk(folder) for name in names)


def in_places(*places, is_about_driver=False):
    """Each database gets both clients, one of them on Leat and the other in memory."""
    in_sqlite = [place for place in places if place != "postgres"]

    def add(case):
        case.place = in_sqlite[0]
        add_variant(case, "InMemoryAsync", InMemory, client=OnLoop, place=in_sqlite[-1])
        if "postgres" in places and (is_about_driver or WITH_REPEATS):
            add_variant(case, "PostgresInMemory", InMemory, place="postgres")
        if "postgres" in places:
            add_variant(case, "PostgresAsync", client=OnLoop, place="postgres")
        return case

    return add


def in_databases(case):
    """For rules that do not depend on the store. The case must run in memory."""
    case.place = "folder"
    add_variant(case, "Postgres", client=OnLoop, place="postgres")
    return case
