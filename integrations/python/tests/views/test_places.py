"""What differs between the places of a view: copies, files, pools, forks and the event loop."""

import asyncio
import logging
import os
import shutil
import sqlite3
import subprocess
import sys
import warnings
import zlib
from base64 import b64encode
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from threading import Event as Flag
from unittest.mock import patch

import psycopg
from places import (
    DAY,
    QUERY,
    SCHEMA,
    ViewCase,
    async_pool,
    blocking_pool,
    bytes_in,
    forget,
    in_places,
    join,
    joined,
    rows,
    saved_copy,
)
from psycopg_pool import ConnectionPool
from support import WAIT_SECONDS, InMemory, OnLoop, add_variant, in_loop, methods, recorded_requests

from leat_events import LeatError, postgres
from leat_events.routes import Routes
from leat_events.views.scratch import PREFIX

NAMES = [f"secret{number:02}x" for number in range(20)]
SEARCHABLE = f"""{SCHEMA};
CREATE VIRTUAL TABLE search USING fts5(name, content=people, content_rowid=at);
CREATE TRIGGER added AFTER INSERT ON people BEGIN INSERT INTO search (rowid, name) VALUES (new.at, new.name); END;
CREATE TRIGGER removed AFTER DELETE ON people BEGIN
    INSERT INTO search (search, rowid, name) VALUES ('delete', old.at, old.name);
END;
CREATE TABLE notes (at INTEGER REFERENCES people ON DELETE CASCADE);
"""


def in_fork(function):
    """Returns whether the function has returned something true in a child process."""
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = os.fork()
    if child == 0:
        with suppress(BaseException):
            os._exit(0 if function() else 1)
        os._exit(1)
    return os.waitpid(child, 0)[1] == 0


@in_places("temporary")
class Copies(ViewCase):
    def setUp(self):
        super().setUp()
        applied = self.applied = []
        self.people = self.view(schema=SEARCHABLE, apply=lambda db, e: applied.append(e.position) or join(db, e))
        self.stream.append(joined(*NAMES))

    def in_new_process(self):
        """The names, and the positions that were applied for them."""
        self.applied.clear()
        return self.names(self.people, self.new_stream()), self.applied

    def test_a_new_process_reads_only_the_events_after_the_copy_with_one_request(self):
        self.names(self.people)
        self.stream.append(joined("ann"))
        stream = self.new_stream()
        with recorded_requests() as requests:
            self.assertEqual(self.names(self.people, stream), [*NAMES, "ann"])
        self.assertEqual((methods(requests), self.applied), (["GET"], [*range(21)]))
        self.stream.erase(positions=[0])
        self.assertEqual(self.counts(self.people, stream), (21, 1))
        self.assertEqual(self.select(self.people, lambda db: rows(db, "SELECT * FROM search('ann')")), [("ann",)])

    def test_after_an_erasure_a_copy_is_saved_without_the_value(self):
        self.names(self.people)
        self.assertIn(b"secret07x", saved_copy(self.stream, self.people))
        self.stream.erase(positions=[7])
        self.assertIsNone(saved_copy(self.stream, self.people))
        self.names(self.people)
        self.assertNotIn(b"07x", saved_copy(self.stream, self.people))
        self.assertEqual(self.in_new_process(), (NAMES[:7] + NAMES[8:], []))

    def test_no_copy_is_saved_until_the_files_are_clean(self):
        self.names(self.people)
        self.stream.erase(positions=[7])
        with patch("leat_events.views.sqlite_driver.SCRUB_AT_ONCE_BYTES_MAX", 0):
            self.names(self.people)
            self.assertIsNone(saved_copy(self.stream, self.people))
            with self.later(DAY):
                self.names(self.people)
        self.assertNotIn(b"07x", saved_copy(self.stream, self.people))

    def test_a_long_build_saves_its_progress(self):
        self.small_pages(12)
        self.stream.append(joined("poison"))
        with patch("leat_events.views.copies.SAVE_AFTER_SECONDS", -1):
            self.assert_fails("view_stopped", self.names, self.people)
        self.assert_fails("view_stopped", self.in_new_process)
        self.assertEqual(min(self.applied), 12)

    def test_a_copy_that_cannot_be_trusted_counts_as_missing_and_is_replaced(self):
        self.names(self.people)
        sound = saved_copy(self.stream, self.people)

        def changed(statement):
            with closing(sqlite3.connect(":memory:")) as db:
                db.deserialize(sound)
                db.executescript(statement)
                return db.serialize()

        trigger = "CREATE TRIGGER foreign_one AFTER UPDATE ON leat_view BEGIN DELETE FROM people; END"
        files = [b"", sound[:5_000], sound + bytes(33 << 20), changed(trigger), changed("DELETE FROM leat_view")]
        for data in [None, "?", *(b64encode(zlib.compress(file, 1)).decode() for file in files)]:

            def replace(page, data=data):
                return page | {"state": page["state"] | {"data": data}} if "state" in page else page

            with self.change_pages(replace), recorded_requests() as requests:
                self.assertEqual(self.in_new_process(), (NAMES, [*range(20)]))
            self.assertEqual(methods(requests), ["GET", "GET", "PUT"])

    def test_a_view_that_has_no_copy_says_so_once(self):
        async def refuse(*_):
            return LeatError("no permission", 403)

        def without_state(page):
            return {name: page[name] for name in page.keys() - {"state"}}

        self.enterContext(patch("leat_events.views.copies.SMALL_STATE_BYTES", 0))
        obstacles = {
            "too large for a saved state": patch("leat_events.views.copies.STATE_BYTES_MAX", 100),
            "no permission": patch.object(Routes, "save_state", refuse),
            "gateway": self.change_pages(without_state),
        }
        for reason, obstacle in obstacles.items():
            stream = self.new_stream()
            with obstacle, self.assertLogs("leat_events", logging.WARNING) as log:
                for _ in range(2):
                    stream.append(joined(*NAMES * 2))
                    self.names(self.people, stream)
            self.assertRegex(*log.output, f"{reason}.*a folder")

    def test_temporary_folders_end_with_their_client_or_at_the_next_start(self):
        abandoned = self.folder / f"{PREFIX}dead"
        abandoned.mkdir()
        self.names(self.people)
        [own] = self.folder.iterdir()
        self.assertNotEqual(own, abandoned)
        with self.new_stream() as other:
            self.names(self.people, other)
        self.assertEqual(list(self.folder.iterdir()), [own])
        shutil.rmtree(own)
        self.assertEqual(self.names(self.people), NAMES)


