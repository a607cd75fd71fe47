"""What differs between the places of a view: copies, files, pools, forks and the event loop."""

import asyncio
import gzip
import logging
import os
import select
import shutil
import signal
import sqlite3
import subprocess
import sys
import warnings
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
    WITH_REPEATS,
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
from psycopg_pool import ConnectionPool, PoolClosed
from support import (
    TIMEOUT_SECONDS,
    TOKEN,
    WAIT_SECONDS,
    InMemory,
    OnLoop,
    add_variant,
    in_loop,
    methods,
    recorded_requests,
)

from leat_events import Event, EventStream, LeatError, postgres
from leat_events.events.routes import Routes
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
        signal.alarm(WAIT_SECONDS)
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

    def test_a_copy_outlives_the_erasures_of_events_that_it_does_not_have(self):
        self.stream.append([Event("other")])
        self.names(self.people)
        self.stream.append(joined("ann"))
        self.stream.erase(positions=[20, 21])
        self.assertEqual(self.in_new_process(), (NAMES, []))
        self.stream.erase(positions=[19])
        self.assertIsNone(saved_copy(self.stream, self.people))
        self.assertEqual(self.in_new_process(), (NAMES[:19], [*range(19)]))

    def test_rebuild_replaces_the_copy_although_an_erasure_comes_before_its_save_or_it_fails(self):
        self.names(self.people)
        former = saved_copy(self.stream, self.people)
        other = self.enterContext(EventStream(self.store, self.basin, "shop", token=TOKEN, timeout=TIMEOUT_SECONDS))
        erasures = 1

        def erase(request):
            nonlocal erasures
            if request.method == "PUT" and erasures > 0:
                erasures -= 1
                self.in_thread(lambda: other.erase(positions=[other.append([Event("other")]).first]))

        with recorded_requests(erase):
            self.stream.rebuild(self.people)
            self.assertNotIn(saved_copy(self.stream, self.people), [former, None])
            self.assertEqual(self.applied, [*range(20)] * 2)
            erasures = 100
            error = self.assert_fails("other_edition", self.stream.rebuild, self.people)
            self.assertIn("former copy", str(error))

    def test_no_copy_is_saved_until_the_files_are_clean(self):
        self.names(self.people)
        self.stream.erase(positions=[7])
        with patch("leat_events.views.sqlite_driver.COPY_BYTES_MAX", 0):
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
        renaming = "SET name = 'sqlite_one', sql = replace(sql, name, 'sqlite_one') WHERE name = 'foreign_one'"
        hidden = f"{trigger}; PRAGMA writable_schema = ON; UPDATE sqlite_schema {renaming}"
        files = [b"", sound[:5_000], sound + bytes(1 << 20), *map(changed, [trigger, hidden, "DELETE FROM leat_view"])]
        self.enterContext(patch("leat_events.views.copy_files.COPY_BYTES_MAX", 1 << 20))
        for first in ["a", "?", *(b64encode(gzip.compress(file, 1)).decode() for file in files)]:
            data = {"first": first, "hashes": []}

            def replace(page, data=data):
                return page | {"state": page["state"] | {"data": data}} if "state" in page else page

            with self.change_pages(replace), recorded_requests() as requests, self.assertLogs("leat_events") as log:
                self.assertEqual(self.in_new_process(), (NAMES, [*range(20)]))
            self.assertEqual(methods(requests), ["GET", "GET", "PUT"])
            self.assertRegex(*log.output, "WARNING.*cannot be opened")

    def test_a_view_that_has_no_copy_says_so_once(self):
        async def refuse(*_):
            return LeatError("no permission", 403)

        obstacles = {
            "larger than the 0 MiB of a copy": patch("leat_events.views.copy_files.COPY_BYTES_MAX", 100),
            "no permission": patch.object(Routes, "save_state", refuse),
        }
        for reason, obstacle in obstacles.items():
            stream = self.new_stream()
            with obstacle, self.assertLogs("leat_events", logging.WARNING) as log:
                for _ in range(2):
                    stream.append(joined(*NAMES * 2))
                    self.names(self.people, stream)
            self.assertRegex(*log.output, f"{reason}.*a folder")
            status = stream.view_status(self.people).copy
            self.assertIsNone(status.position)
            self.assertIn(reason, status.problem)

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

    def test_a_reader_that_holds_up_the_cleaning_leaves_it_to_the_next_call_even_if_that_fails(self):
        def refuse(_):
            raise LeatError("no permission", 403)

        self.enterContext(patch("leat_events.views.sqlite_driver.CHECKPOINT_WAIT_MS", 0))
        view = self.view()
        self.stream.append(joined(*NAMES))
        self.names(view)
        [path] = self.folder.glob("*/*.sqlite")
        with closing(sqlite3.connect(path)) as reader:
            reader.execute("BEGIN").execute("SELECT * FROM people").fetchall()
            self.stream.erase(positions=[7])
            self.assertNotIn(NAMES[7], self.names(view))
            log = path.with_suffix(".sqlite-wal")
            log_bytes = log.stat().st_size
            self.names(view)
            self.assertEqual(log.stat().st_size, log_bytes)
            reader.rollback()
            with self.change_pages(refuse):
                self.assertRaisesRegex(LeatError, "no permission", self.names, view)
            # Closing a file would release the locks of the reader, so another process looks.
            self.assertEqual(subprocess.run(["grep", "-rq", "07x", self.folder], check=False).returncode, 1)

    def test_the_value_of_an_event_that_has_stopped_a_view_leaves_the_log(self):
        def apply(db, event):
            db.execute("INSERT INTO people VALUES (?, ?)", [event.position, event.data * 500_000])
            raise KeyError

        view = self.view(apply=apply)
        self.names(view)
        [path] = self.folder.glob("*/*.sqlite")
        # The last connection would remove the log.
        with closing(sqlite3.connect(path)) as other:
            rows(other, "SELECT * FROM people")
            self.stream.append(joined(NAMES[7]))
            self.assert_fails("view_stopped", self.names, view)
            self.stream.erase(positions=[0])
            self.names(view)
            self.assertNotIn(b"07x", path.with_suffix(".sqlite-wal").read_bytes())

    def test_a_new_build_of_a_large_view_begins_with_a_clean_file(self):
        for limit in ["SCRUB_AT_ONCE_BYTES_MAX", "COPY_BYTES_MAX"]:
            self.enterContext(patch(f"leat_events.views.sqlite_driver.{limit}", 200_000))
        view = self.view(apply=lambda db, e: db.execute("INSERT INTO people VALUES (?, zeroblob(20000))", [e.position]))
        self.stream.append(joined(*NAMES))
        with self.assertNoLogs("leat_events"):
            self.stream.rebuild(view)
        self.assertEqual(self.select(view, lambda db: rows(db, "SELECT dirty_since FROM leat_view")), [(None,)])

    def test_a_read_waits_beyond_its_timeout_only_for_a_writer_that_advances(self):
        view = self.view()
        self.names(view)
        self.stream.append(joined("ann"))
        [path] = self.folder.glob("*/*.sqlite")
        connect = sqlite3.connect
        other = self.enterContext(closing(connect(path, check_same_thread=False)))
        # What the other writer does before each attempt to take the lock.
        scripts = ["BEGIN IMMEDIATE", "UPDATE counts SET erased = 7; BEGIN IMMEDIATE", ""]

        def impatient(path, **options):
            db = connect(path, **options | {"timeout": 0})
            db.set_trace_callback(lambda sql: sql == "BEGIN IMMEDIATE" and other.executescript(scripts.pop(0)))
            return db

        with patch("sqlite3.connect", impatient):
            self.assertRaisesRegex(sqlite3.OperationalError, "locked", self.names, view)
            self.assertEqual(self.counts(view), (1, 7))

    def test_a_damaged_file_is_named_and_does_not_count_as_a_fault_of_apply(self):
        view = self.view()
        self.stream.append(joined("ann"))
        [(page,)] = self.select(view, lambda db: rows(db, "SELECT rootpage FROM sqlite_schema WHERE name = 'people'"))
        [path] = self.folder.glob("*/*.sqlite")
        self.assertEqual(path.parent.stat().st_mode & 0o777, 0o700)
        with path.open("r+b") as file:
            file.seek((page - 1) * 4_096)
            file.write(bytes(4_096))
        self.stream.append(joined("bob"))
        with self.assertRaises(sqlite3.DatabaseError) as raised:
            self.names(view)
        self.assertIn(f"{path}, and delete it", *raised.exception.__notes__)
        path.unlink()
        self.assertEqual(self.names(view), ["ann", "bob"])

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
            is_read = in_fork(lambda: len(self.names(view)) == count + 1 and not self.stream.close())  # noqa: B023
            self.assertTrue(is_read)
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

            def hold(_, is_reading=is_reading, may_end=may_end):
                is_reading.set()
                return may_end.wait(WAIT_SECONDS)

            with ThreadPoolExecutor() as threads:
                threads.submit(self.select, view, hold)
                is_reading.wait(WAIT_SECONDS)
                was_refused = in_fork(lambda view=view: is_refused(view))
                may_end.set()
            self.assertTrue(was_refused)

    def test_a_fork_refuses_a_pool_that_was_open_when_the_view_was_defined(self):
        for is_open in [True, False]:
            pool = ConnectionPool(min_size=2, open=is_open)
            self.addCleanup(pool.close)
            if is_open:
                # A thread that is connecting could hold a lock at the fork.
                pool.wait(WAIT_SECONDS)
            view = postgres.view("people", version=1, query=QUERY, schema=SCHEMA, apply=join, pool=pool)
            self.assertEqual(in_fork(lambda view=view: self.opened(view)), not is_open)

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


