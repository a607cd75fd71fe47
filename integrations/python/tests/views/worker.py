"""A process of the random test. It reads a view on request, and suffers the faults that come with each request."""

import json
import logging
import os
import signal
import sqlite3
import tempfile
import threading
from collections import Counter
from contextlib import ExitStack, closing, suppress
from functools import partial
from unittest.mock import patch

import psycopg
from network import Relay
from places import as_coroutine, new_pool, rows
from support import TIMEOUT_SECONDS, TOKEN, OnLoop

from leat_events import BadEventError, Event, EventStream, LeatError, postgres, sqlite
from leat_events.events import long_read
from leat_events.http.connections import Connections
from leat_events.views import copy_upload, pages, tables
from leat_events.views.tables import Tables

SCHEMA = """
CREATE TABLE people (at BIGINT PRIMARY KEY, secret TEXT UNIQUE);
CREATE TABLE notes (at BIGINT REFERENCES people DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE trail (events BIGINT, positions TEXT);
INSERT INTO trail VALUES (0, '');
"""


class Faults:
    """Each fault happens at one passage of one point."""

    # A kill must not interrupt the erasure of another thread, which would then land at any later time.
    lock = threading.Lock()
    relay = None

    def plan(self, faults, stream):
        self.planned = faults
        self.stream = stream
        self.passages = Counter()

    def at(self, point, db=None):
        with self.lock:
            self.passages[point] += 1
            fault = self.planned.get((point, self.passages[point]))
            self._cause(fault)
        # This needs the event loop, on which an answer can be waiting for the lock.
        if fault == ["time out"]:
            # The function hides the error, as a careless one would.
            with suppress(psycopg.Error, sqlite3.Error):
                self._time_out(db)

    def erase_in(self, page):
        """Erases an event of a bounded page, which may have been fetched ahead and still has to wait for others."""
        events = [event for event in page.get("events", []) if not event.get("erased")]
        with self.lock:
            if events and self.planned.pop("erase ahead", False):
                self.stream.erase(positions=[events[-1]["position"]])

    def _cause(self, fault):
        match fault:
            case ["kill"]:
                os.kill(os.getpid(), signal.SIGKILL)
            case ["lose"]:
                raise LeatError("The answer is lost")
            case ["erase", position]:
                self.stream.erase(positions=[position])
            case ["append", number, secret]:
                self.stream.append([Event("joined", [str(number)], secret)])
            case ["cut"] if self.relay:
                self.relay.cut()
            case ["silence"] if self.relay:
                self.relay.silence()

    def _time_out(self, db):
        if self.relay:
            db.execute("SET LOCAL statement_timeout = 1; SELECT pg_sleep(100)")
        else:
            db.set_progress_handler(lambda: db.set_progress_handler(None, 1) or True, 1)
            db.execute("SELECT count(*) FROM people")


FAULTS = Faults()


def lock_tables(place, held):
    """Lets another connection keep a lock on the tables, for which the view then hardly waits."""
    if "schema" in place:
        other = held.enter_context(closing(psycopg.connect()))
        with suppress(psycopg.Error):
            other.execute(f"LOCK TABLE {place['schema']}.leat_view IN SHARE MODE")
        held.enter_context(patch("leat_events.views.postgres_driver.LOCK_TIMEOUTS", 1e-6))
    elif os.path.exists(place["file"]):
        connect = sqlite3.connect
        held.enter_context(closing(connect(place["file"], timeout=TIMEOUT_SECONDS))).execute("BEGIN IMMEDIATE")
        held.enter_context(patch("sqlite3.connect", lambda path, **options: connect(path, **options | {"timeout": 0})))


def note(db, event):
    """It shows an event that comes twice, which no constraint must hide."""
    db.execute(f"UPDATE trail SET events = events + 1, positions = positions || '{event.position} '")


def apply_first(db, event):
    note(db, event)
    db.execute(f"INSERT INTO people VALUES ({event.position}, '{event.data}') ON CONFLICT DO NOTHING")
    if "bad" in event.tags:
        raise BadEventError


