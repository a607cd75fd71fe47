"""An error that will pass stops no view and drops no tables, and each wait has a limit."""

import asyncio
import logging
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from itertools import count
from threading import Event as Flag
from unittest.mock import patch

import psycopg
from network import Relay, direct, pooler
from places import ViewCase, bytes_in, forget, join, joined, new_pool, rows
from psycopg_pool import AsyncConnectionPool, ConnectionPool, PoolTimeout
from support import WAIT_SECONDS, InMemory, OnLoop

from leat_events import BadEventError, LeatError, UnavailableError
from leat_events.views.registry import Moment, this_moment


class OutageCase(InMemory, ViewCase):
    def assert_passes(self, fail, kind):
        """Lets `apply` and then `erase` fail once. The view must neither stop, set aside, nor begin again."""
        failures = []

        def failing(function):
            def call(db, event):
                function(db, event)
                if failures:
                    failures.pop()(db)

            return call

        self.views = getattr(self, "views", 0) + 1
        tag = f"case:{self.views}"
        functions = {"apply": failing(join), "erase": failing(forget)}
        view = self.view(tag, query=[{"tags": [tag]}], bad_events="set-aside", **functions)
        first = self.stream.append(joined("ann", "bob", tag=tag)).first
        for counts in [(2, 0), (2, 1)]:
            failures.append(fail)
            with self.assertRaises(kind) as raised:
                self.names(view)
            if isinstance(raised.exception, LeatError):
                self.assertTrue(raised.exception.is_temporary(), raised.exception)
            self.assertEqual(self.counts(view), counts)
            self.stream.erase(positions=[first])


def raising(error, cause=None):
    def fail(_):
        raise error from cause

    return fail


def hiding(fail):
    def hide(db):
        with suppress(Exception):
            fail(db)

    return hide


def replacing(fail):
    def replace(db):
        hiding(fail)(db)
        raise BadEventError

    return replace


class Sqlite(OutageCase):
    place = "folder"

    def test_errors_of_the_system_and_of_other_services_pass(self):
        errors = [ConnectionResetError(), MemoryError(), UnavailableError(), LeatError("busy", 503)]
        for error in [*errors, ExceptionGroup("tasks", [TimeoutError()])]:
            self.assert_passes(raising(error), type(error))
        self.assert_passes(raising(KeyError(), OSError()), KeyError)

    def test_an_erasure_reaches_the_files_while_a_later_event_keeps_failing_with_a_passing_error(self):
        missing = self.folder / "missing"
        view = self.view(apply=lambda db, event: missing.read_text() if event.data == "bob" else join(db, event))
        self.stream.append(joined("secret"))
        self.names(view)
        self.stream.append(joined("bob"))
        self.stream.erase(positions=[0])
        self.assertRaises(FileNotFoundError, self.names, view)
        self.assertFalse(b"secret" in bytes_in(self.folder))

    def test_a_full_disk_and_an_interruption_pass_whatever_the_function_does_with_them(self):
        def fill(db):
            db.execute("PRAGMA max_page_count = 1")
            db.cursor().execute("INSERT INTO people SELECT 99, zeroblob(100000)")

        def interrupt(db):
            db.set_progress_handler(lambda: db.set_progress_handler(None, 1) or True, 1)
            db.execute("SELECT count(*) FROM people")

        for fail in [fill, hiding(fill), replacing(fill), interrupt, hiding(interrupt)]:
            self.assert_passes(fail, sqlite3.OperationalError)

    def test_a_read_waits_for_a_lock_only_as_long_as_the_timeout_of_the_view(self):
        view = self.view(timeout=0.001)
        self.stream.append(joined("ann"))
        with closing(sqlite3.connect(self.stream.view_status(view).place["file"])) as other:
            # The first lock keeps the file from getting its log.
            for name in ["bob", "eve"]:
                other.execute("BEGIN IMMEDIATE")
                self.stream.append(joined(name))
                self.assertRaisesRegex(sqlite3.OperationalError, "locked", self.names, view)
                other.rollback()
                self.assertEqual(self.names(view)[-1], name)

    def test_a_read_that_has_waited_long_behind_an_outage_gets_its_error(self):
        has_begun, is_waiting = Flag(), Flag()

        def apply(db, event):
            if not has_begun.is_set():
                has_begun.set()
                is_waiting.wait(WAIT_SECONDS)
                raise OSError("the disk is gone")
            join(db, event)

        def announce(opened, turn):
            is_waiting.set()
            return take_turn(opened, turn)

        view = self.view(apply=apply)
        self.stream.append(joined("ann"))
        take_turn = type(self.opened(view))._take_turn
        hours = count(time.time(), 3_600)
        self.enterContext(
            patch("leat_events.views.registry.this_moment", lambda: Moment(this_moment().tick, next(hours)))
        )
        with ThreadPoolExecutor() as threads:
            first = threads.submit(self.names, view)
            has_begun.wait(WAIT_SECONDS)
            with patch.object(type(self.opened(view)), "_take_turn", announce):
                self.assertRaisesRegex(OSError, "gone", self.names, view)
            self.assertRaises(OSError, first.result)
        self.assertEqual(self.names(view), ["ann"])