@in_places("temporary", "folder")
class Files(ViewCase):
    def test_erased_values_leave_the_files_also_of_a_new_build_and_a_stopped_view(self):
        def erase(db, event):
            # Only some builds of SQLite overwrite what is deleted.
            db.execute("PRAGMA secure_delete = OFF")
            forget(db, event)

        views = [self.view(schema=SEARCHABLE, erase=erase), self.view("built", schema=SEARCHABLE, erase=None)]
        self.stream.append(joined(*NAMES))
        self.assertEqual(*map(self.names, views))
        self.assertIn(b"07x", bytes_in(self.folder))
        self.stream.erase(positions=[7])
        self.assertEqual(*map(self.names, views))
        self.assertNotIn(b"07x", bytes_in(self.folder))
        self.stream.append(joined("poison"))
        self.stream.erase(positions=[8])
        for view in views:
            self.assert_fails("view_stopped", self.names, view)
        self.assertNotIn(b"08x", bytes_in(self.folder))

    def test_a_reader_that_holds_up_the_cleaning_leaves_it_to_the_next_call(self):
        self.enterContext(patch("leat_events.views.sqlite_driver.CHECKPOINT_WAIT_MS", 0))
        view = self.view()
        self.stream.append(joined(*NAMES))
        self.names(view)
        [path] = self.folder.glob("*/*.sqlite")
        with closing(sqlite3.connect(path)) as reader:
            reader.execute("BEGIN").execute("SELECT * FROM people").fetchall()
            self.stream.erase(positions=[7])
            self.assertNotIn(NAMES[7], self.names(view))
            reader.rollback()
            self.names(view)
            # Closing a file would release the locks of the reader, so another process looks.
            self.assertEqual(subprocess.run(["grep", "-rq", "07x", self.folder], check=False).returncode, 1)

    def test_foreign_keys_cascade(self):
        view = self.view(
            schema=SEARCHABLE,
            apply=lambda db, e: join(db, e) or db.execute("INSERT INTO notes VALUES (?)", [e.position]),
        )
        self.stream.append(joined("ann", "bob"))
        self.stream.rebuild(view)
        self.stream.rebuild(view)
        self.stream.erase(positions=[0])
        self.assertEqual(self.select(view, lambda db: rows(db, "SELECT * FROM notes")), [(1,)])

    def test_asynchronous_functions_and_lazy_cursors_are_refused(self):
        async def asynchronous(*_):
            pass

        self.stream.append(joined("ann"))
        self.assertRaisesRegex(TypeError, "asynchronous", self.view, apply=asynchronous)
        hidden = self.view("hidden", apply=lambda *_: asynchronous())
        self.assertIn("asynchronous", str(self.assert_fails("view_stopped", self.names, hidden)))
        view = self.view()
        self.assertRaisesRegex(TypeError, "asynchronous", self.select, view, asynchronous)
        self.assertRaisesRegex(TypeError, "fetchall", self.select, view, lambda db: db.execute("SELECT * FROM people"))
        self.assertRaisesRegex(RuntimeError, "StopIteration", self.select, view, lambda _: next(iter([])))

    def test_apply_cannot_hide_that_a_conflict_has_ended_the_transaction(self):
        def apply(db, event):
            for _ in range(2):
                with suppress(sqlite3.IntegrityError):
                    db.execute("INSERT OR ROLLBACK INTO people VALUES (0, 'ann')")

        self.stream.append(joined("ann"))
        self.assertIn("transaction", str(self.assert_fails("view_stopped", self.names, self.view(apply=apply))))