def erase_first(db, event):
    db.execute(f"DELETE FROM people WHERE at = {event.position}")
    # In a build, `apply` has not seen the event. A second call would note it twice.
    [(positions,)] = rows(db, "SELECT positions FROM trail")
    if str(event.position) in positions.split():
        db.execute("UPDATE trail SET events = events - 1")
    else:
        db.execute(f"UPDATE trail SET positions = positions || '{event.position} '")


def apply_second(db, event):
    """This code has the same version, other rows, and no `erase`. Its bad events fail at the commit."""
    note(db, event)
    db.execute(f"INSERT INTO people VALUES ({event.position}, '{event.data}!') ON CONFLICT DO NOTHING")
    if "bad" in event.tags:
        db.execute("INSERT INTO notes VALUES (-1)")


def read(db):
    [(checkpoint,)] = rows(db, "SELECT cursor_json FROM leat_view")
    set_aside = [position for (position,) in rows(db, "SELECT event_position FROM leat_set_aside ORDER BY 1")]
    return checkpoint, rows(db, "SELECT * FROM people ORDER BY at"), rows(db, "SELECT * FROM trail")[0], set_aside


def with_faults(function):
    def call(db, event):
        FAULTS.at("function", db)
        return function(db, event)

    return function and call


def inject_faults():
    send, take, apply = Connections.send, Tables.take, Tables._apply

    async def faulty_send(sender, message):
        response = await send(sender, message)
        if sender is not FAULTS.stream._core._routes.api._sender:
            FAULTS.at("save" if message.method == "PUT" else "answer")
            if "before=" in message.target:
                FAULTS.erase_in(json.loads(response.text))
        return response

    async def faulty_take(*arguments):
        rest = await take(*arguments)
        FAULTS.at("after commit")
        return rest

    async def faulty_apply(*arguments):
        first_left = await apply(*arguments)
        FAULTS.at("before commit")
        return first_left

    Connections.send, Tables.take, Tables._apply = faulty_send, faulty_take, faulty_apply


def serve(pipe, url, basin, folder, place, database, code, is_async):
    # The warning about the unchanged version is expected.
    logging.disable(logging.WARNING)
    tempfile.tempdir = folder
    long_read.COSTLY_PAGE_POSITIONS = 0
    copy_upload.PART_BYTES = 400
    if is_async:
        # Each event then has a transaction of its own.
        tables.TRANSACTION_SECONDS = 0
    inject_faults()
    adapted = as_coroutine if place == "postgres" and is_async else lambda function: function
    apply, erase = (apply_first, erase_first) if code == "first" else (apply_second, None)
    # With the hash, each process would get other tables, because its functions name its faults.
    options = {"version": 1, "query": [{"types": ["joined"]}], "schema": f"{SCHEMA} -- {code}", "hash_code": False}
    options |= {"apply": adapted(with_faults(apply)), "erase": adapted(with_faults(erase))}
    options |= {"bad_events": "stop" if code == "first" else "set-aside"}
    if place == "postgres":
        FAULTS.relay = Relay(database)
        pool, _ = new_pool(is_async, FAULTS.relay.address, min_size=1)
        view = postgres.view("people", pool=pool, **options)
    else:
        view = sqlite.view("people", folder=f"{folder}/views" if place == "folder" else None, **options)
    new_client = partial(OnLoop if is_async else EventStream, url, basin, "shop", token=TOKEN, timeout=TIMEOUT_SECONDS)
    stream = new_client()
    writer = EventStream(url, basin, "shop", token=TOKEN, timeout=TIMEOUT_SECONDS)
    while True:
        FAULTS.plan(pipe.recv(), writer)
        pages.LARGE_PAGE_EVENTS = 2 if FAULTS.planned.get("erase ahead") else 6
        if FAULTS.planned.get("new client"):
            stream.close()
            stream = new_client()
        try:
            with ExitStack() as held:
                if "lock" in FAULTS.planned:
                    lock_tables(stream.view_status(view).place, held)
                answer = stream.select(view, adapted(read))
        except LeatError as error:
            answer = f"{'outage' if error.code == 'timed_out' else error.code}: {error}"
        except (psycopg.Error, sqlite3.Error) as error:
            answer = f"outage: {error!r}"
        # A request that the read has given up can still be under way, and its fault belongs to this round.
        for thread in threading.enumerate():
            if thread.name == "leat-events":
                thread.join()
        pipe.send(answer)