if WITH_REPEATS:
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

    def test_one_statement_of_apply_works_on_two_versions_with_other_types(self):
        def apply(db, event):
            db.execute("INSERT INTO people VALUES (%s, %s)", [event.position, event.data])

        pool = self.enterContext(ConnectionPool(min_size=1, max_size=2))
        pool.wait(WAIT_SECONDS)
        views = []
        for kind in ["INTEGER", "TEXT"]:
            schema = f"CREATE TABLE people (at BIGINT, name {kind})"
            views.append(postgres.view("people", version=kind, query=QUERY, schema=schema, apply=apply, pool=pool))
            self.names(views[-1])
        self.stream.append(joined(*["007"] * 7))
        self.assertEqual([self.names(view) for view in views], [[7] * 7, ["007"] * 7])

    def test_a_role_that_may_not_use_the_schema_gets_an_error(self):
        self.names(self.define(blocking_pool()))
        pool = self.enterContext(ConnectionPool(min_size=2, kwargs={"options": "-c role=pg_monitor"}))
        with self.assertRaisesRegex(psycopg.errors.InsufficientPrivilege, "permission denied for schema") as raised:
            self.names(self.define(pool), self.new_stream())
        self.assertIn("must own the schema leat_", *raised.exception.__notes__)

    def test_a_read_does_not_wait_for_a_backup_of_tables_that_it_would_drop(self):
        self.enterContext(patch("leat_events.views.postgres_driver.CLEANUP_WAIT_MS", 1))
        former = self.view()
        self.stream.append(joined("ann"))
        self.names(former)
        with blocking_pool().connection() as backup, self.later(31 * DAY), self.assertLogs("leat_events") as log:
            backup.execute(f"TABLE {self.opened(former).identity.name}.people")
            self.assertEqual(self.names(self.view(version=2)), ["ann"])
        self.assertRegex(*log.output, "lock timeout")

    def test_a_process_that_hangs_in_a_transaction_loses_it_and_keeps_the_tables(self):
        hangs = [True]

        def erase(db, event):
            if hangs and hangs.pop():
                [(settings,)] = rows(db, "SELECT current_setting('idle_in_transaction_session_timeout')")
                self.assertEqual(settings, "12min")
                db.execute("SET LOCAL idle_in_transaction_session_timeout = 1")
                select.select([db.fileno()], [], [], WAIT_SECONDS)
            forget(db, event)

        view = self.view(erase=erase)
        self.stream.append(joined("ann", "bob"))
        self.names(view)
        self.stream.erase(positions=[0])
        self.assertRaises(psycopg.Error, self.names, view)
        self.assertEqual(self.counts(view), (2, 1))

    def test_a_follower_ends_when_its_pool_is_closed(self):
        self.assertRaises(PoolClosed, self.stream.follow_view, self.define(ConnectionPool(open=False)))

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