class Forks(InMemory, ViewCase):
    def test_a_fork_has_temporary_tables_of_its_own_and_shares_those_in_a_folder(self):
        for self.place in ["temporary", "folder"]:
            view = self.view(self.place)
            count = len(self.names(view))
            self.stream.append(joined("ann"))
            self.assertTrue(in_fork(lambda: len(self.names(view)) == count + 1 and not self.stream.close()))  # noqa: B023
            self.assertEqual("ann" in self.stored_names(view), self.place == "folder")
            self.assertEqual(self.counts(view), (count + 1, 0))

    def test_a_fork_refuses_a_file_that_was_open_and_the_pool_of_its_parent(self):
        def is_refused(view):
            with self.assertRaisesRegex(RuntimeError, "forked"):
                self.names(view)
            return True

        for self.place in ["folder", "postgres"]:
            view = self.view(self.place)
            is_reading, may_end = Flag(), Flag()
            with ThreadPoolExecutor() as threads:
                threads.submit(self.select, view, lambda _: is_reading.set() or may_end.wait(WAIT_SECONDS))  # noqa: B023
                is_reading.wait(WAIT_SECONDS)
                was_refused = in_fork(lambda view=view: is_refused(view))
                may_end.set()
            self.assertTrue(was_refused)

    def test_the_client_imports_no_database(self):
        program = "import leat_events, sys; assert not {'sqlite3', 'psycopg', 'asyncio'} & sys.modules.keys()"
        subprocess.run([sys.executable, "-c", program], check=True)


