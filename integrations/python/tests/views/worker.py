"""A process of the random test. It reads a view on request, and suffers the faults that come with each request."""

import logging
import os
import signal
import tempfile
import threading
from collections import Counter

from places import as_coroutine, async_pool, blocking_pool, rows
from support import TIMEOUT_SECONDS, TOKEN, OnLoop

from leat_events import Event, EventStream, LeatError, postgres, sqlite
from leat_events.connections import Connections
from leat_events.views import pages, tables
from leat_events.views.tables import Tables

SCHEMA = """
CREATE TABLE people (at BIGINT PRIMARY KEY, secret TEXT UNIQUE);
CREATE TABLE trail (events BIGINT, positions TEXT);
INSERT INTO trail VALUES (0, '');
"""


class Faults:
    """Each fault happens at one passage of one point."""

    # A kill must not interrupt the erasure of another thread, which would then land at any later time.
    lock = threading.Lock()

    def plan(self, faults, stream):
        self.planned = faults
        self.stream = stream
        self.passages = Counter()

    def at(self, point):
        with self.lock:
            self._pass(point)

    def _pass(self, point):
        self.passages[point] += 1
        match self.planned.get((point, self.passages[point])):
            case ["kill"]:
                os.kill(os.getpid(), signal.SIGKILL)
            case ["lose"]:
                raise LeatError("The answer is lost")
            case ["erase", position]:
                self.stream.erase(positions=[position])
            case ["append", secret]:
                self.stream.append([Event("joined", data=secret)])


FAULTS = Faults()


def note(db, event):
    """It shows an event that comes twice, which no constraint must hide."""
    db.execute(f"UPDATE trail SET events = events + 1, positions = positions || '{event.position} '")


def apply_first(db, event):
    note(db, event)
    db.execute(f"INSERT INTO people VALUES ({event.position}, '{event.data}') ON CONFLICT DO NOTHING")


def erase_first(db, event):
    db.execute(f"DELETE FROM people WHERE at = {event.position}")
    # In a build, `apply` has not seen the event. A second call would note it twice.
    [(positions,)] = rows(db, "SELECT positions FROM trail")
    if str(event.position) in positions.split():
        db.execute("UPDATE trail SET events = events - 1")
    else:
        db.execute(f"UPDATE trail SET positions = positions || '{event.position} '")


def apply_second(db, event):
    """This code has the same version, other rows, and no `erase`."""
    note(db, event)
    db.execute(f"INSERT INTO people VALUES ({event.position}, '{event.data}!') ON CONFLICT DO NOTHING")


def read(db):
    return rows(db, "SELECT * FROM people ORDER BY at"), rows(db, "SELECT * FROM trail")[0]


def inject_faults():
    send, take, apply = Connections.send, Tables.take, Tables._apply

    async def faulty_send(sender, message):
        response = await send(sender, message)
        if sender is not FAULTS.stream._core._routes.api._sender:
            FAULTS.at("answer")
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


def serve(pipe, url, basin, folder, place, code, is_async):
    # The warning about the unchanged version is expected.
    logging.disable(logging.WARNING)
    tempfile.tempdir = folder
    pages.LARGE_PAGE_EVENTS = 6
    if is_async:
        # Each event then has a transaction of its own.
        tables.TRANSACTION_SECONDS = 0
    inject_faults()
    adapted = as_coroutine if place == "postgres" and is_async else lambda function: function
    apply, erase = (apply_first, erase_first) if code == "first" else (apply_second, None)
    options = {"version": 1, "query": [{"types": ["joined"]}], "schema": SCHEMA}
    options |= {"apply": adapted(apply), "erase": adapted(erase)}
    if place == "postgres":
        view = postgres.view("people", pool=async_pool() if is_async else blocking_pool(), **options)
    else:
        view = sqlite.view("people", folder=f"{folder}/views" if place == "folder" else None, **options)
    stream = (OnLoop if is_async else EventStream)(url, basin, "shop", token=TOKEN, timeout=TIMEOUT_SECONDS)
    writer = EventStream(url, basin, "shop", token=TOKEN, timeout=TIMEOUT_SECONDS)
    while True:
        FAULTS.plan(pipe.recv(), writer)
        try:
            answer = stream.select(view, adapted(read))
        except LeatError as error:
            answer = f"{error.code}: {error}"
        # A request that the read has given up can still be under way, and its fault belongs to this round.
        for thread in threading.enumerate():
            if thread.name == "leat-events":
                thread.join()
        pipe.send(answer)