class Postgres(OutageCase):
    place = "postgres"
    address = staticmethod(direct)

    def setUp(self):
        super().setUp()
        self.relay = self.enterContext(Relay(self.address()))
        self.own_pool = self.open_pool()
        self.enterContext(patch("psycopg_pool.pool.logger"))
        self.enterContext(patch("psycopg_pool.pool_async.logger"))

    def open_pool(self, **options):
        pool, close = new_pool(self.client is OnLoop, self.relay.address, **options)
        self.addCleanup(close)
        return pool

    def pool(self):
        return self.own_pool

    def test_timeouts_and_other_passing_states_pass_whatever_the_function_does_with_them(self):
        def time_out(db):
            db.execute("SAVEPOINT one")
            try:
                db.execute("SET LOCAL statement_timeout = 1; SELECT pg_sleep(100)")
            finally:
                db.execute("ROLLBACK TO one")

        def report(state, db):
            db.execute(f"DO $$ BEGIN RAISE SQLSTATE '{state}'; END $$")

        for fail in [time_out, hiding(time_out), replacing(time_out)]:
            self.assert_passes(fail, psycopg.errors.QueryCanceled)
        for state in ["26000", "42501", "XX000"]:
            self.assert_passes(partial(report, state), psycopg.errors.lookup(state))

    def test_a_statement_that_would_fail_again_stops_the_view(self):
        self.stream.append(joined("ann"))
        statements = ["RELEASE none", "SELECT 1 / 0", f"SELECT {', '.join(['1'] * 1_700)}"]
        calls = [[statement] for statement in statements] + [["SELECT %s", [object]], ["SELECT %s", ["\0"]]]
        for number, arguments in enumerate(calls):
            view = self.view(f"{number}", apply=lambda db, _, arguments=arguments: db.execute(*arguments))
            self.assert_fails("view_stopped", self.names, view)

    def test_a_connection_that_is_cut_or_silent_within_a_function_passes(self):
        def go_on_after(fault, db):
            fault()
            db.execute("SELECT 1")

        self.assert_passes(hiding(partial(go_on_after, self.relay.cut)), psycopg.OperationalError)
        self.assert_passes(hiding(partial(go_on_after, self.relay.silence)), LeatError)
        # The commit meets this one.
        self.assert_passes(lambda _: self.relay.cut(), psycopg.OperationalError)

    def test_a_read_replaces_idle_connections_that_are_dead(self):
        self.stream.append(joined("ann"))
        for fault in [self.relay.silence, self.relay.cut]:
            # Both connections of the pool are then idle.
            self.own_pool = self.open_pool()
            view = self.view(fault.__name__)
            fault()
            self.assertEqual(self.names(view), ["ann"])

    def test_the_connections_to_a_former_primary_leave_the_pool_after_one_failed_read(self):
        def apply(db, event):
            if rows(db, "SHOW application_name") == [("demoted",)]:
                db.execute("SET TRANSACTION READ ONLY")
            join(db, event)

        # PgBouncer keeps this setting for each of its clients.
        self.relay.address["application_name"] = "demoted"
        self.own_pool = self.open_pool(min_size=5)
        self.own_pool.kwargs["application_name"] = "promoted"
        view = self.view(apply=apply)
        self.stream.append(joined("ann"))
        self.assertRaises(psycopg.errors.ReadOnlySqlTransaction, self.names, view)
        self.assertEqual(self.names(view), ["ann"])

    def test_a_connection_that_goes_silent_within_select_fails_only_that_read(self):
        view = self.view()
        self.assert_fails("timed_out", self.select, view, lambda db: self.relay.silence() or db.execute("SELECT 1"))
        self.assertEqual(self.names(view), [])

    def test_the_check_of_a_pool_and_the_wait_for_a_connection_have_a_limit(self):
        may_end = Flag()
        self.addCleanup(may_end.set)

        def check(_):
            return asyncio.Event().wait() if self.client is OnLoop else may_end.wait(WAIT_SECONDS)

        self.own_pool = self.open_pool(check=check)
        with patch("leat_events.views.postgres_connections.CHECK_SECONDS", 0):
            # On a busy machine, the pool can give up first.
            self.assertRaises((LeatError, PoolTimeout), self.names, self.view(timeout=0.05))
        kind = AsyncConnectionPool if self.client is OnLoop else ConnectionPool
        self.own_pool = self.open_pool(check=kind.check_connection)
        self.assertEqual(self.names(self.view("checked")), [])

    def test_a_backup_fails_a_new_build_only_while_it_lasts(self):
        limits = "SELECT current_setting('lock_timeout') AS lock, current_setting('statement_timeout')"
        view = self.view(erase=None, timeout=600)
        self.stream.append(joined("ann", "bob"))
        self.assertEqual(self.select(view, lambda db: rows(db, limits)), [("5min", "6001s")])
        self.stream.erase(positions=[0])
        with psycopg.connect() as backup, patch("leat_events.views.postgres_driver.LOCK_TIMEOUTS", 1e-6):
            backup.execute(f"TABLE {self.stream.view_status(view).place['schema']}.people")
            self.assertRaises(psycopg.errors.LockNotAvailable, self.names, view)
        self.assertEqual(self.names(view), ["bob"])

    def test_statements_that_ask_to_be_prepared_work_on_any_connection_and_after_a_new_build(self):
        def apply(db, event):
            db.execute("INSERT INTO people VALUES (%s, %s)", [event.position, event.data], prepare=True)

        schema = "CREATE TYPE person AS ENUM ('ann', 'bob'); CREATE TABLE people (at BIGINT, name person)"
        self.stream.append(joined(*["ann"] * 6, "bob"))
        for position in range(3):
            self.own_pool = self.open_pool() if position == 2 else self.own_pool
            names = self.names(self.view(schema=schema, apply=apply, erase=None), self.new_stream())
            self.assertEqual(names, ["ann"] * (6 - position) + ["bob"])
            self.stream.erase(positions=[position])

    def test_a_follower_outlasts_a_cut_connection(self):
        cuts = [self.relay.cut]

        def apply(db, event):
            if cuts:
                cuts.pop()()
            join(db, event)

        self.stream.append(joined("ann", "poison"))
        self.enterContext(patch("leat_events.views.registry.OUTAGE_PAUSE_SECONDS", 0))
        with self.assertLogs("leat_events", logging.WARNING):
            self.assertEqual(
                self.assert_fails("view_stopped", self.stream.follow_view, self.view(apply=apply)).position, 1
            )


class Pooled(Postgres):
    client = OnLoop
    address = staticmethod(pooler)

    def test_a_coroutine_that_never_returns_has_a_limit(self):
        limits = []
        real = asyncio.timeout

        async def apply(db, event):
            if len(limits) == 2:
                deadline = limits[-1].when() - asyncio.get_running_loop().time()
                self.assertTrue(0 < deadline <= 1.1 * 600)
                limits[-1].reschedule(0)
                await asyncio.Event().wait()
            await db.execute("UPDATE counts SET applied = applied + 1")

        self.stream.append(joined("ann"))
        self.adapted = lambda function: function if function is apply else ViewCase.adapted(self, function)
        view = self.view(apply=apply, timeout=600)
        # The first limit is that of the schema.
        with patch("asyncio.timeout", lambda seconds: limits.append(real(seconds)) or limits[-1]):
            self.assert_fails("timed_out", self.names, view)
            self.assertEqual(self.counts(view), (1, 0))