class Cancelling(InMemory, ViewCase):
    client = OnLoop

    def test_the_loop_runs_during_a_transaction(self):
        view = self.view(apply=lambda db, event: in_loop(asyncio.sleep(0)) or join(db, event))
        self.stream.append(joined("ann"))
        self.assertEqual(self.names(view), ["ann"])

    def test_a_read_can_be_cancelled_at_each_await(self):
        self.small_pages()
        view = self.view()
        client = self.stream.client

        async def cancel_after(awaits):
            """Returns whether the read has ended before."""
            task = asyncio.create_task(Counting(client.select(view, self.adapted(lambda _: None)), awaits))
            await asyncio.wait([task])
            return not task.cancelled() and task.result() is None

        for awaits in range(0, 1_000, 7 if self.place == "postgres" else 1):
            first = self.stream.append(joined(*"abc")).first
            if first:
                self.stream.erase(positions=[first - 1])
            has_ended = in_loop(cancel_after(awaits))
            self.assertEqual(self.counts(view), (first + 3, first // 3))
            if has_ended:
                break
        self.assertGreater(awaits, 10)


class Counting(Coroutine):
    """Cancels its task when the coroutine has been suspended a number of times."""

    def __init__(self, coroutine, awaits):
        self._coroutine = coroutine
        self._awaits = awaits

    def send(self, value):
        future = self._coroutine.send(value)
        if self._awaits == 0:
            asyncio.current_task().cancel()
        self._awaits -= 1
        return future

    def throw(self, *error):
        return self._coroutine.throw(*error)

    def __await__(self):
        raise NotImplementedError


add_variant(Cancelling, "Folder", place="folder")
add_variant(Cancelling, "Postgres", place="postgres")


class Pools(InMemory, ViewCase):
    place = "postgres"

    def define(self, pool, apply=join):
        return postgres.view("people", version=1, query=QUERY, schema=SCHEMA, apply=apply, pool=pool)

    def test_a_connection_a_pool_of_one_and_a_pool_for_the_other_client_are_refused(self):
        with psycopg.connect() as connection:
            self.assertRaisesRegex(TypeError, "must be a ConnectionPool", self.define, connection)
        self.assertRaisesRegex(ValueError, "one connection", self.define, ConnectionPool(min_size=1, open=False))
        self.assertRaisesRegex(TypeError, "needs an AsyncConnectionPool", self.define, blocking_pool(), asyncio.sleep)
        self.assertRaisesRegex(TypeError, "EventStream needs a Conn", self.names, self.define(async_pool()))
        with OnLoop(self.store, self.basin, "shop") as other:
            self.assertRaisesRegex(TypeError, "needs a Conn", other.select, self.define(blocking_pool()), len)
            other.append(joined("ann"))
            error = self.assert_fails("view_stopped", other.select, self.define(async_pool(), lambda *_: None), len)
            self.assertIn("must be asynchronous", str(error))

    def test_a_view_sees_no_table_of_the_application_and_leaves_the_connections_as_they_were(self):
        with blocking_pool().connection() as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS public.outside (one INTEGER)")
        view = self.view()
        self.assertRaises(psycopg.errors.UndefinedTable, self.select, view, lambda db: rows(db, "TABLE outside"))
        self.assertRaisesRegex(AttributeError, "pool", self.select, view, lambda db: setattr(db, "row_factory", None))
        self.stream.check_view(view)
        with blocking_pool().connection() as connection:
            self.assertEqual((rows(connection, "TABLE outside"), connection.prepare_threshold), ([], 5))
            self.assertEqual(rows(connection, "SELECT 1 FROM pg_namespace WHERE nspname ~ '_check_'"), [])

    def test_one_query_works_on_two_versions_with_other_columns(self):
        views = [self.view(), self.view(version=2, schema=f"{SCHEMA}; ALTER TABLE counts ADD more TEXT")]
        read = lambda db: [rows(db, "SELECT * FROM counts") for _ in range(8)][-1]
        self.assertEqual([len(self.select(view, read)[0]) for view in views * 9], [2, 3] * 9)

    def test_an_outage_during_erase_keeps_the_tables(self):
        outages = [psycopg.OperationalError("the connection is lost")]

        def erase(db, event):
            if outages:
                raise outages.pop()
            forget(db, event)

        view = self.view(erase=erase)
        self.stream.append(joined("ann", "bob"))
        self.names(view)
        self.stream.erase(positions=[0])
        self.assertRaises(psycopg.OperationalError, self.names, view)
        self.assertEqual(self.counts(view), (2, 1))

    def test_apply_cannot_hide_an_error_outside_a_savepoint(self):
        def hide(db, _):
            with suppress(psycopg.DataError):
                db.execute("SELECT 1 / 0")

        def hide_in_savepoint(db, event):
            with suppress(psycopg.DataError), db.transaction():
                db.execute("SELECT 1 / 0")
            join(db, event)

        self.stream.append(joined("ann"))
        self.assertIn("has caught", str(self.assert_fails("view_stopped", self.names, self.view(apply=hide))))
        self.assertEqual(self.names(self.view(version=2, apply=hide_in_savepoint)), ["ann"])
